//! Changes of whole databases: clearing them, freeing their memory in steps, and swapping them.

use alloc::boxed::Box;

use super::change_log::{ChangeRef, Kind};
use super::removed::RemovedVersions;
use super::undo::Undo;
use super::{Database, Store};

impl Store {
    /// Removes all records. Their memory is freed by later calls of [`Store::free_cleared`].
    pub fn clear(&mut self) {
        let selected = self.selected;
        let revision = self.revision;
        for index in 0..self.used {
            // Watchers of database 0 get a change even if it is empty.
            if index == 0 || self.databases[index].stored_len() > 0 {
                self.select(index);
                self.clear_up_to(revision);
            }
        }
        self.select(selected);
    }

    pub(crate) fn clear_selected(&mut self) {
        self.clear_up_to(self.revision);
    }

    /// Empties the selected database, whose versions are at most `revision`.
    fn clear_up_to(&mut self, revision: u64) {
        let old = self.databases[self.selected].take_all(revision);
        match &mut self.undo {
            Some(log) => log.push(self.selected, Undo::RestoreDatabase(Box::new(old))),
            None => self.free_later(old),
        }
        self.log_change(ChangeRef::of_all_keys(Kind::Cleared));
    }

    pub(super) fn free_later(&mut self, database: Database) {
        if database.stored_len() > 0 {
            self.cleared.push(database);
        }
    }

    /// Whether there is memory for [`Store::free_cleared`] to free.
    pub fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// Frees the memory of about a thousand records that were cleared.
    pub fn free_cleared(&mut self) {
        if let Some(database) = self.cleared.last_mut() {
            let is_freed = database.free_some();
            if is_freed {
                self.cleared.pop();
            }
        }
    }

    /// Exchanges the contents of two databases.
    pub(crate) fn swap(&mut self, first: usize, second: usize) {
        let selected = self.selected;
        let removed = [first, second].map(|index| (index, self.removed_after_swap(index)));
        self.databases.swap(first, second);
        self.save_undo(|| Undo::SwapDatabases(first, second));
        for (index, removed) in removed {
            self.select(index);
            let old = self.databases[index].removed.replace(removed);
            self.save_undo(|| Undo::RestoreRemovedVersions(old));
            self.log_change(ChangeRef::of_all_keys(Kind::Swapped));
        }
        self.select(selected);
    }

    /// Returns the removed versions that a database number has after a swap. The keys that leave
    /// it count as removed.
    fn removed_after_swap(&self, index: usize) -> RemovedVersions {
        let database = &self.databases[index];
        let mut removed = match &database.removed {
            Some(removed) if database.stored_len() == 0 => removed.clone(),
            _ => RemovedVersions::new(self.revision),
        };
        removed.swap_revision = self.revision + 1;
        removed
    }
}
