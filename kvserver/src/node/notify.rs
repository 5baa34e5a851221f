//! Wakes the tasks that wait for some state to change.

use std::time::Duration;

use squall_kvserver_frontend::sync::{Condvar, StdMutex};

/// Counts changes. A task takes the [`Self::version`] before it reads the state, so that it misses
/// no later change.
#[derive(Debug, Default)]
pub(crate) struct Notify {
    version: StdMutex<Version>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version(u64);

impl Notify {
    pub fn version(&self) -> Version {
        *self.version.lock()
    }

    /// Follows a change of the state.
    pub fn notify(&self) {
        self.version.lock().0 += 1;
        self.changed.notify_all();
    }

    /// Waits for a change after `seen`.
    pub fn wait(&self, seen: Version) {
        drop(self.changed.wait_while(self.version.lock(), |now| *now == seen));
    }

    /// As [`Self::wait`], at most for `timeout`.
    pub fn wait_for(&self, seen: Version, timeout: Duration) {
        drop(self.changed.wait_timeout_while(self.version.lock(), timeout, |now| *now == seen));
    }
}
