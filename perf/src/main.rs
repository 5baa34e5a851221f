//! `squall-bench`: the benchmark runners, load generators and baselines in one executable. `make`
//! links their names to it in `bin/`. It must not use the runtime's crates, which link the hooks.
//!
//! Each measurement is a separate process. Contenders alternate within each round, so a machine
//! that slows down affects all of them alike.

#![forbid(unsafe_code)]

mod backups;
mod cluster;
mod compat;
mod comprehensive;
mod epoll;
mod figures;
mod history;
mod load;
mod machine;
mod micro;
mod page;
mod plan;
mod plot;
mod process;
mod program;
mod record;
mod report;
mod runtime;
mod store;
mod threads;
mod tier;
mod wait;

use squall_bench_harness as harness;
use std::process::{ExitCode, Termination};

/// Benchmarks Squall and its peers. A link named after a command runs that command.
#[derive(clap::Parser)]
#[command(version, rename_all = "snake_case")]
enum Program {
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

fn main() -> ExitCode {
    match squall_perf::parse_multicall() {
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
