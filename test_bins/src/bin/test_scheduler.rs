//! Shows fibers that yield to each other on several workers.

#![forbid(unsafe_code)]

use clap::Parser;
use serde_json::json;
use squall_test_bins::milestones;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Spawns fibers that yield to each other, and checks that every step of every fiber has run.
///
/// Exits with 1 if a step is missing.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Arguments {
    /// Worker threads, including the calling thread.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=1024))]
    workers: u64,
    /// Number of fibers.
    #[arg(long, default_value_t = 1000)]
    fibers: u64,
    /// How often each fiber yields.
    #[arg(long, default_value_t = 100)]
    steps: u64,
    /// Print one JSON object when done; everything else goes to standard error.
    #[arg(long)]
    json: bool,
}

fn main() -> anyhow::Result<()> {
    start(Arguments::parse())
}

pub(crate) fn start(arguments: Arguments) -> anyhow::Result<()> {
    milestones::init_log(arguments.json);
    let manager = milestones::start(arguments.workers as usize)?;
    let steps = Arc::new(AtomicU64::new(0));
    let started = std::time::Instant::now();
    let fibers: Vec<_> = (0..arguments.fibers)
        .map(|_| {
            let (steps, count) = (Arc::clone(&steps), arguments.steps);
            manager.spawn(move || {
                for _ in 0..count {
                    steps.fetch_add(1, Ordering::Relaxed);
                    squall::yield_now();
                }
            })
        })
        .collect();
    milestones::stop(&manager);
    let elapsed = started.elapsed();
    let panicked = fibers.into_iter().filter_map(|fiber| fiber.join().err()).count();
    let (ran, wanted) = (steps.load(Ordering::Relaxed), arguments.fibers * arguments.steps);
    let step_ns = elapsed.as_nanos() as f64 / ran.max(1) as f64;
    let Arguments { workers, fibers, json, .. } = arguments;
    if json {
        let report = json!({
            "fibers": fibers, "workers": workers, "steps": ran, "missing": wanted - ran,
            "step_ns": step_ns,
        });
        println!("{report}");
    } else {
        println!(
            "{fibers} fibers on {workers} workers ran {ran} of {wanted} steps in {elapsed:.2?}, \
             {step_ns:.0} ns a step"
        );
    }
    anyhow::ensure!(
        panicked == 0 && ran == wanted,
        "{panicked} fibers panicked, {} steps are missing",
        wanted - ran
    );
    Ok(())
}
