//! Logs the start and stop of a scheduler in the words of this project's predecessor.
//! `tests/programs/milestones.rs` compares the lines with its recorded runs.

use log::debug;
use squall::IoManager;
use std::io::{self, Write};

/// Logs as `[target] message`: to standard output, or with `json` to standard error.
pub fn init_log(json: bool) {
    // The empty target matches every line, so the runtime's debug lines need their own rule.
    let environment = env_logger::Env::default().default_filter_or("=debug,squall=info");
    env_logger::Builder::from_env(environment)
        .target(if json { env_logger::Target::Stderr } else { env_logger::Target::Stdout })
        .format(|out, record| match record.target() {
            "" => writeln!(out, "{}", record.args()),
            target => writeln!(out, "[{target}] {}", record.args()),
        })
        .init();
}

/// Starts a scheduler with `workers` threads, including the calling thread.
pub fn start(workers: usize) -> io::Result<IoManager> {
    debug!(target: "scheduler", "current thread as called thread");
    let manager = IoManager::new(workers, true)?;
    // Fiber IDs start at 1. The recording calls the thread's own context "main fiber", with ID 0.
    let id = squall::current().map_or(0, |fiber| fiber.id());
    debug!(target: "fiber", "create fiber , id = {id}");
    debug!(target: "scheduler", "init caller thread's main fiber success");
    debug!(target: "scheduler", "init caller thread's caller fiber success");
    debug!(target: "", "-------scheduler init success-------");
    debug!(target: "scheduler", "scheduler start");
    Ok(manager)
}

/// Runs the calling thread as a worker until all fibers and callbacks have finished.
pub fn stop(manager: &IoManager) {
    debug!(target: "scheduler", "stop");
    debug!(target: "scheduler", "begin run");
    manager.stop();
}

/// Prints a line to standard output, or with `json` to standard error.
pub fn say(json: bool, line: &str) {
    if json { eprintln!("{line}") } else { println!("{line}") }
}
