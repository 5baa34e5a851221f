//! A progress line on the terminal, for `sampling.rs`.

use std::io::{IsTerminal, Write};
use std::time::Duration;

pub struct Progress {
    is_shown: bool,
}

impl Progress {
    pub fn new() -> Self {
        Self { is_shown: std::io::stderr().is_terminal() }
    }

    pub fn show(&self, elapsed: Duration, limit: Option<Duration>) {
        if self.is_shown {
            let of = limit.map_or_else(String::new, |limit| format!(" of {}", limit.as_secs()));
            // A closed terminal must not cost the profile.
            let _ = write!(std::io::stderr(), "\rprofiling: {}{of} s ", elapsed.as_secs());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r                              \r");
        }
    }
}
