//! Rehearses restores. Equal states are equal bytes, so a replay from one snapshot must arrive at
//! the next, which a node has computed. A partition's replay begins with what it has inherited.
//!
//! A rehearsal may take hours, and begins with the oldest snapshots, which the retention of a
//! running backup process deletes next. So each failure is checked against a new listing.

use std::io::{self, Read, Write};
use std::ops::RangeInclusive;

use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Catalog, Lineage, LogName, Period, Point, StoredSnapshot};
use squall_client::kvctl::replayer::Rehearsal;
use squall_raft::core::types::Index;

use super::groups::Groups;
use super::state::{Downloaded, State};

pub(super) fn verify(mut groups: Groups, since_ms: u64) -> Result<Rehearsal, ArchiveError> {
    let mut result = Rehearsal::default();
    for (group, catalog) in groups.catalogs() {
        let mut verifier = Verifier { groups: &mut groups, group, catalog, result: &mut result };
        match verifier.check_group(since_ms).map_err(|error| error.in_group(group)) {
            // A failure would hide the damage that is known.
            Err(error) if !result.problems.is_empty() => result.problems.push(error),
            checked => checked?,
        }
    }
    Ok(Rehearsal { replayed: groups.replayed, ..result })
}

/// Checks one group.
struct Verifier<'a, 'job> {
    groups: &'a mut Groups<'job>,
    group: GroupId,
    /// As it was listed before the rehearsal.
    catalog: &'a Catalog,
    result: &'a mut Rehearsal,
}

impl Verifier<'_, '_> {
    fn check_group(&mut self, since_ms: u64) -> Result<(), ArchiveError> {
        let catalog = self.catalog;
        let seal = self.groups.lineage.and_then(|lineage| lineage.seal_of(self.group));
        if !self.group.is_root() && seal.is_some_and(|seal| seal.unix_ms <= since_ms) {
            return Ok(());
        }
        for lost in catalog.missing() {
            self.report_unless_expired(lost.start() - 1, ArchiveError::LogMissing(lost))?;
        }
        if !catalog.has_log() && !catalog.snapshots().is_empty() {
            self.report_unless_expired(catalog.last_index(), ArchiveError::NoLog)?;
        }
        let mut periods = catalog.periods();
        let is_earlier = |snapshot: &StoredSnapshot| snapshot.name.time_ms <= since_ms;
        let first = periods.iter().rposition(|period| is_earlier(&period.snapshots[0]));
        let mut has_split = false;
        for period in &mut periods[first.unwrap_or(0)..] {
            period.snapshots.drain(..period.snapshots.iter().rposition(is_earlier).unwrap_or(0));
            has_split |= self.check_period(period)?.is_some_and(|end| end.has_split());
        }
        if has_split && seal.is_none() && self.groups.lineage.is_some() {
            self.report(ArchiveError::SplitMissing(self.group));
        }
        Ok(())
    }

    /// Returns the state at its end, unless there is damage.
    fn check_period(&mut self, period: &Period) -> Result<Option<State>, ArchiveError> {
        let (job, log) = (self.groups.job, self.groups.log_of(period)?);
        // `None` after damage, until the next snapshot has loaded.
        let mut state = None;
        // The snapshot from which `state` comes.
        let mut base = *period.entries.start();
        for snapshot in &period.snapshots {
            if snapshot.is_inherited {
                let inherited = self.groups.load(snapshot);
                state = self.unless_damaged(base, inherited)?;
                continue;
            }
            state = self.advance(state, &log, base..=snapshot.name.index)?;
            base = snapshot.name.index;
            let Some(file) = self.unless_damaged(base, Downloaded::fetch(job, snapshot))? else {
                continue;
            };
            // It is freed before the next one loads.
            if let Some(replayed) = state.take()
                && self.unless_damaged(base, compare(&replayed, &file))?.is_some()
            {
                self.result.compared += 1;
            }
            state = self.unless_damaged(base, State::load(job, &file))?;
            self.result.snapshots += u64::from(state.is_some());
        }
        let (cluster_id, last) = (period.snapshots[0].name.cluster_id, *period.entries.end());
        let state = self.advance(state, &log, base..=last)?;
        if let Some(times_ms) = period.times_ms.as_ref().filter(|_| state.is_some()) {
            let archive = job.archive.of_group(self.group);
            self.unless_damaged(base, archive.confirm_end(cluster_id, last, *times_ms.end()))?;
        }
        Ok(state)
    }

    /// Takes the state of the snapshot at the start of `entries` to their end.
    fn advance(
        &mut self,
        state: Option<State>,
        log: &[LogName],
        entries: RangeInclusive<Index>,
    ) -> Result<Option<State>, ArchiveError> {
        let Some(mut state) = state else { return Ok(None) };
        let replayed = self.groups.replay(&mut state, log, Point::Latest, *entries.end());
        Ok(self.unless_damaged(*entries.start(), replayed)?.map(|()| state))
    }

    /// Records damage in the snapshot at `base` or in the log after it, so that the rest is still
    /// checked. Other errors end the rehearsal.
    fn unless_damaged<T>(
        &mut self,
        base: Index,
        result: Result<T, ArchiveError>,
    ) -> Result<Option<T>, ArchiveError> {
        match result {
            // This shows a fault of the cluster, which no deletion ends.
            Err(error @ ArchiveError::Differs(_)) => self.report(error),
            Err(error) if error.is_damage() => self.report_unless_expired(base, error)?,
            result => return result.map(Some),
        }
        Ok(None)
    }

    fn report_unless_expired(
        &mut self,
        index: Index,
        problem: ArchiveError,
    ) -> Result<(), ArchiveError> {
        if !self.has_expired(index)? {
            self.report(problem);
        }
        Ok(())
    }

    /// Returns whether the last snapshot up to `index` is gone since the first listing, with all
    /// older ones. Fails if the rehearsal then has nothing left that restores the group's keys.
    fn has_expired(&self, index: Index) -> Result<bool, ArchiveError> {
        let listed = self.catalog.snapshots();
        let Some(base) = listed.iter().rfind(|it| it.name.index <= index) else { return Ok(false) };
        let lineage = self.groups.job.archive.lineage(self.catalog.cluster_id())?;
        let kept = lineage.catalog(self.group).map_or(&[][..], Catalog::snapshots);
        // An inherited snapshot ends with its log, which the retention deletes last.
        let precedes_base = |it: &StoredSnapshot| !it.is_inherited && it.name.index <= index;
        let is_retired = |all: &Lineage| !self.group.is_root() && all.seal_of(self.group).is_some();
        if kept.contains(base)
            || kept.iter().any(precedes_base)
            || (kept.is_empty() && !is_retired(&lineage))
        {
            return Ok(false);
        }
        let has_later = listed.iter().any(|it| it.name.index > index && kept.contains(it));
        if has_later || self.groups.lineage.is_some_and(is_retired) {
            return Ok(true);
        }
        Err(ArchiveError::Outside {
            point: "what it had when the check began".into(),
            reason: "the retention has deleted it since, so repeat the check".into(),
        })
    }

    fn report(&mut self, problem: ArchiveError) {
        self.result.problems.push(problem.in_group(self.group));
    }
}

fn compare(replayed: &State, snapshot: &Downloaded) -> Result<(), ArchiveError> {
    let mut comparison = Comparison { expected: snapshot.open()?, buffer: Vec::new() };
    let written = replayed.machine.view().write_snapshot(&mut comparison);
    if written.is_ok() && comparison.expected.read(&mut [0]).is_ok_and(|count| count == 0) {
        return Ok(());
    }
    Err(ArchiveError::Differs(snapshot.name.to_string()))
}

/// Fails at the first write that differs from `expected`.
struct Comparison<R> {
    expected: R,
    buffer: Vec<u8>,
}

impl<R: Read> Write for Comparison<R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.resize(bytes.len(), 0);
        self.expected.read_exact(&mut self.buffer)?;
        if self.buffer == bytes { Ok(bytes.len()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
