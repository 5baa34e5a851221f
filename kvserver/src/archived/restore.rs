//! Restores one point: loads the last intact snapshot before it, and replays the log up to it.

use squall_archive::{ArchiveError, LogName, Period, Point, Utc};
use squall_client::kvctl::replayer::{Job, Restored, Step};

use super::state::{Downloaded, State};

/// The times of log objects differ from their order by less than this, unless a clock was set.
const CLOCK_TOLERANCE_MS: u64 = 2000;

pub(super) fn restore(job: &Job, point: Point) -> Result<Restored, ArchiveError> {
    let period = job.catalog.locate(point)?;
    let last = match point {
        Point::Latest | Point::At(_) => *period.entries.end(),
        Point::Before { index, request: None } => index - 1,
        Point::Before { index, request: Some(_) } => index,
    };
    let oldest = period.snapshots[0].name;
    let mut log = job.archive.log_names(oldest.cluster_id, oldest.index)?;
    log.retain(|name| name.after < last);
    check_unambiguous(&log, point)?;
    if period.times_ms.is_none() {
        log::warn!(
            "no log continues the snapshot of {}; later writes are not in it",
            Utc(oldest.time_ms)
        );
    }
    let mut state = load_newest(job, &period)?;
    let first = state.last.index;
    state.replay(job, &log, point, last)?;

    (job.progress)(Step::Writing);
    let (index, time_ms, keys) = (state.last.index, state.time_ms(), state.machine.stats(0).keys);
    let file = state.write(&job.dir.join("restored"))?;
    Ok(Restored { file, index, time_ms, keys, replayed: index - first })
}

/// An older snapshot of the period gives the same result, after a longer replay.
fn load_newest(job: &Job, period: &Period) -> Result<State, ArchiveError> {
    let load = |snapshot| State::load(job, &Downloaded::fetch(job, snapshot)?);
    let (oldest, later) = period.snapshots.split_first().expect("a period has a snapshot");
    for snapshot in later.iter().rev() {
        match load(snapshot) {
            Err(error) if error.is_damage() => log::warn!("{error}; an older snapshot is used"),
            loaded => return loaded,
        }
    }
    load(oldest)
}

/// Refuses a time that the cluster's clock has passed twice, because it was set back.
fn check_unambiguous(log: &[LogName], point: Point) -> Result<(), ArchiveError> {
    let Point::At(time_ms) = point else { return Ok(()) };
    let mut later = log.iter().skip_while(|name| name.until_ms <= time_ms + CLOCK_TOLERANCE_MS);
    let Some(earlier_again) = later.find(|name| name.until_ms <= time_ms) else { return Ok(()) };
    let reason = format!(
        "the cluster's clock was set back across that time near entry {}, so find the entry with \
         `kvctl backup log`, and use --before",
        earlier_again.last
    );
    Err(ArchiveError::Outside { point: point.to_string(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_that_the_clock_has_passed_twice_is_refused() {
        let log = [10_000, 20_000, 90_000, 30_000, 29_900, 100_000].map(|until_ms| {
            LogName::parse(&format!("log/{0:032}-{0:020}-{0:020}-{until_ms:020}", 1)).unwrap()
        });
        let is_accepted = |time_ms| check_unambiguous(&log, Point::At(time_ms)).is_ok();
        assert_eq!([25_000, 35_000, 80_000, 95_000].map(is_accepted), [true, false, false, true]);
    }
}
