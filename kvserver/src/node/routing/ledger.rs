//! What a node keeps between its transactions across partitions. A restart may lose all of it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use squall_api::partitions::GroupId;
use squall_kvserver_core::command::Owner;
use squall_kvserver_core::cross::{AttemptId, Position, Step};

/// Names the attempts.
#[derive(Default)]
pub(super) struct Attempts {
    count: AtomicU64,
    /// See [`AttemptId::epoch`].
    epoch: AtomicU64,
}

impl Attempts {
    pub fn next(&self, Owner { run, .. }: Owner, home: GroupId) -> AttemptId {
        let nonce = u128::from(run) << u64::BITS | u128::from(self.count.fetch_add(1, Relaxed));
        AttemptId { nonce, home, epoch: self.epoch.load(Relaxed) }
    }

    pub fn learn_epoch(&self, epoch: u64) {
        self.epoch.fetch_max(epoch, Relaxed);
    }
}

/// The transactions whose pieces have all run, by their homes.
#[derive(Default)]
pub(super) struct Finished(Mutex<BTreeMap<GroupId, OfHome>>);

#[derive(Default)]
struct OfHome {
    attempts: Vec<AttemptId>,
    finishes: Vec<Position>,
}

impl Finished {
    /// Returns whether it is the first one since [`Self::take`].
    pub fn add(&self, attempt: AttemptId, finishes: impl Iterator<Item = Position>) -> bool {
        let mut by_home = self.0.lock();
        let is_first = by_home.is_empty();
        let of_home = by_home.entry(attempt.home).or_default();
        of_home.attempts.push(attempt);
        of_home.finishes.extend(finishes);
        is_first
    }

    /// Returns the Forget for each home.
    pub fn take(&self) -> impl Iterator<Item = (GroupId, Step)> + use<> {
        let by_home = std::mem::take(&mut *self.0.lock()).into_iter();
        by_home.map(|(home, OfHome { attempts, finishes })| {
            (home, Step::Forget { attempts, finishes })
        })
    }
}
