//! Rolls back a stopped script, or its transaction. Records are shared, so saving one copies
//! nothing.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::hash::RemovalGroup;
use super::ids::NextId;
use super::patch::Patch;
use super::removed::RemovedVersions;
use super::{Database, Mark, Record, Store};
use crate::host::paced;

/// What takes back one change of a database.
#[derive(Debug)]
pub(super) enum Undo {
    /// Removes a key that did not exist.
    RemoveKey(Arc<[u8]>),
    /// Puts back a record that was replaced, changed or removed.
    RestoreRecord(Record),
    /// Writes back a part of a string. Keeping the record would copy a whole bitmap for one bit.
    RestoreBytes {
        key: Arc<[u8]>,
        offset: usize,
        bytes: Vec<u8>,
        length: usize,
        version: u64,
    },
    /// Resets the expiry of a long string. Keeping the record would make the next patch copy it.
    RestoreExpiry {
        key: Arc<[u8]>,
        expires_at_ms: Option<u64>,
        version: u64,
    },
    /// Resets one group of the removed versions.
    RestoreRemovalGroup {
        group: RemovalGroup,
        previous: Option<u64>,
    },
    RestoreRemovedVersions(Option<RemovedVersions>),
    /// Puts back a database that was cleared.
    RestoreDatabase(Box<Database>),
    SwapDatabases(usize, usize),
}

impl Undo {
    /// Returns what takes back a patch of a string that is `old` at `version`.
    pub fn of_patch(key: &[u8], patch: Patch, old: &[u8], version: u64) -> Self {
        let length = old.len();
        let offset = patch.offset.min(length);
        let end = (offset + patch.bytes.len()).min(length);
        let bytes = old[offset..end].to_vec();
        Self::RestoreBytes { key: key.into(), offset, bytes, length, version }
    }
}

#[derive(Debug)]
struct Step {
    database: usize,
    undo: Undo,
}

/// The part of the store's state at [`Store::begin`] that needs no steps.
#[derive(Debug)]
struct Savepoint {
    revision: u64,
    selected: usize,
    changes: Mark,
    messages_len: usize,
    tracked_reads_len: usize,
    next_id: NextId,
}

#[derive(Debug)]
pub(super) struct UndoLog {
    /// Invariant: the store's revision and output have only grown since.
    start: Savepoint,
    /// Oldest first. Invariant: taken in reverse, they restore every record whose version is above
    /// the revision of `start`, and every record that was removed since.
    steps: Vec<Step>,
    /// That of the transaction in which the script runs.
    outer: Option<Box<UndoLog>>,
}

impl UndoLog {
    pub fn push(&mut self, database: usize, undo: Undo) {
        self.steps.push(Step { database, undo });
    }

    /// Follows the replacement of a string's record by one that differs only in its expiry.
    pub fn keep_only_expiry(&mut self) {
        if let Some(Step { undo, .. }) = self.steps.last_mut()
            && let Undo::RestoreRecord(old) = undo
        {
            *undo = Undo::RestoreExpiry {
                key: old.key().into(),
                expires_at_ms: old.expires_at_ms(),
                version: old.version(),
            };
        }
    }

    /// Saves a record before a change in place, unless an earlier step restores its key.
    pub fn save_once(&mut self, database: usize, record: &Record) {
        if record.version() <= self.start.revision {
            self.push(database, Undo::RestoreRecord(record.clone()));
        }
    }
}

impl Store {
    /// Starts an undo log, within the present one if there is any.
    pub(crate) fn begin(&mut self) {
        let start = Savepoint {
            revision: self.revision,
            selected: self.selected,
            changes: self.changes.end(),
            messages_len: self.messages.len(),
            tracked_reads_len: self.tracked_reads.len(),
            next_id: self.ids.next,
        };
        let outer = self.undo.take().map(Box::new);
        self.undo = Some(UndoLog { start, steps: Vec::new(), outer });
    }

    /// Keeps the changes since [`Store::begin`], and selects the database of that moment.
    pub(crate) fn commit(&mut self) {
        let Some(UndoLog { start, steps, outer }) = self.undo.take() else { return };
        self.selected = start.selected;
        if let Some(outer) = outer {
            return self.undo.insert(*outer).steps.extend(steps);
        }
        for step in paced(steps) {
            if let Undo::RestoreDatabase(database) = step.undo {
                self.free_later(*database);
            }
        }
    }

    /// Returns to the state of [`Store::begin`], and begins again.
    pub(crate) fn roll_back(&mut self) {
        let Some(UndoLog { start, steps, outer }) = self.undo.take() else { return };
        debug_assert!(start.revision <= self.revision);
        debug_assert!(start.messages_len <= self.messages.len());
        for step in paced(steps.into_iter().rev()) {
            self.selected = step.database;
            self.undo_step(step.undo);
        }
        self.revision = start.revision;
        self.selected = start.selected;
        self.changes.truncate(start.changes);
        self.messages.truncate(start.messages_len);
        self.tracked_reads.truncate(start.tracked_reads_len);
        self.ids.next = start.next_id;
        self.debug_assert_invariants();
        self.undo = outer.map(|outer| *outer);
        self.begin();
    }

    fn undo_step(&mut self, undo: Undo) {
        let database = &mut self.databases[self.selected];
        match undo {
            Undo::RemoveKey(key) => drop(database.take(&key)),
            // The tier may have forgotten a warm record while it was gone.
            Undo::RestoreRecord(record) => drop(database.put(record.key(), record.cooled())),
            Undo::RestoreBytes { key, offset, bytes, length, version } => {
                self.patch_record(&key, Patch { offset, bytes: &bytes, length }, version);
            }
            Undo::RestoreExpiry { key, expires_at_ms, version } => {
                let Some(new) = database.stored(&key) else { return };
                let (position, value) = (new.position(), new.stored_value());
                let old =
                    Record::new(position, &key, value, expires_at_ms, version, &mut self.scratch);
                database.put(&key, old);
            }
            Undo::RestoreRemovalGroup { group, previous } => {
                if let Some(removed) = &mut database.removed {
                    removed.reset(group, previous);
                }
            }
            Undo::RestoreRemovedVersions(removed) => database.removed = removed,
            Undo::RestoreDatabase(old) => {
                *database = *old;
                database.cool_all();
            }
            Undo::SwapDatabases(first, second) => self.databases.swap(first, second),
        }
    }

    /// Adds a step for the selected database, if a script runs.
    pub(super) fn save_undo(&mut self, undo: impl FnOnce() -> Undo) {
        if let Some(log) = &mut self.undo {
            log.push(self.selected, undo());
        }
    }
}
