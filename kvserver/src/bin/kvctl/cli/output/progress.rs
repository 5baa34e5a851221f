//! The progress line of a long subcommand, and its interruption.

use std::cell::Cell;
use std::fmt::Arguments;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::OutputFormat;

/// How often a terminal's line is rewritten.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a line is added if standard error is a file or a pipe.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

/// Ignores output errors: a closed pipe must not end a switch-over halfway.
pub struct Progress {
    format: OutputFormat,
    /// Whether standard error is a terminal.
    is_terminal: bool,
    shown_at: Cell<Instant>,
    is_interrupted: Arc<AtomicBool>,
}

impl Progress {
    /// Creates one that no signal interrupts.
    pub fn new(format: OutputFormat) -> Self {
        Self {
            format,
            is_terminal: io::stderr().is_terminal(),
            shown_at: Cell::new(Instant::now()),
            is_interrupted: Arc::default(),
        }
    }

    /// Creates one that the first SIGINT or SIGTERM interrupts. The second ends the process.
    pub fn interruptible(format: OutputFormat) -> io::Result<Self> {
        let progress = Self::new(format);
        let flag = &progress.is_interrupted;
        for signal in [SIGINT, SIGTERM] {
            // In this order, so that the first signal still finds the flag unset.
            signal_hook::flag::register_conditional_default(signal, Arc::clone(flag))?;
            signal_hook::flag::register(signal, Arc::clone(flag))?;
        }
        Ok(progress)
    }

    pub fn check_interrupted(&self) -> io::Result<()> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        Ok(())
    }

    /// Shows the line if it is due, and fails after an interruption.
    pub fn show(&self, line: Arguments) -> io::Result<()> {
        let interval = if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        if self.shown_at.get().elapsed() >= interval {
            self.shown_at.set(Instant::now());
            let _ = if self.is_terminal {
                write!(io::stderr(), "{CLEAR_LINE}{line} ")
            } else {
                writeln!(io::stderr(), "{line}")
            };
        }
        self.check_interrupted()
    }

    pub fn warn(&self, text: Arguments) {
        self.clear();
        let _ = writeln!(io::stderr(), "kvctl: {text}");
    }

    /// Prints a result to standard output.
    pub fn report(&self, json: Value, text: Arguments) {
        self.clear();
        let _ = match self.format {
            OutputFormat::Text => writeln!(io::stdout(), "{text}"),
            OutputFormat::Json => writeln!(io::stdout(), "{json}"),
        };
    }

    /// Removes the line, before other output.
    pub fn clear(&self) {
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
