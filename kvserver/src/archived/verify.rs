//! Rehearses restores. Equal states are equal bytes, so a replay from one snapshot must arrive at
//! the next, which a node has computed.

use std::io::{self, Read, Write};

use squall_archive::{ArchiveError, LogName, Period, Point, StoredSnapshot};
use squall_client::kvctl::replayer::{Job, Rehearsal};

use super::state::{Downloaded, State};

pub(super) fn verify(job: &Job, since_ms: u64) -> Result<Rehearsal, ArchiveError> {
    let mut verifier = Verifier { job, result: Rehearsal::default() };
    verifier
        .result
        .problems
        .extend(job.catalog.missing().into_iter().map(ArchiveError::LogMissing));
    if !job.catalog.has_log() {
        verifier.result.problems.push(ArchiveError::NoLog);
    }
    let mut periods = job.catalog.periods();
    let is_earlier = |snapshot: &StoredSnapshot| snapshot.name.time_ms <= since_ms;
    let first = periods.iter().rposition(|period| is_earlier(&period.snapshots[0])).unwrap_or(0);
    for period in &mut periods[first..] {
        period.snapshots.drain(..period.snapshots.iter().rposition(is_earlier).unwrap_or(0));
        verifier.check_period(period)?;
    }
    Ok(verifier.result)
}

struct Verifier<'a> {
    job: &'a Job<'a>,
    result: Rehearsal,
}

impl Verifier<'_> {
    fn check_period(&mut self, period: &Period) -> Result<(), ArchiveError> {
        let first = period.snapshots[0].name;
        let log = self.job.archive.log_names(first.cluster_id, first.index)?;
        // `None` after damage, until the next snapshot has loaded.
        let mut state = None;
        for snapshot in &period.snapshots {
            state = self.advance(state, &log, snapshot.name.index)?;
            let Some(file) = self.unless_damaged(Downloaded::fetch(self.job, snapshot))? else {
                continue;
            };
            // It is freed before the next one loads.
            if let Some(replayed) = state.take()
                && self.unless_damaged(compare(&replayed, &file))?.is_some()
            {
                self.result.compared += 1;
            }
            state = self.unless_damaged(State::load(self.job, &file))?;
            self.result.snapshots += u64::from(state.is_some());
        }
        self.advance(state, &log, *period.entries.end()).map(drop)
    }

    fn advance(
        &mut self,
        state: Option<State>,
        log: &[LogName],
        last: u64,
    ) -> Result<Option<State>, ArchiveError> {
        let Some(mut state) = state else { return Ok(None) };
        let first = state.last.index;
        let replayed = state.replay(self.job, log, Point::Latest, last);
        self.result.replayed += state.last.index - first;
        Ok(self.unless_damaged(replayed)?.map(|()| state))
    }

    /// Records damage, so that the rest is still checked. Other errors end the rehearsal.
    fn unless_damaged<T>(
        &mut self,
        result: Result<T, ArchiveError>,
    ) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error) if error.is_damage() => {
                self.result.problems.push(error);
                Ok(None)
            }
            result => result.map(Some),
        }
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
