//! `squall-test`: all test programs in one executable, as subcommands.

#![forbid(unsafe_code)]

// Included by path, because `squall-perf` depends on Raft.
#[path = "../../../perf/src/multicall.rs"]
mod multicall;

use squall_test_bins::{
    conn_pool_test, fiber_stress_test, io_speed_test, kv_raft_performance_test, simple_stress_test,
    test_hook, test_iomanager, test_scheduler,
};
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
    match multicall::parse_multicall() {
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
