//! The runtime's warnings. They go to the `log` crate's logger, or to standard error without one.
//!
//! Every crate of the runtime warns through [`warning!`](crate::warning!). A message names the
//! cause and the remedy. This file takes no lock, so a deadlocked program cannot hold it up.

use crate::{foreign, metrics, sys};
use core::sync::atomic::{AtomicU64, Ordering};
use core::{fmt, ptr};
use std::sync::OnceLock;

/// How many warnings of one site reach standard error in a row.
const BURST: u64 = 5;
/// The time in which a site earns another one.
const PERIOD_MS: u64 = 60_000;

/// Logs a warning, with the arguments of `format!`. It allocates, and may block the thread.
///
/// Without a logger it writes to standard error: five times for each use of the macro, then once a
/// minute. Under fiberize it writes nothing, because that stream belongs to the program.
#[doc(hidden)]
#[macro_export]
macro_rules! warning {
    ($($message:tt)+) => {{
        static SITE: $crate::WarningSite = $crate::WarningSite::new(module_path!());
        SITE.warn(format_args!($($message)+))
    }};
}

/// One use of [`warning!`](crate::warning!). Each has its own rate limit, so that a frequent
/// warning cannot hide a rare one.
#[doc(hidden)]
#[derive(Debug)]
pub struct WarningSite {
    module: &'static str,
    /// When the site has its whole burst again. Each warning adds a period.
    rested_at_ms: AtomicU64,
    omitted: AtomicU64,
}

impl WarningSite {
    pub const fn new(module: &'static str) -> Self {
        Self { module, rested_at_ms: AtomicU64::new(0), omitted: AtomicU64::new(0) }
    }

    #[cold]
    pub fn warn(&self, message: fmt::Arguments<'_>) {
        if has_logger() {
            return log::warn!(target: self.module, "{message}");
        }
        if foreign::is_enabled() {
            return;
        }
        match self.admit(metrics::coarse_now_ms()) {
            None => {}
            Some(0) => print(&format!("squall: {message}\n")),
            Some(omitted) => print(&format!("squall: ({omitted} like this omitted) {message}\n")),
        }
    }

    /// Returns how many warnings were refused since the last one, or `None` to refuse this one.
    fn admit(&self, now_ms: u64) -> Option<u64> {
        let spend = |rested_at_ms: u64| {
            let later = rested_at_ms.max(now_ms) + PERIOD_MS;
            (later <= now_ms + BURST * PERIOD_MS).then_some(later)
        };
        if self.rested_at_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_err() {
            self.omitted.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(self.omitted.swap(0, Ordering::Relaxed))
    }
}

/// What `log` uses until the program installs a logger. `log` has no other way to recognise it,
/// and the level does not tell: a logger that filters everything sets the default level.
static NO_LOGGER: OnceLock<&dyn log::Log> = OnceLock::new();

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = {
    extern "C" fn construct() {
        NO_LOGGER.get_or_init(logger);
    }
    construct
};

/// Not inlined: each copy could have its own vtable for the same logger.
#[inline(never)]
fn logger() -> &'static dyn log::Log {
    log::logger()
}

fn has_logger() -> bool {
    let is_first = NO_LOGGER.get().is_none_or(|first| ptr::eq(*first, logger()));
    // The level gives away a logger that an earlier constructor has installed.
    !is_first || log::max_level() != log::LevelFilter::Off
}

/// Writes to standard error, past the hooks and std's lock. Async-signal-safe.
pub(crate) fn print(text: &str) {
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        let args = [2, rest.as_ptr() as i64, rest.len() as i64, 0, 0, 0];
        // SAFETY: the buffer is live.
        match unsafe { sys::raw_syscall(libc::SYS_write, args) } {
            written @ 1.. => rest = &rest[written as usize..],
            error if error == -i64::from(libc::EINTR) => {}
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_has_a_burst_and_then_one_warning_per_period() {
        let site = WarningSite::new("");
        assert_eq!((0..100).filter_map(|_| site.admit(7)).count() as u64, BURST);
        assert_eq!(site.admit(6 + PERIOD_MS), None);
        assert_eq!(site.admit(7 + PERIOD_MS), Some(101 - BURST));
        assert_eq!(site.admit(7 + PERIOD_MS), None);
        assert_eq!((0..100).filter_map(|_| site.admit(99 * PERIOD_MS)).count() as u64, BURST);
    }
}
