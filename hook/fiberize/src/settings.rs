//! Reads the variables of `variables.rs`, once for each program.

use std::env;
use std::sync::OnceLock;

use crate::report;
use crate::variables::{KEEP_THREADS, REPORT, WORKERS, WORKERS_MAX};

pub(crate) struct Settings {
    /// `None` leaves the number to the runtime.
    pub(crate) workers: Option<u16>,
    /// Parts of file names. None is empty.
    pub(crate) keep_threads: Vec<String>,
    pub(crate) reports: bool,
}

/// Async-signal-safe after its first call, which the library's constructor makes.
pub(crate) fn get() -> &'static Settings {
    static SETTINGS: OnceLock<Settings> = OnceLock::new();
    SETTINGS.get_or_init(|| Settings {
        workers: read_workers(),
        keep_threads: read_keep_threads(),
        reports: is_on(REPORT),
    })
}

pub(crate) fn is_on(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| value == "1")
}

fn read_workers() -> Option<u16> {
    let text = env::var(WORKERS).ok()?;
    match text.parse() {
        Ok(workers @ 1..=WORKERS_MAX) => Some(workers),
        _ => {
            report::print(format_args!("ignoring {WORKERS}={text}: not 1 to {WORKERS_MAX}"));
            None
        }
    }
}

fn read_keep_threads() -> Vec<String> {
    let names = env::var(KEEP_THREADS).unwrap_or_default();
    names.split(',').filter(|name| !name.is_empty()).map(String::from).collect()
}
