//! Passes the applier's reports to the parts of the front end that they concern.

use squall_kvserver_core::command::{Batch, Call, Caller};
use squall_kvserver_core::state_machine::{Notifications, Observer};
use squall_kvserver_core::store::Store;

use super::Hub;

impl Observer for Hub {
    #[inline]
    fn entry_applied(
        &self,
        index: u64,
        caller: Option<&Caller>,
        notifications: Notifications,
        store: &Store,
    ) {
        let is_sole_writer = notifications.wakeups.is_empty();
        self.applied(index, notifications.messages, notifications.wakeups);
        self.track_entry(store, caller, is_sole_writer);
        self.follow(store);
    }

    #[inline]
    fn keys_used(&self, calls: &[Call], store: &Store) {
        self.key_use.note_executed(calls, store);
    }

    #[inline]
    fn reads_starting(&self, batch: &Batch) {
        self.track_queries(batch);
    }

    fn scripts_read(&self, caller: Option<&Caller>, store: &Store) {
        self.track_entry(store, caller, true);
    }

    fn state_restored(&self, store: &Store) {
        self.restored();
        self.follow(store);
    }
}
