//! Shows that sleeping fibers share one worker thread.

#![forbid(unsafe_code)]

use clap::Parser;
use squall_test_bins::milestones::{self, say};
use std::thread;
use std::time::{Duration, Instant};

/// Two fibers sleep on one worker thread: one for 6 s at a time, one for 2 s.
///
/// Both call std::thread::sleep, which suspends the fiber, not the thread. Each prints a line when
/// it wakes. Runs until it is stopped, or for --seconds.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Arguments {
    /// Exit after this many seconds.
    #[arg(long, value_name = "N")]
    seconds: Option<u64>,
    /// Print the wake counts as one JSON object; everything else goes to standard error.
    #[arg(long, requires = "seconds")]
    json: bool,
}

fn main() -> anyhow::Result<()> {
    start(Arguments::parse())
}

pub(crate) fn start(arguments: Arguments) -> anyhow::Result<()> {
    let json = arguments.json;
    milestones::init_log(json);
    let end = arguments.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));

    let id = std::process::id();
    say(json, &format!("[TASK] tid = {id},test_fiber_sleep begin"));
    // A spare thread would hide a sleep that blocks the worker.
    squall::set_spare_threads(0);
    let manager = milestones::start(1)?;
    let sleepers =
        [("task 1 sleep for 6s", 6), ("task2 sleep for 2s", 2)].map(|(line, seconds)| {
            let pause = Duration::from_secs(seconds);
            let sleeper = manager.spawn(move || {
                let mut woken = 0;
                loop {
                    let left =
                        end.map_or(pause, |end| end.saturating_duration_since(Instant::now()));
                    thread::sleep(pause.min(left));
                    if left < pause {
                        return woken;
                    }
                    woken += 1;
                    say(json, line);
                }
            });
            (format!("sleeps_of_{seconds}_s"), sleeper)
        });
    say(json, &format!("[TASK] tid = {id},test_fiber_sleep finish"));
    // The calling thread is the only worker: it runs the fibers in this call.
    milestones::stop(&manager);
    if json {
        let woken = sleepers
            .into_iter()
            .map(|(name, sleeper)| (name, sleeper.join().expect("it only sleeps")));
        println!("{}", woken.collect::<serde_json::Value>());
    }
    Ok(())
}
