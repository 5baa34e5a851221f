//! Restores one point: loads the last intact snapshot before it, and replays the log up to it.

use std::fs;

use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, LogName, Point, Utc};
use squall_client::kvctl::replayer::{Restored, Step};

use super::groups::Groups;
use super::prefetch::with_prefetch;
use super::state::State;
use crate::cut::{self, End};

/// The times of log objects differ from their order by less than this, unless a clock was set.
const CLOCK_TOLERANCE_MS: u64 = 2000;

pub(super) fn restore_all(
    mut groups: Groups,
    stops: &[(GroupId, Point)],
) -> Result<Vec<Restored>, ArchiveError> {
    // First, because the replays take long.
    let mut snapshots = Vec::new();
    for &(group, point) in stops {
        let period = groups.locate(group, point).map_err(|error| error.in_group(group))?;
        snapshots.push(period.snapshots.last().copied().filter(|it| !it.is_inherited));
    }
    let job = groups.job;
    let mut parts: Vec<(Restored, End)> = with_prefetch(job, &snapshots, |next_snapshot| {
        let restore_one = |&(group, point): &(GroupId, Point)| {
            groups.prefetched = next_snapshot();
            restore(&mut groups, group, point).map_err(|error| error.in_group(group))
        };
        stops.iter().map(restore_one).collect::<Result<_, _>>()
    })?;
    // Without the root, the others continue to run.
    if stops.iter().any(|(group, _)| group.is_root()) {
        make_even(&mut groups, stops, &mut parts).inspect_err(|_| {
            parts.iter().for_each(|(torn, _)| drop(fs::remove_file(&torn.file)));
        })?;
    }
    Ok(parts.into_iter().map(|(restored, _)| restored).collect())
}

/// Restores groups to earlier entries until no transaction is torn, unless each is to have all that
/// the archive has.
fn make_even(
    groups: &mut Groups,
    stops: &[(GroupId, Point)],
    parts: &mut [(Restored, End)],
) -> Result<(), ArchiveError> {
    loop {
        let retreats = cut::retreats(parts.iter().map(|(_, end)| end));
        let Some(tear) = cut::describe_tear(&retreats) else { return Ok(()) };
        if stops.iter().all(|(_, point)| *point == Point::Latest) {
            log::warn!("{tear}");
            return Ok(());
        }
        for (&(group, wanted), part) in stops.iter().zip(&mut *parts) {
            let Some(&index) = retreats.get(&group) else { continue };
            let point = Point::Before { index, request: None };
            if groups.locate(group, point).is_err() {
                let reason =
                    format!("{tear}; the archive has no earlier state, so choose another time");
                return Err(ArchiveError::Outside { point: wanted.to_string(), reason });
            }
            let count = part.0.index + 1 - index;
            log::warn!(
                "partition {group} stops {count} entries earlier, so that no transaction is torn"
            );
            fs::remove_file(&part.0.file)?;
            *part = restore(groups, group, point).map_err(|error| error.in_group(group))?;
        }
    }
}

pub(super) fn restore(
    groups: &mut Groups,
    group: GroupId,
    point: Point,
) -> Result<(Restored, End), ArchiveError> {
    let replayed_before = groups.replayed;
    let mut state = load(groups, group, point)?;
    (groups.job.progress)(Step::Writing);
    let (index, time_ms, keys) = (state.last.index, state.time_ms(), state.machine.stats(0).keys);
    let (replayed, has_split) = (groups.replayed - replayed_before, state.has_split());
    let placement = state.machine.store().placement().clone();
    let mut last = state.last;
    if let Point::Before { index, request: Some(_) } = point {
        last.index = index - 1;
    }
    let end = End { placement, last, trail: std::mem::take(&mut state.trail) };
    let file = state.write(&groups.job.dir.join(format!("restored-{group}")))?;
    Ok((Restored { file, index, time_ms, keys, replayed, has_split }, end))
}

/// Returns the state at `point`.
pub(super) fn load(
    groups: &mut Groups,
    group: GroupId,
    point: Point,
) -> Result<State, ArchiveError> {
    let period = groups.locate(group, point)?;
    let last = match point {
        Point::Latest | Point::At(_) => *period.entries.end(),
        Point::Before { index, request: None } => index - 1,
        Point::Before { index, request: Some(_) } => index,
    };
    let mut log = groups.log_of(&period)?;
    log.retain(|name| name.after < last);
    check_unambiguous(&log, point)?;
    if period.times_ms.is_none() {
        log::warn!(
            "no log continues the snapshot of {}; later writes are not in it",
            Utc(period.snapshots[0].name.time_ms)
        );
    }
    let mut state = groups.load_newest(&period)?;
    groups.replay(&mut state, &log, point, last)?;
    // Otherwise a later entry has shown that the time is reached.
    if let Point::At(time_ms) = point
        && state.last.index == last
    {
        let archive = groups.job.archive.of_group(group);
        archive.confirm_end(period.snapshots[0].name.cluster_id, last, time_ms)?;
    }
    Ok(state)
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
