//! A value for each worker, so that a request writes no memory that other cores use.

use std::sync::OnceLock;

/// Further workers share the values.
const VALUES_MAX: usize = 64;

/// A task may change its worker at any wait, and other tasks read all values. So a value still
/// needs its own lock, but that lock is rarely contended.
pub(super) struct PerWorker<T>([OnceLock<Box<CacheLines<T>>>; VALUES_MAX]);

/// Processors fetch cache lines in pairs.
#[derive(Default)]
#[repr(align(128))]
struct CacheLines<T>(T);

impl<T> Default for PerWorker<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| OnceLock::new()))
    }
}

impl<T: Default> PerWorker<T> {
    /// Returns the value of the caller's worker. Threads share that of the first worker.
    #[inline]
    pub fn own(&self) -> &T {
        let index = squall_fiber::worker_index().unwrap_or(0);
        &self.0[index % VALUES_MAX].get_or_init(Box::default).0
    }

    /// Returns the values that were used.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(|value| Some(&value.get()?.0))
    }
}
