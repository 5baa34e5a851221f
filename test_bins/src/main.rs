//! `squall-test`: all test programs in one executable. `make` links their names to it in `bin/`.

#![forbid(unsafe_code)]

mod conn_pool_test;
mod fiber_stress_test;
mod io_speed_test;
mod kv_raft_performance_test;
mod milestones;
mod simple_stress_test;
mod test_hook;
mod test_iomanager;
mod test_scheduler;

use std::process::{ExitCode, Termination};

/// Demonstrates and stresses Squall. A link named after a command runs that command.
#[derive(clap::Parser)]
#[command(version, rename_all = "snake_case")]
enum Program {
    TestHook(test_hook::Arguments),
    TestIomanager(test_iomanager::Arguments),
    TestScheduler(test_scheduler::Arguments),
    SimpleStressTest(simple_stress_test::Arguments),
    FiberStressTest(fiber_stress_test::Arguments),
    ConnPoolTest(conn_pool_test::Arguments),
    IoSpeedTest(io_speed_test::Arguments),
    KvRaftPerformanceTest(kv_raft_performance_test::Arguments),
}

fn main() -> ExitCode {
    match squall_perf::parse_multicall() {
        Program::TestHook(args) => test_hook::main(args).report(),
        Program::TestIomanager(args) => test_iomanager::main(args).report(),
        Program::TestScheduler(args) => test_scheduler::main(args).report(),
        Program::SimpleStressTest(args) => simple_stress_test::main(args).report(),
        Program::FiberStressTest(args) => fiber_stress_test::main(args).report(),
        Program::ConnPoolTest(args) => conn_pool_test::main(args).report(),
        Program::IoSpeedTest(args) => io_speed_test::main(args).report(),
        Program::KvRaftPerformanceTest(args) => kv_raft_performance_test::main(args).report(),
    }
}
