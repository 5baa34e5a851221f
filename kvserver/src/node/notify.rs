//! Wakes the tasks that wait for some state to change.

use std::time::Duration;

use squall_kvserver_frontend::sync::{Condvar, StdMutex};

/// Counts changes. A task takes the [`Self::version`] before it reads the state, so that it misses
/// no later change.
#[derive(Debug, Default)]
pub(super) struct Notify {
    version: StdMutex<Version>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Version(u64);

impl Notify {
    pub fn version(&self) -> Version {
        *self.version.lock()
    }

    /// Follows a change of the state.
    pub fn notify(&self) {
        self.version.lock().0 += 1;
        self.changed.notify_all();
    }

    /// Waits for a change after `seen`, at most for `timeout`.
    pub fn wait(&self, seen: Version, timeout: Duration) {
        drop(self.changed.wait_timeout_while(self.version.lock(), timeout, |now| *now == seen));
    }
}
