//! Turns signals into requests to stop, or to reload the certificates.
//!
//! SIGHUP means both: service managers send it for a reload, and a terminal when it closes.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::SIGHUP;

/// Signals within this time count as one: wrappers and process groups repeat them.
const SIGNAL_REPEAT: Duration = Duration::from_secs(1);
/// The first request stops gracefully, and the second makes the supervisor kill its nodes.
const REQUESTS_MAX: usize = 2;
/// What a shell reports for a program that Ctrl-C has ended.
const EXIT_INTERRUPTED: i32 = 130;
/// A terminal may send SIGHUP this long before it closes.
const TERMINAL_CLOSING: Duration = Duration::from_millis(500);

/// The part of the process that signals control.
pub trait Target: Send + 'static {
    /// Requests a graceful stop. Returns false if that is not possible.
    fn stop(&self) -> bool;
    fn has_certificates(&self) -> bool;
    fn reload(&self);
    /// Whether another process ends this one, which therefore need not watch the terminal.
    fn is_supervised(&self) -> bool;
}

/// Handles SIGINT, SIGTERM and SIGHUP. The third request to stop, or one that fails, ends the
/// process immediately.
pub fn handle(target: impl Target) -> anyhow::Result<()> {
    // `systemctl reload` must never stop a node.
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    let ends_with_terminal =
        !target.is_supervised() && !squall_client::signals::ignores_hangup() && has_terminal();
    let mut signals = squall_client::signals::to_stop()?;
    if target.has_certificates() {
        // Also under `nohup`.
        signals.add_signal(SIGHUP)?;
    }
    thread::Builder::new().name("signals".into()).spawn(move || {
        let mut requests: Vec<Instant> = Vec::new();
        for signal in signals.forever() {
            if signal == SIGHUP && (is_service || target.has_certificates()) {
                target.reload();
                if !(ends_with_terminal && terminal_closes()) {
                    continue;
                }
            }
            if requests.last().is_some_and(|at| at.elapsed() < SIGNAL_REPEAT) {
                continue;
            }
            requests.push(Instant::now());
            if requests.len() > REQUESTS_MAX || !target.stop() {
                std::process::exit(EXIT_INTERRUPTED);
            }
        }
    })?;
    Ok(())
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

fn terminal_closes() -> bool {
    thread::sleep(TERMINAL_CLOSING);
    !has_terminal()
}
