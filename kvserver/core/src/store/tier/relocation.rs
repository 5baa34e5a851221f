//! Points the records at a new snapshot or spill, in steps. An old file closes with its last
//! record.

use alloc::sync::Arc;

use squall_raft_core::bugs::{Bug, planted};

use super::{Item, Manifest, ValueId};
use crate::host::offload_if;
use crate::store::record::{ColdFile, Digest, Place};
use crate::store::{ColdSource, Record, Store};

/// The values of one step: about 0.2 ms.
const STEP_VALUES: usize = 512;
/// A step ends after changed values of this size, and a larger collection is summed on a thread.
const STEP_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Relocation {
    manifest: Manifest,
    file: Arc<ColdFile>,
    kind: FileKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    /// It takes over the values of all earlier files.
    Snapshot,
    Spill,
}

impl Store {
    /// Begins to use a durable snapshot of this store. [`Store::tidy`] does the work.
    #[doc(hidden)]
    pub fn adopt_snapshot(&mut self, manifest: Manifest, source: Arc<dyn ColdSource>) {
        let file = self.cold_file(source);
        if let Some(tier) = &mut self.tier {
            tier.relocation = Some(Relocation { manifest, file, kind: FileKind::Snapshot });
        }
    }

    /// Whether records remain that [`Store::tidy`] will point at the latest snapshot.
    #[doc(hidden)]
    pub fn is_relocating(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.relocation.is_some())
    }

    /// Prepares a file for [`Store::adopt_spill`].
    #[doc(hidden)]
    pub fn cold_file(&self, source: Arc<dyn ColdSource>) -> Arc<ColdFile> {
        ColdFile::new(source, self.seed())
    }

    /// Begins to use a batch that is written to `file`. [`Store::tidy`] does the work.
    #[doc(hidden)]
    pub fn adopt_spill(&mut self, manifest: Manifest, file: Arc<ColdFile>) {
        debug_assert!(!self.is_adopting_spill());
        if let Some(tier) = &mut self.tier {
            tier.spilled = Some(Relocation { manifest, file, kind: FileKind::Spill });
        }
    }

    /// Whether [`Store::tidy`] still works on the last batch. The next batch must wait.
    #[doc(hidden)]
    pub fn is_adopting_spill(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.spilled.is_some())
    }

    pub(super) fn relocate_some(&mut self) {
        if let Some(relocation) = self.tier_mut().spilled.take() {
            self.tier_mut().spilled = self.advance(relocation);
        }
        if let Some(relocation) = self.tier_mut().relocation.take() {
            self.tier_mut().relocation = self.advance(relocation);
        }
    }

    /// Does one step. Returns what is left.
    fn advance(&mut self, mut relocation: Relocation) -> Option<Relocation> {
        let mut changed_bytes = 0;
        for _ in 0..STEP_VALUES {
            let item = relocation.manifest.pop()?;
            self.relocate(item, &relocation);
            changed_bytes += item.digest.map_or(0, |digest| digest.length);
            if changed_bytes >= STEP_BYTES {
                break;
            }
        }
        Some(relocation)
    }

    fn relocate(
        &mut self,
        Item { id, offset, digest }: Item,
        Relocation { file, kind, .. }: &Relocation,
    ) {
        let place = Place { file: Arc::clone(file), offset };
        let bug = match kind {
            FileKind::Snapshot => Bug::ChangedValueCooled,
            FileKind::Spill => Bug::ChangedValueSpilled,
        };
        let found = match planted(bug) {
            true => self.find_by(id.position, |record| record.value_version() >= id.version),
            false => self.find_value(id),
        };
        // Otherwise the value has changed since the write began.
        let Some((index, record)) = found else { return };
        if let Some(saved) = record.saved() {
            // A spill may have a later content with the same version; see `is_unchanged`.
            let keeps_place = *kind == FileKind::Spill || planted(Bug::SpilledValuesStay);
            if keeps_place || digest.is_some_and(|digest| digest != saved.digest) {
                return;
            }
            // The lock is released first: this may close a file.
            let _old = core::mem::replace(&mut *record.place(), place);
        } else if let Some(digest) = digest.filter(|digest| is_unchanged(record, *digest)) {
            let warm = record.save(place, digest).warm(record.clone());
            self.tier_mut().queues.admit(ValueId::of(&warm));
            self.databases[index].exchange(warm);
        }
    }
}

/// A large collection changes in place. A command that panics leaves it with its old version.
fn is_unchanged(record: &Record, saved: Digest) -> bool {
    record.large().is_none_or(|large| {
        let mut digest = Digest::default();
        let is_long = large.bytes() >= STEP_BYTES;
        offload_if(is_long, || large.encode(&mut |bytes| digest.add(bytes)));
        digest == saved
    })
}
