//! The command line of `squall-bench`: one subcommand for each program.

use std::process::{ExitCode, Termination};

use crate::{backups, comprehensive, epoll, harness, load, micro, runtime, store, threads, tier};

/// Benchmarks Squall and its peers. A link named after a command runs that command.
#[derive(clap::Parser)]
#[command(version, rename_all = "snake_case")]
pub(crate) enum Program {
    RuntimeBench(runtime::Arguments),
    StoreBench(store::Arguments),
    TierBench(tier::Arguments),
    BackupsBench(backups::Arguments),
    MicroBench(micro::Arguments),
    ComprehensivePerformanceTest(comprehensive::Arguments),
    BenchThreads(harness::Arguments),
    BenchEpoll(harness::Arguments),
    BenchLoad(load::echo::Arguments),
    BenchStoreLoad(load::store::Arguments),
}

/// Runs the subcommand that the executable's name or the first argument selects.
pub fn main() -> ExitCode {
    match crate::parse_multicall() {
        Program::RuntimeBench(args) => runtime::main(args).report(),
        Program::StoreBench(args) => store::main(args),
        Program::TierBench(args) => tier::main(args),
        Program::BackupsBench(args) => backups::main(args),
        Program::MicroBench(args) => micro::main(args),
        Program::ComprehensivePerformanceTest(args) => comprehensive::main(args),
        Program::BenchThreads(args) => harness::run_with(args, &[("threads", &threads::Threads)]),
        Program::BenchEpoll(args) => harness::run_with(args, &[("epoll", &epoll::Epoll)]),
        Program::BenchLoad(args) => load::echo::main(args).report(),
        Program::BenchStoreLoad(args) => load::store::main(args).report(),
    }
}
