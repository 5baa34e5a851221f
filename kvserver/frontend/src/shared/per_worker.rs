//! A value for each worker, so that a request writes no memory that other cores use.

use std::sync::OnceLock;

/// Further workers share the values.
const VALUES_MAX: usize = 64;

/// A task may change its worker between two uses, other tasks read all values, and a task that
/// stalls runs beside its worker. So a value still needs its own lock, which is rarely contended.
pub struct PerWorker<T>([OnceLock<Box<CacheLines<T>>>; VALUES_MAX]);

/// Processors fetch cache lines in pairs.
#[repr(align(128))]
struct CacheLines<T>(T);

impl<T> Default for PerWorker<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| OnceLock::new()))
    }
}

impl<T> PerWorker<T> {
    /// Returns the value of the caller's worker. Threads share that of the first worker.
    #[inline]
    pub fn own(&self) -> &T
    where
        T: Default,
    {
        self.own_or_else(T::default)
    }

    /// As [`Self::own`], with the function that creates a value.
    #[inline]
    pub fn own_or_else(&self, create: impl FnOnce() -> T) -> &T {
        // By the placement, so that a simulation has several values on its one worker.
        let index = squall_fiber::placement().or_else(squall_fiber::worker_index).unwrap_or(0);
        &self.0[index % VALUES_MAX].get_or_init(|| Box::new(CacheLines(create()))).0
    }

    /// Returns the values that were used.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(|value| Some(&value.get()?.0))
    }
}
