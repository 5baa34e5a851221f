//! Points the records at a new snapshot, in steps. The old file closes with its last record.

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
}

impl Store {
    /// Begins to use a durable snapshot of this store. [`Store::tidy`] does the work.
    #[doc(hidden)]
    pub fn adopt_snapshot(&mut self, manifest: Manifest, source: Arc<dyn ColdSource>) {
        let file = ColdFile::new(source, self.seed());
        if let Some(tier) = &mut self.tier {
            tier.relocation = Some(Relocation { manifest, file });
        }
    }

    /// Whether records remain that [`Store::tidy`] will point at the latest snapshot.
    #[doc(hidden)]
    pub fn is_relocating(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.relocation.is_some())
    }

    pub(super) fn relocate_some(&mut self) {
        let Some(mut relocation) = self.tier_mut().relocation.take() else { return };
        let mut changed_bytes = 0;
        for _ in 0..STEP_VALUES {
            let Some(item) = relocation.manifest.pop() else { return };
            self.relocate(item, &relocation.file);
            changed_bytes += item.digest.map_or(0, |digest| digest.length);
            if changed_bytes >= STEP_BYTES {
                break;
            }
        }
        self.tier_mut().relocation = Some(relocation);
    }

    fn relocate(&mut self, Item { id, offset, digest }: Item, file: &Arc<ColdFile>) {
        let place = Place { file: Arc::clone(file), offset };
        let found = match planted(Bug::ChangedValueCooled) {
            true => self.find_by(id.position, |record| record.value_version() >= id.version),
            false => self.find_value(id),
        };
        // Otherwise the value has changed since the snapshot began.
        let Some((index, record)) = found else { return };
        if record.is_saved() {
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
