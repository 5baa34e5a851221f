//! Turns signals into requests to stop.

use std::thread;
use std::time::{Duration, Instant};

/// Signals within this time count as one: wrappers and process groups repeat them.
const SIGNAL_REPEAT: Duration = Duration::from_secs(1);
/// The first request stops gracefully, and the second makes the supervisor kill its nodes.
const REQUESTS_MAX: usize = 2;
/// What a shell reports for a program that Ctrl-C has ended.
const EXIT_INTERRUPTED: i32 = 130;

/// Calls `stop` for each request by SIGINT, SIGTERM or SIGHUP. The third request, or one for which
/// `stop` returns false, ends the process immediately.
pub fn on_stop(stop: impl Fn() -> bool + Send + 'static) -> anyhow::Result<()> {
    let mut signals = squall_client::signals::to_stop()?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        let mut requests: Vec<Instant> = Vec::new();
        for _ in signals.forever() {
            if requests.last().is_some_and(|at| at.elapsed() < SIGNAL_REPEAT) {
                continue;
            }
            requests.push(Instant::now());
            if requests.len() > REQUESTS_MAX || !stop() {
                std::process::exit(EXIT_INTERRUPTED);
            }
        }
    })?;
    Ok(())
}
