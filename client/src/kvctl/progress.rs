//! The progress line of a long subcommand, and its interruption.

use std::cell::Cell;
use std::fmt::Arguments;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

/// Ignores output errors: a closed pipe must not end a switch-over halfway.
pub struct Progress {
    as_json: bool,
    is_terminal: bool,
    shown_at: Cell<Instant>,
    is_interrupted: Arc<AtomicBool>,
}

impl Progress {
    /// Creates one that no signal interrupts.
    pub fn new(as_json: bool) -> Self {
        let (is_terminal, shown_at) = (io::stderr().is_terminal(), Instant::now().into());
        Self { as_json, is_terminal, shown_at, is_interrupted: Arc::default() }
    }

    /// The first SIGINT or SIGTERM makes [`Progress::check`] fail, and the second ends the process.
    pub fn start(as_json: bool) -> io::Result<Self> {
        let progress = Self::new(as_json);
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_default(
                signal,
                progress.is_interrupted.clone(),
            )?;
            signal_hook::flag::register(signal, progress.is_interrupted.clone())?;
        }
        Ok(progress)
    }

    pub fn check(&self) -> io::Result<()> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        Ok(())
    }

    /// Shows the line if it is due, and checks for an interruption.
    pub fn show(&self, line: Arguments) -> io::Result<()> {
        let (interval, start, end) = match self.is_terminal {
            true => (TERMINAL_INTERVAL, CLEAR_LINE, " "),
            false => (LOG_INTERVAL, "", "\n"),
        };
        if self.shown_at.get().elapsed() >= interval {
            self.shown_at.set(Instant::now());
            let _ = write!(io::stderr(), "{start}{line}{end}");
        }
        self.check()
    }

    pub fn warn(&self, text: Arguments) {
        self.clear();
        let _ = writeln!(io::stderr(), "kvctl: {text}");
    }

    /// Prints a result to standard output.
    pub fn report(&self, json: Value, text: Arguments) {
        self.clear();
        let line = if self.as_json { json.to_string() } else { text.to_string() };
        let _ = writeln!(io::stdout(), "{line}");
    }

    fn clear(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "{CLEAR_LINE}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
