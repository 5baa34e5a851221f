//! Counts the commands that a split of their database would refuse, so that an operator learns of
//! them before the split. It takes no lock, because every request of an application may be one.

use std::slice;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU64};
use std::time::Instant;

use squall_api::partitions::{self, DATABASES, DatabaseSet};
use squall_kvserver_core::command::{Batch, Call, Footprint, Reach, Slots, Spec};

pub struct Crossings {
    epoch: Instant,
    by_database: [OfDatabase; DATABASES as usize],
}

#[derive(Default)]
struct OfDatabase {
    slots: Tally,
    databases: Tally,
}

#[derive(Default)]
struct Tally {
    count: AtomicU64,
    /// Of the latest one: the seconds since the epoch, and the number of its command.
    latest_seconds: AtomicU64,
    latest_command: AtomicU16,
}

impl Crossings {
    pub fn new(epoch: Instant) -> Self {
        Self { epoch, by_database: Default::default() }
    }

    /// Counts the calls of a connection's batch. `may_cross` tells whether they could run as a
    /// transaction across partitions.
    #[inline]
    pub fn count_batch(&self, batch: &Batch, may_cross: &dyn Fn() -> bool) {
        match &batch.calls[..] {
            [_, _, ..] if !batch.may_postpone => {
                self.count_together(&batch.calls, &mut { batch.database }, may_cross);
            }
            calls => self.count_each(calls, batch.database, may_cross),
        }
    }

    /// Counts calls that need not run as one.
    #[inline]
    pub fn count_each(&self, calls: &[Call], mut database: u8, may_cross: &dyn Fn() -> bool) {
        for call in calls.iter().filter(|call| call.may_cross()) {
            // Alone, these work in any store.
            if call.merge().is_none() && call.spec.action.reach != Reach::Shared {
                self.count_together(slice::from_ref(call), &mut database, may_cross);
            }
        }
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn count_together(&self, calls: &[Call], database: &mut u8, may_cross: &dyn Fn() -> bool) {
        let mut footprint = Footprint::default();
        calls.iter().for_each(|call| footprint.add(call, database));
        if !(footprint.can_cross() && may_cross()) {
            self.count(&footprint, calls[0].spec);
        }
    }

    /// Counts a command that needs one partition to have all keys of `database`.
    pub fn count_whole(&self, database: u8, command: &Spec) {
        let mut footprint = Footprint::default();
        footprint.add_prefix(database, b"");
        self.count(&footprint, command);
    }

    /// Counts one command, if it crosses slots or databases.
    pub fn count(&self, footprint: &Footprint, command: &Spec) {
        let affected =
            if footprint.changes_shared { DatabaseSet::ALL } else { footprint.databases };
        let is_within_slot = |first| footprint.slots != Slots::Several && !footprint.leaves(first);
        if affected.first().is_none_or(is_within_slot) {
            return;
        }
        for database in affected.iter() {
            let OfDatabase { slots, databases } = &self.by_database[usize::from(database)];
            let tally = if footprint.leaves(database) { databases } else { slots };
            tally.count.fetch_add(1, Relaxed);
            tally.latest_seconds.store(self.epoch.elapsed().as_secs(), Relaxed);
            tally.latest_command.store(command.number, Relaxed);
        }
    }

    /// Returns the counts of the databases that have any.
    pub fn report(&self) -> Vec<partitions::Crossings> {
        let latest = |tally: &Tally| {
            let spec = Spec::numbered(tally.latest_command.load(Relaxed).into())?;
            let age =
                self.epoch.elapsed().as_secs().saturating_sub(tally.latest_seconds.load(Relaxed));
            (tally.count.load(Relaxed) > 0).then(|| (age, name_for_operators(spec).to_owned()))
        };
        let report = |(database, counts): (u8, &OfDatabase)| partitions::Crossings {
            database,
            slots: counts.slots.count.load(Relaxed),
            databases: counts.databases.count.load(Relaxed),
            latest_of_slots: latest(&counts.slots),
            latest_of_databases: latest(&counts.databases),
        };
        let all = (0..).zip(&self.by_database).map(report);
        all.filter(|counts| counts.slots + counts.databases > 0).collect()
    }
}

/// Names the command that the client has sent, where the node sends another in its place.
fn name_for_operators(spec: &Spec) -> &'static str {
    match spec.name {
        "transaction" => "exec",
        "version" => "watch",
        name => name,
    }
}
