//! Takes the unsaved values that were written longest ago, for another task to append to a file.

use alloc::vec::Vec;

use super::{Item, Manifest};
use crate::host::io::{self, Write};
use crate::host::paced;
use crate::store::{Digest, Record, Store, ValueId};

/// The most values in a batch. Finding them takes about 1 ms.
const VALUES_MAX: usize = 4096;

/// Values on their way to a spill file. They stay unsaved until [`Store::adopt_spill`].
pub struct SpillBatch(Vec<(usize, Record)>);

#[doc(hidden)]
impl Store {
    /// Returns the unsaved values of [`TierSizes::large_bytes`](super::TierSizes), with their
    /// sizes.
    pub fn large_unsaved(&self) -> impl Iterator<Item = (ValueId, u64)> {
        let all = self.used_databases().iter().flat_map(|database| &database.unsaved.large);
        all.map(|(id, bytes)| (*id, *bytes))
    }

    /// Returns the oldest values until they have `bytes`; `None` if there are none. Of the large
    /// values it takes only those that `is_at_rest` selects.
    pub fn spill_batch(
        &self,
        bytes: u64,
        is_at_rest: impl Fn(ValueId) -> bool,
    ) -> Option<SpillBatch> {
        let large = self.large_unsaved().filter(|(id, _)| is_at_rest(*id));
        let mut oldest = Vec::from_iter(large);
        for database in self.used_databases() {
            let small = database.unsaved.small.iter().map(|(id, bytes)| (*id, *bytes));
            oldest.extend(first_of(small, bytes));
        }
        oldest.sort_unstable();
        let found = first_of(oldest.into_iter(), bytes).filter_map(|(id, _)| self.find_value(id));
        let records = Vec::from_iter(found.map(|(database, record)| (database, record.clone())));
        (!records.is_empty()).then_some(SpillBatch(records))
    }
}

/// Takes values until they have `bytes`.
fn first_of(
    values: impl Iterator<Item = (ValueId, u64)>,
    bytes: u64,
) -> impl Iterator<Item = (ValueId, u64)> {
    let mut taken_bytes = 0;
    values.take(VALUES_MAX).take_while(move |(_, own_bytes)| {
        taken_bytes += own_bytes;
        taken_bytes - own_bytes < bytes
    })
}

impl SpillBatch {
    /// Writes the values in the store's order, in which a snapshot will read them. The file has
    /// `offset` bytes already.
    ///
    /// # Errors
    /// The errors of `out`.
    pub fn write(mut self, out: &mut dyn Write, mut offset: u64) -> io::Result<Manifest> {
        self.0.sort_unstable_by_key(|(database, record)| (*database, record.position()));
        let mut manifest = Manifest::default();
        for (_, record) in paced(self.0) {
            let (mut digest, mut result) = (Digest::default(), Ok(()));
            record.encode_value(&mut |bytes| {
                if result.is_ok() {
                    digest.add(bytes);
                    result = out.write_all(bytes);
                }
            });
            result?;
            manifest.push(Item { id: ValueId::of(&record), offset, digest: Some(digest) });
            offset += digest.length as u64;
            record.free();
        }
        Ok(manifest)
    }
}
