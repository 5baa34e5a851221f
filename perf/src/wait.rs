//! Waits for conditions, and ends each wait after Ctrl-C. The benchmark then returns an error, and
//! its destructors remove the servers and their data.

use crate::report::progress;
use anyhow::{Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// A shorter wait leaves the progress line as it is.
const SHOWN_AFTER: Duration = Duration::from_secs(2);

static STOPPING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Makes [`check_stop`] fail after SIGINT, SIGTERM or a terminal's SIGHUP.
pub fn stop_on_signals() -> Result<()> {
    // The servers have their own process groups, so the peers would outlive a closed terminal.
    // `nohup` redirects a terminal's streams, and expects the signal to stay ignored.
    let hangup = std::io::stderr().is_terminal().then_some(SIGHUP);
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        signal_hook::flag::register(signal, Arc::clone(&STOPPING))?;
    }
    Ok(())
}

pub fn check_stop() -> Result<()> {
    ensure!(!STOPPING.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

/// How long a benchmark waits for one event, and how often it checks.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub timeout: Duration,
    pub poll: Duration,
}

impl Wait {
    /// Returns the time until `is_done` holds.
    pub fn until(self, what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<Duration> {
        let started = Instant::now();
        while !is_done()? {
            self.pause(what, started.elapsed())?;
        }
        let waited = started.elapsed();
        if waited >= SHOWN_AFTER {
            progress("");
        }
        Ok(waited)
    }

    fn pause(self, what: &str, waited: Duration) -> Result<()> {
        check_stop()?;
        ensure!(waited < self.timeout, "waited {} s for {what}", waited.as_secs());
        if waited >= SHOWN_AFTER {
            progress(&format!("waiting for {what}: {} s", waited.as_secs()));
        }
        std::thread::sleep(self.poll);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_with_its_condition_an_error_or_its_timeout() {
        let wait = Wait { timeout: Duration::MAX, poll: Duration::ZERO };
        let mut checks = 0..;
        wait.until("the third check", || Ok(checks.next() == Some(2))).unwrap();
        assert_eq!(checks.start, 3);
        let failed = wait.until("a node", || anyhow::bail!("it has ended"));
        assert_eq!(failed.unwrap_err().to_string(), "it has ended");
        let timed_out = Wait { timeout: Duration::ZERO, ..wait }.until("a node", || Ok(false));
        assert_eq!(timed_out.unwrap_err().to_string(), "waited 0 s for a node");
    }
}
