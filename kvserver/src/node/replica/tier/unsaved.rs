//! The sizes of the unsaved values: of one replica, and their sums over the node.
//!
//! The appliers keep the sums themselves, so that a replay stays within the limit before the node's
//! tasks run.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unsaved {
    /// The values that a spill may take: all but the large ones that are not at rest.
    pub spillable_bytes: u64,
    /// The part of them for which writes wait.
    pub paced_bytes: u64,
    pub large_bytes: u64,
    /// The replicas with spillable values.
    pub replicas: u64,
}

impl Unsaved {
    fn fields(self) -> [u64; 4] {
        [self.spillable_bytes, self.paced_bytes, self.large_bytes, self.replicas]
    }
}

#[derive(Default)]
pub(crate) struct UnsavedSums([AtomicU64; 4]);

impl UnsavedSums {
    pub fn get(&self) -> Unsaved {
        let [spillable_bytes, paced_bytes, large_bytes, replicas] =
            self.0.each_ref().map(|sum| sum.load(Relaxed));
        Unsaved { spillable_bytes, paced_bytes, large_bytes, replicas }
    }

    /// Replaces one replica's part.
    pub(super) fn replace(&self, own: &mut Unsaved, new: Unsaved) {
        let changes = std::mem::replace(own, new).fields().into_iter().zip(new.fields());
        for (sum, (old, new)) in self.0.iter().zip(changes).filter(|(_, (old, new))| old != new) {
            sum.fetch_add(new.wrapping_sub(old), Relaxed);
        }
    }
}
