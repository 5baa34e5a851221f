//! Restores one point: loads the last intact snapshot before it, and replays the log up to it.

use squall_archive::{ArchiveError, Period, Point};
use squall_client::kvctl::replayer::{Job, Restored, Step};

use super::state::{Downloaded, State};

pub(super) fn restore(job: &Job, point: Point) -> Result<Restored, ArchiveError> {
    let period = job.catalog.locate(point)?;
    let last = match point {
        Point::Latest | Point::At(_) => *period.entries.end(),
        Point::Before { index, request: None } => index - 1,
        Point::Before { index, request: Some(_) } => index,
    };
    let mut state = load_newest(job, &period)?;
    let first = state.last.index;
    let log = job.archive.log_names(period.snapshots[0].name.cluster_id, first)?;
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
