//! Rehearses restores. Equal states are equal bytes, so a replay from one snapshot must arrive at
//! the next, which a node has computed. A partition's replay begins with what it has inherited.

use std::io::{self, Read, Write};

use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Catalog, LogName, Period, Point, StoredSnapshot};
use squall_client::kvctl::replayer::Rehearsal;

use super::groups::Groups;
use super::state::{Downloaded, State};

pub(super) fn verify(groups: Groups, since_ms: u64) -> Result<Rehearsal, ArchiveError> {
    let mut verifier = Verifier { groups, group: GroupId::ROOT, result: Rehearsal::default() };
    for (group, catalog) in verifier.groups.catalogs() {
        verifier.group = group;
        verifier.check_group(catalog, since_ms).map_err(|error| error.in_group(group))?;
    }
    Ok(Rehearsal { replayed: verifier.groups.replayed, ..verifier.result })
}

struct Verifier<'a> {
    groups: Groups<'a>,
    /// The one that is being checked.
    group: GroupId,
    result: Rehearsal,
}

impl Verifier<'_> {
    fn check_group(&mut self, catalog: &Catalog, since_ms: u64) -> Result<(), ArchiveError> {
        let seal = self.groups.lineage.and_then(|lineage| lineage.seal_of(self.group));
        if !self.group.is_root() && seal.is_some_and(|seal| seal.unix_ms <= since_ms) {
            return Ok(());
        }
        catalog.missing().into_iter().for_each(|lost| self.report(ArchiveError::LogMissing(lost)));
        if !catalog.has_log() && !catalog.snapshots().is_empty() {
            self.report(ArchiveError::NoLog);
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
        for snapshot in &period.snapshots {
            if snapshot.is_inherited {
                let inherited = self.groups.load(snapshot);
                state = self.unless_damaged(inherited)?;
                continue;
            }
            state = self.advance(state, &log, snapshot.name.index)?;
            let Some(file) = self.unless_damaged(Downloaded::fetch(job, snapshot))? else {
                continue;
            };
            // It is freed before the next one loads.
            if let Some(replayed) = state.take()
                && self.unless_damaged(compare(&replayed, &file))?.is_some()
            {
                self.result.compared += 1;
            }
            state = self.unless_damaged(State::load(job, &file))?;
            self.result.snapshots += u64::from(state.is_some());
        }
        let (cluster_id, last) = (period.snapshots[0].name.cluster_id, *period.entries.end());
        let state = self.advance(state, &log, last)?;
        if let Some(times_ms) = period.times_ms.as_ref().filter(|_| state.is_some()) {
            let archive = job.archive.of_group(self.group);
            self.unless_damaged(archive.confirm_end(cluster_id, last, *times_ms.end()))?;
        }
        Ok(state)
    }

    fn advance(
        &mut self,
        state: Option<State>,
        log: &[LogName],
        last: u64,
    ) -> Result<Option<State>, ArchiveError> {
        let Some(mut state) = state else { return Ok(None) };
        let replayed = self.groups.replay(&mut state, log, Point::Latest, last);
        Ok(self.unless_damaged(replayed)?.map(|()| state))
    }

    /// Records damage, so that the rest is still checked. Other errors end the rehearsal.
    fn unless_damaged<T>(
        &mut self,
        result: Result<T, ArchiveError>,
    ) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error) if error.is_damage() => {
                self.report(error);
                Ok(None)
            }
            result => result.map(Some),
        }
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
