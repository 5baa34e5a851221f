//! Restores from an archive with the code of `kvctl backup`, and compares each result with the
//! state that a replica had after that entry.

use super::{Clocks, cuts};
use crate::checker::{State, checksum};
use crate::workloads::Lists;
use anyhow::{Context, Result, bail, ensure};
use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, Catalog, Lineage, Period, Point, Retention, Utc};
use squall_client::kvctl::replayer::{Job, Replayer};
use squall_kvserver::StoreReplayer;
use squall_raft::core::types::Index;
use squall_raft::snapshot::SnapshotReader;
use squall_sim::{Random, World};
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

const DIR: &str = "/restore";
/// For each copy of an archive with transactions.
const UNEVEN_CUTS: usize = 4;

pub struct Restorer {
    world: World,
    random: Random,
    /// The replicas' states.
    states: BTreeMap<(GroupId, Index), State>,
    retention: Retention,
    clocks: Clocks,
    /// When a second archiver has first run.
    second_archiver_at: Option<Duration>,
    lists: Option<Arc<Lists>>,
}

impl Restorer {
    pub fn new(
        world: &World,
        states: BTreeMap<(GroupId, Index), State>,
        retention: Retention,
        clocks: Clocks,
        second_archiver_at: Option<Duration>,
        lists: Option<Arc<Lists>>,
    ) -> Self {
        let (world, random) = (world.clone(), world.random("restores"));
        Self { world, random, states, retention, clocks, second_archiver_at, lists }
    }

    /// Checks the successive contents of one archive, and returns the first violation.
    pub fn check(mut self, archives: Vec<(Duration, Archive)>) -> Result<(), String> {
        let check_all = move || {
            let mut lineage = None;
            for (at, archive) in archives {
                lineage = (self.check_archive(at, &archive, lineage.as_ref()))
                    .map_err(|error| format!("{error:#}, in the archive as of {at:?}"))?;
            }
            Ok(())
        };
        let builder = thread::Builder::new().stack_size(StoreReplayer.stack_bytes());
        let thread = builder.spawn(check_all).expect("a simulated host has threads");
        thread.join().unwrap_or_else(|_| Err("a restore has panicked".into()))
    }

    /// Returns `None` while the archive is empty.
    fn check_archive(
        &mut self,
        at: Duration,
        archive: &Archive,
        earlier: Option<&Lineage>,
    ) -> Result<Option<Lineage>> {
        let lineage = match archive.lineage(None) {
            Err(ArchiveError::Empty(_)) if earlier.is_none() => return Ok(None),
            lineage => lineage?,
        };
        earlier.map_or(Ok(()), |earlier| self.check_retention(earlier, &lineage, at))?;
        let catalog = lineage.root();
        let job = || Job { archive, catalog, dir: Path::new(DIR), progress: &|_| () };
        fs::create_dir_all(DIR)?;
        if let Some(problem) = StoreReplayer.verify_groups(job(), &lineage, 0)?.problems.pop() {
            bail!("`verify` finds a problem: {problem}");
        }
        let points = match lineage.is_split() {
            true => self.draw_times(&lineage),
            false => self.draw_points(&catalog.periods()),
        };
        for point in points {
            let restored = self.check_restore(job(), &lineage, point);
            restored.with_context(|| format!("a restore of {point}"))?;
        }
        for _ in 0..UNEVEN_CUTS {
            self.check_uneven_stops(job(), &lineage)?;
        }
        Ok(Some(lineage))
    }

    /// What was restorable stays so, as long as one of the rules keeps it. `later` is from `at`.
    fn check_retention(&self, earlier: &Lineage, later: &Lineage, at: Duration) -> Result<()> {
        let (count, required) = (later.root().snapshots().len(), self.retention.snapshots);
        ensure!(
            count >= required.min(earlier.root().snapshots().len()),
            "only {count} snapshots are left"
        );
        if self.clocks == Clocks::Faulty {
            return Ok(());
        }
        let had_two_archivers = self.second_archiver_at.is_some_and(|second| second <= at);
        let stays_restorable = earlier.newest_ms().is_none() || later.newest_ms().is_some();
        ensure!(stays_restorable || had_two_archivers, "no time is left that all groups have");
        // The age counts from the newest time that all groups have. A second archiver can lower it.
        let catalogs = earlier.catalogs().chain(later.catalogs());
        let newest_ms = match had_two_archivers {
            true => catalogs.filter_map(|(_, catalog)| catalog.newest_ms()).max(),
            false => earlier.newest_ms().max(later.newest_ms()),
        };
        let oldest_ms =
            newest_ms.unwrap_or(0).saturating_sub(self.retention.age.as_millis() as u64);
        // The objects of a second archiver may have an earlier time than the first has confirmed.
        // No entry may be lost by that.
        let last_entry = |catalog: &Catalog| catalog.periods().pop().map(|it| *it.entries.end());
        let keeps_entries = |(group, catalog): (GroupId, &Catalog)| {
            later.catalog(group).and_then(last_entry) >= last_entry(catalog)
        };
        let may_end_sooner = had_two_archivers && earlier.catalogs().all(keeps_entries);
        let end_ms = later.newest_ms().filter(|_| may_end_sooner).unwrap_or(u64::MAX);
        for times_ms in earlier.times_ms() {
            let kept = oldest_ms.max(*times_ms.start())..=end_ms.min(*times_ms.end());
            for time_ms in [*kept.start(), *kept.end()].into_iter().filter(|_| !kept.is_empty()) {
                let is_kept = later.times_ms().iter().any(|times| times.contains(&time_ms));
                ensure!(is_kept, "the state of {} is lost too early", Utc(time_ms));
            }
        }
        Ok(())
    }

    /// Draws a time that all groups can restore, and adds the newest one.
    fn draw_times(&mut self, lineage: &Lineage) -> Vec<Point> {
        let periods = lineage.times_ms();
        if periods.is_empty() {
            return Vec::new();
        }
        let (first, last) = self.random.choice(&periods).clone().into_inner();
        let drawn = first + self.random.below(last - first + 1);
        [drawn].into_iter().chain(lineage.newest_ms()).map(Point::At).collect()
    }

    /// Draws an entry and a time. The end of the archive is the hardest to get right.
    fn draw_points(&mut self, periods: &[Period]) -> Vec<Point> {
        let Period { entries, times_ms, .. } = self.random.choice(periods);
        let mut draw = |range: &RangeInclusive<u64>| match self.random.below(4) {
            0 => *range.start(),
            1 => *range.end(),
            _ => range.start() + self.random.below(range.end() - range.start() + 1),
        };
        let before = Point::Before { index: draw(entries) + 1, request: None };
        let newest_ms = periods.last().and_then(|last| Some(*last.times_ms.as_ref()?.end()));
        let times_ms = times_ms.as_ref().map(draw).into_iter().chain(newest_ms);
        times_ms.map(Point::At).chain([before]).collect()
    }

    fn check_restore(&self, job: Job, lineage: &Lineage, point: Point) -> Result<()> {
        let groups = match point {
            Point::At(time_ms) => lineage.groups_at(time_ms),
            _ => vec![GroupId::ROOT],
        };
        let stops = Vec::from_iter(groups.iter().map(|group| (*group, point)));
        let parts = match StoreReplayer.restore_groups(job, lineage, &stops) {
            // The cluster's clock has passed that time twice.
            Err(error) if is_outside(&error) && self.is_ambiguous(point) => return Ok(()),
            restored => restored?,
        };
        if let Some(lists) = self.lists.as_ref().filter(|_| !self.is_ambiguous(point)) {
            cuts::check(&parts, lists)?;
        }
        for (group, part) in groups.iter().copied().zip(parts) {
            let must_be_sealed = group.is_root() && groups.len() > 1;
            ensure!(
                part.has_split == must_be_sealed || self.is_ambiguous(point),
                "it has each key of group {group} twice, or none"
            );
            self.check_part(group, &part.file, point).with_context(|| format!("group {group}"))?;
        }
        Ok(())
    }

    /// Stops one partition at any entry, and has the others follow as far as they must.
    fn check_uneven_stops(&mut self, job: Job, lineage: &Lineage) -> Result<()> {
        let groups = lineage.groups_at(u64::MAX);
        let Some(lists) = self.lists.as_ref().filter(|_| groups.len() > 1) else { return Ok(()) };
        let early = *self.random.choice(&groups[1..]);
        let has_end = |it: &GroupId| lineage.catalog(*it)?.locate(Point::Latest).ok();
        let Some(Period { entries, .. }) =
            has_end(&early).filter(|_| groups.iter().all(|it| has_end(it).is_some()))
        else {
            return Ok(());
        };
        let index = entries.start() + 1 + self.random.below(entries.end() - entries.start() + 1);
        let before = Point::Before { index, request: None };
        let stops =
            groups.iter().map(|it| (*it, if *it == early { before } else { Point::Latest }));
        let parts = match StoreReplayer.restore_groups(job, lineage, &Vec::from_iter(stops)) {
            // The archive of another partition begins later.
            Err(error) if is_outside(&error) => return Ok(()),
            restored => restored?,
        };
        // The record of a split may reach the archive after its seal.
        if parts.iter().skip(1).all(|part| !part.has_split) {
            cuts::check(&parts, lists)
                .with_context(|| format!("a restore before {early}:{index}"))?;
        }
        Ok(parts.iter().try_for_each(|part| fs::remove_file(&part.file))?)
    }

    fn is_ambiguous(&self, point: Point) -> bool {
        matches!(point, Point::At(_)) && self.clocks == Clocks::Faulty
    }

    fn check_part(&self, group: GroupId, file: &Path, point: Point) -> Result<()> {
        let (mut backup, mut content) = (SnapshotReader::open(file)?, Vec::new());
        backup.read_to_end(&mut content)?;
        fs::remove_file(file)?;
        let index = backup.meta().index;
        let state =
            self.states.get(&(group, index)).context("no replica has applied its last entry")?;
        ensure!(checksum(&content) == state.checksum, "it differs from the replicas at {index}");
        self.world.note(format!("{point} is restored: entry {index} of group {group}"));
        match point {
            Point::Before { index: next, .. } => ensure!(index + 1 == next, "it ends at {index}"),
            Point::At(time_ms) if self.clocks == Clocks::Right => {
                ensure!(state.log_time_ms <= time_ms, "it has entry {index}, which is later");
                self.check_complete(group, index, time_ms)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// No entry after `last` was applied, and so none was acknowledged, before `time_ms`.
    pub fn check_complete(&self, group: GroupId, last: Index, time_ms: u64) -> Result<()> {
        if let Some(next) =
            self.states.get(&(group, last + 1)).filter(|_| self.clocks == Clocks::Right)
        {
            let applied = Utc(next.applied_ms);
            ensure!(applied.0 >= time_ms, "it lacks entry {}, of {applied}", last + 1);
        }
        Ok(())
    }
}

fn is_outside(error: &ArchiveError) -> bool {
    match error {
        ArchiveError::InGroup { error, .. } => is_outside(error),
        other => matches!(other, ArchiveError::Outside { .. }),
    }
}
