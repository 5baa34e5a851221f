//! Rolls back a script that a limit has stopped. Records are shared, so saving one copies nothing.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Database, Mark, Record, RemovedVersions, Store};

/// The state that one change overwrote.
#[derive(Debug)]
pub(super) enum Undo {
    Creation(Arc<[u8]>),
    Record(Record),
    /// Keeping the record would copy a whole bitmap for one bit.
    Patch {
        key: Arc<[u8]>,
        offset: usize,
        bytes: Vec<u8>,
        length: usize,
        version: u64,
    },
    Removal {
        group: usize,
        highest: Option<u64>,
    },
    Removals(Option<RemovedVersions>),
    Clear(Box<Database>),
    Swap(usize, usize),
}

#[derive(Debug)]
pub(super) struct UndoLog {
    /// With the database of each, oldest first.
    steps: Vec<(usize, Undo)>,
    revision: u64,
    selected: usize,
    changes: Mark,
    messages_len: usize,
    reads_len: usize,
    next_id: (u64, u64),
}

impl UndoLog {
    pub fn push(&mut self, database: usize, step: Undo) {
        self.steps.push((database, step));
    }

    /// Saves a record before a change in place, unless an earlier step restores its key.
    pub fn save_once(&mut self, database: usize, record: &Record) {
        if record.version() <= self.revision {
            self.push(database, Undo::Record(record.clone()));
        }
    }
}

impl Store {
    /// Starts an undo log.
    pub(crate) fn begin(&mut self) {
        self.undo = Some(UndoLog {
            steps: Vec::new(),
            revision: self.revision,
            selected: self.selected,
            changes: self.changes.end(),
            messages_len: self.messages.len(),
            reads_len: self.reads.len(),
            next_id: self.ids.next,
        });
    }

    /// Keeps the changes since [`Store::begin`], and selects the database of that moment.
    pub(crate) fn commit(&mut self) {
        let Some(log) = self.undo.take() else { return };
        self.selected = log.selected;
        for (_, step) in crate::host::paced(log.steps) {
            if let Undo::Clear(database) = step {
                self.free_later(*database);
            }
        }
    }

    /// Returns to the state of [`Store::begin`], and begins again.
    pub(crate) fn roll_back(&mut self) {
        let Some(log) = self.undo.take() else { return };
        for (index, step) in crate::host::paced(log.steps.into_iter().rev()) {
            self.selected = index;
            let database = &mut self.databases[index];
            match step {
                Undo::Creation(key) => drop(database.take(&key)),
                Undo::Record(record) => drop(database.put(record.key(), record.clone())),
                Undo::Patch { key, offset, bytes, length, version } => {
                    self.write_at(&key, offset, &bytes, length, version)
                }
                Undo::Removal { group, highest } => {
                    database.removed.iter_mut().for_each(|removed| removed.reset(group, highest))
                }
                Undo::Removals(removed) => database.removed = removed,
                Undo::Clear(old) => *database = *old,
                Undo::Swap(first, second) => self.databases.swap(first, second),
            }
        }
        (self.revision, self.selected) = (log.revision, log.selected);
        self.changes.truncate(log.changes);
        self.messages.truncate(log.messages_len);
        self.reads.truncate(log.reads_len);
        self.ids.next = log.next_id;
        self.begin();
    }
}
