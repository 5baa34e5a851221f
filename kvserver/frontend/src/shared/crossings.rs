//! Counts the commands that a split of their database would refuse, so that an operator learns of
//! them before the split. It takes no lock, because every request of an application may be one.

use std::slice;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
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
    latest: Sighting,
    /// The latest one that is [`Refused::Always`].
    latest_lasting: Sighting,
}

#[derive(Default)]
struct Sighting {
    has_occurred: AtomicBool,
    /// Since the epoch.
    seconds: AtomicU64,
    command_number: AtomicU16,
}

/// For how long a divided database would refuse a command.
#[derive(Clone, Copy, PartialEq)]
enum Refused {
    Always,
    /// Until the cluster has the feature level of transactions across partitions.
    UntilUpgrade,
}

impl Sighting {
    fn record(&self, seconds: u64, command: &Spec) {
        self.seconds.store(seconds, Relaxed);
        self.command_number.store(command.number, Relaxed);
        self.has_occurred.store(true, Relaxed);
    }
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
        if !footprint.can_cross() {
            self.count(&footprint, calls[0].spec);
        } else if !may_cross() {
            self.count_as(Refused::UntilUpgrade, &footprint, calls[0].spec);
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
        self.count_as(Refused::Always, footprint, command);
    }

    fn count_as(&self, refused: Refused, footprint: &Footprint, command: &Spec) {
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
            let seconds = self.epoch.elapsed().as_secs();
            tally.latest.record(seconds, command);
            if refused == Refused::Always {
                tally.latest_lasting.record(seconds, command);
            }
        }
    }

    /// Returns the counts of the databases that have any.
    pub fn report(&self) -> Vec<partitions::Crossings> {
        self.report_for(false)
    }

    /// As [`Self::report`]. Once requests `may_cross`, it names no command that works by now.
    pub fn report_for(&self, may_cross: bool) -> Vec<partitions::Crossings> {
        let latest = |tally: &Tally| {
            let seen = if may_cross { &tally.latest_lasting } else { &tally.latest };
            let spec = Spec::numbered(seen.command_number.load(Relaxed).into())?;
            let age = self.epoch.elapsed().as_secs().saturating_sub(seen.seconds.load(Relaxed));
            seen.has_occurred.load(Relaxed).then(|| (age, name_for_operators(spec).to_owned()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_leaves_only_the_commands_that_still_fail() {
        let crossings = Crossings::new(Instant::now());
        let latest = |may_cross| crossings.report_for(may_cross).remove(0).latest_of_slots;
        let mget = [Call::of("mget", &["a".into(), "b".into()])];
        crossings.count_each(&mget, 0, &|| false);
        assert_eq!(latest(true), None);

        crossings.count_whole(0, Spec::named(b"changes").unwrap());
        crossings.count_each(&mget, 0, &|| false);
        assert_eq!([false, true].map(|it| latest(it).unwrap().1), ["mget", "changes"]);
    }
}
