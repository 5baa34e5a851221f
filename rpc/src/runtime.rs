//! What this crate needs of the fiber runtime, and its replacement without the feature `fibers`.
//!
//! No other module tests that feature. The crates above this one start their tasks here, too.

#[cfg(feature = "fibers")]
pub use squall_hook::{Rounded, spawn_named};
#[cfg(not(feature = "fibers"))]
pub use threads::{Rounded, spawn_named};

/// The worker on which a task is placed, if any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Placement(Option<usize>);

impl Placement {
    pub(crate) fn of_caller() -> Self {
        #[cfg(feature = "fibers")]
        return Self(squall_fiber::placement());
        #[cfg(not(feature = "fibers"))]
        return Self(None);
    }

    /// Moves the caller there.
    pub(crate) fn join(self) {
        #[cfg(feature = "fibers")]
        if let Some(worker) = self.0.filter(|_| self != Self::of_caller()) {
            // A task that cannot move works where it is.
            let _ = squall_fiber::move_to_worker(worker);
        }
    }
}

#[cfg(any(test, not(feature = "fibers")))]
mod threads {
    use std::fmt;
    use std::thread::{Builder, JoinHandle};
    use std::time::Duration;

    /// Starts a task on a thread of its own.
    ///
    /// # Panics
    /// If the system refuses another thread, as `std::thread::spawn` does.
    pub fn spawn_named<T: Send + 'static>(
        name: impl Into<String>,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        // A name can contain a peer's host name, and std panics at a NUL.
        let name = name.into().replace('\0', "?");
        Builder::new().name(name).spawn(task).expect("the system allows another thread")
    }

    /// Displays a duration as the runtime's `Rounded` does: `250 µs`, `72 ms`, `1.5 s`, `3.0 min`.
    #[derive(Clone, Copy, Debug)]
    pub struct Rounded(pub Duration);

    impl fmt::Display for Rounded {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            const UNITS: [(f64, &str); 3] = [(86_400.0, "d"), (3_600.0, "h"), (60.0, "min")];
            match self.0.as_micros() {
                micros @ 1..1_000 => write!(f, "{micros} µs"),
                ..1_000_000 => write!(f, "{} ms", self.0.as_millis()),
                _ => {
                    let seconds = self.0.as_secs_f64();
                    let fitting = UNITS.into_iter().find(|(length, _)| seconds >= 2.0 * length);
                    let (length, unit) = fitting.unwrap_or((1.0, "s"));
                    write!(f, "{:.1} {unit}", seconds / length)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn durations_read_the_same_without_fibers() {
        for power in 0..50 {
            let time = Duration::from_nanos(3 << power);
            assert_eq!(threads::Rounded(time).to_string(), Rounded(time).to_string());
        }
    }

    #[test]
    fn thread_has_the_name_of_its_task() {
        let task = threads::spawn_named("task", || std::thread::current().name() == Some("task"));
        assert!(task.join().unwrap());
    }
}
