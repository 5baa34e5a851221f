//! Makes one view of those of all partitions. Each keeps its own moment, and no record is copied.

use squall_api::partitions::Scope;

use super::ExportView;
use crate::store::bucket::Bucket;
use crate::store::hash::SLOTS;

impl ExportView {
    /// Adds the keys of another group, and takes its functions if they are newer. Both must have
    /// the same hash key, and no slot in common.
    #[doc(hidden)]
    #[must_use]
    pub fn join(mut self, mut other: Self) -> Self {
        for scope in other.revisions.iter().map(|(partition, _)| partition.scope) {
            let slots = usize::from(scope.slots().0)..=usize::from(scope.slots().1);
            for index in scope.databases().iter().map(usize::from) {
                let (own, added) = (&mut self.databases[index], &mut other.databases[index]);
                own.len += core::mem::take(&mut added.len);
                // A database without records may have no buckets.
                if let Some(added) = added.buckets.get_mut(slots.clone()) {
                    own.buckets.resize(SLOTS, Bucket::Empty);
                    own.buckets[slots.clone()].swap_with_slice(added);
                }
            }
        }
        if other.shared_version > self.shared_version {
            core::mem::swap(&mut self.scripts, &mut other.scripts);
            (self.dumper, self.shared_version) = (other.dumper, other.shared_version);
        }
        self.now_ms = self.now_ms.max(other.now_ms);
        self.revisions.append(&mut other.revisions);
        self.revisions.retain(|(partition, _)| partition.scope != Scope::NOTHING);
        self
    }
}
