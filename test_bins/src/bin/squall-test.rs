//! `squall-test`: all test programs in one executable, as subcommands.

#![forbid(unsafe_code)]
#![allow(dead_code, reason = "each program also has its own `main`")]

mod conn_pool_test;
mod fiber_stress_test;
mod io_speed_test;
#[path = "kv_raft_performance_test/main.rs"]
mod kv_raft_performance_test;
mod simple_stress_test;
mod test_hook;
mod test_iomanager;
mod test_scheduler;

// Included by path, because `squall-perf` depends on Raft.
#[path = "../../../perf/src/multicall.rs"]
mod multicall;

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
        Program::TestHook(args) => test_hook::start(args).report(),
        Program::TestIomanager(args) => test_iomanager::start(args).report(),
        Program::TestScheduler(args) => test_scheduler::start(args).report(),
        Program::SimpleStressTest(args) => simple_stress_test::start(args).report(),
        Program::FiberStressTest(args) => fiber_stress_test::start(args).report(),
        Program::ConnPoolTest(args) => conn_pool_test::start(args).report(),
        Program::IoSpeedTest(args) => io_speed_test::start(args).report(),
        Program::KvRaftPerformanceTest(args) => kv_raft_performance_test::start(args).report(),
    }
}
