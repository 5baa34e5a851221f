//! Counts the lines of `redis.log`, by which a top level shows that it runs.

use std::cell::Cell;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

/// The lines of the current thread.
pub struct LogLines;

impl LogLines {
    pub fn start() -> Self {
        // Another test may have set it.
        let _ = log::set_logger(&LogLines);
        log::set_max_level(log::LevelFilter::Warn);
        COUNT.set(0);
        Self
    }

    pub fn count(&self) -> usize {
        COUNT.get()
    }
}

impl log::Log for LogLines {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }

    fn log(&self, _: &log::Record) {
        COUNT.set(COUNT.get() + 1);
    }

    fn flush(&self) {}
}
