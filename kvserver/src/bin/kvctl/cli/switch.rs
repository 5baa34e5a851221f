//! The operator's request to switch over, for a live import or export.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::output::Progress;

/// How often a wait checks for the request and for an interruption.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// When to switch over, once the copy has caught up.
#[derive(Clone, Copy, PartialEq)]
pub enum SwitchOver {
    AtOnce,
    /// After SIGUSR1, or the line `switch` on standard input.
    OnRequest,
}

pub struct SwitchRequest(Arc<AtomicBool>);

impl SwitchRequest {
    pub fn listen(when: SwitchOver) -> io::Result<Self> {
        let is_made = Arc::new(AtomicBool::new(when == SwitchOver::AtOnce));
        // In either case, because the signal would otherwise end the process.
        signal_hook::flag::register(signal_hook::consts::SIGUSR1, Arc::clone(&is_made))?;
        if when == SwitchOver::OnRequest {
            let is_made = Arc::clone(&is_made);
            std::thread::Builder::new().spawn(move || {
                for line in io::stdin().lines().map_while(Result::ok) {
                    match line.trim() {
                        "switch" => return is_made.store(true, Relaxed),
                        "" => {}
                        _ => eprintln!("kvctl: unknown input; to switch over, type `switch`"),
                    }
                }
            })?;
        }
        Ok(Self(is_made))
    }

    pub fn is_made(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Waits for the request, at most for `duration`. Fails after an interruption.
    pub fn wait(&self, duration: Duration, progress: &Progress) -> io::Result<()> {
        let started = Instant::now();
        while !self.is_made() && started.elapsed() < duration {
            progress.check_interrupted()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        progress.check_interrupted()
    }

    /// Returns the line that announces the wait for it.
    pub fn invitation() -> String {
        let pid = std::process::id();
        format!("following; to switch over, type `switch` or run `kill -USR1 {pid}`")
    }
}
