//! The sizes by which a member schedules its snapshots, and its user manages the disk's space.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// What a [`StateMachine`](super::StateMachine) reports.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateSize {
    /// About the size of a snapshot, and rather more.
    pub bytes: u64,
    /// All that it has ever written to files of its own. Each snapshot frees the earlier files.
    pub spilled_bytes: u64,
}

/// A member's use of the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// See [`StateSize::bytes`].
    pub state_bytes: u64,
    /// The size of the latest snapshot.
    pub snapshot_bytes: u64,
    /// How many snapshots the member has written since its start.
    pub snapshots: u64,
    /// What log and spills have grown by since the state of that snapshot.
    pub growth_bytes: u64,
    /// The growth at which the next snapshot is due. Deletions lower it only with that snapshot.
    pub due_bytes: u64,
    /// The lowest value of `due_bytes`.
    pub floor_bytes: u64,
    /// What a snapshot in progress has written.
    pub draft_bytes: Option<u64>,
}

/// How far the user's disk limits a member. Each level includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskPressure {
    /// The member follows its own schedule.
    #[default]
    None,
    /// Snapshots use the disk's whole rate.
    Urgent,
    /// The log keeps no more for a lagging peer than it would keep in memory.
    Short,
    /// The member accepts no entries, so that the snapshots in progress fit.
    Exhausted,
}

/// A figure that one task sets, and others read at any time.
#[derive(Default)]
pub(super) struct Gauge(AtomicU64);

impl Gauge {
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

/// The parts of [`StateSize`] and [`DiskUse`].
#[derive(Default)]
pub(super) struct Sizes {
    pub state: Gauge,
    pub spilled: Gauge,
    /// The old entries that the start has applied so far. The schedule counts them with the spills.
    pub replayed: Gauge,
    pub snapshot: Gauge,
    pub growth: Gauge,
    pub due: Gauge,
    pub floor: Gauge,
    pub snapshots: Gauge,
    /// A snapshot is in progress, from the wait for its view to the removal of the old files.
    pub is_drafting: AtomicBool,
    pub draft: Gauge,
    /// The totals of the entries that the applier has received, and of those that it has applied.
    pub queued: Gauge,
    pub applied: Gauge,
}

impl Sizes {
    pub fn state_size(&self) -> StateSize {
        StateSize {
            bytes: self.state.get(),
            spilled_bytes: self.spilled.get() + self.replayed.get(),
        }
    }

    pub fn unapplied_bytes(&self) -> u64 {
        self.queued.get().saturating_sub(self.applied.get())
    }

    pub fn disk_use(&self) -> DiskUse {
        DiskUse {
            state_bytes: self.state.get(),
            snapshot_bytes: self.snapshot.get(),
            growth_bytes: self.growth.get(),
            due_bytes: self.due.get(),
            floor_bytes: self.floor.get(),
            draft_bytes: self.is_drafting.load(Relaxed).then(|| self.draft.get()),
            snapshots: self.snapshots.get(),
        }
    }
}
