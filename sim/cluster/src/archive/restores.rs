//! Restores from an archive with the code of `kvctl backup`, and compares each result with the
//! state that a replica had after that entry.

use super::Clocks;
use crate::checker::{State, checksum};
use anyhow::{Context, Result, bail, ensure};
use squall_archive::{Archive, ArchiveError, Catalog, Period, Point, Retention, Utc};
use squall_client::kvctl::replayer::{Job, Replayer};
use squall_kvserver::StoreReplayer;
use squall_raft::core::types::Index;
use squall_raft::snapshot::SnapshotReader;
use squall_sim::{Random, World};
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

const DIR: &str = "/restore";

pub struct Restorer {
    world: World,
    random: Random,
    /// The replicas' states.
    states: BTreeMap<Index, State>,
    retention: Retention,
    clocks: Clocks,
}

impl Restorer {
    pub fn new(
        world: &World,
        states: BTreeMap<Index, State>,
        retention: Retention,
        clocks: Clocks,
    ) -> Self {
        Self { world: world.clone(), random: world.random("restores"), states, retention, clocks }
    }

    /// Checks the successive contents of one archive, and returns the first violation.
    pub fn check(mut self, archives: Vec<(Duration, Archive)>) -> Result<(), String> {
        let check_all = move || {
            let mut catalog = Catalog::default();
            for (at, archive) in archives {
                catalog = (self.check_archive(&archive, &catalog))
                    .map_err(|error| format!("{error:#}, in the archive as of {at:?}"))?;
            }
            Ok(())
        };
        let builder = thread::Builder::new().stack_size(StoreReplayer.stack_bytes());
        let thread = builder.spawn(check_all).expect("a simulated host has threads");
        thread.join().unwrap_or_else(|_| Err("a restore has panicked".into()))
    }

    fn check_archive(&mut self, archive: &Archive, earlier: &Catalog) -> Result<Catalog> {
        let catalog = match archive.catalog(None) {
            Err(ArchiveError::Empty(_)) if earlier.snapshots().is_empty() => {
                return Ok(Catalog::default());
            }
            catalog => catalog?,
        };
        self.check_retention(earlier, &catalog)?;
        let job = || Job { archive, catalog: &catalog, dir: Path::new(DIR), progress: &|_| () };
        fs::create_dir_all(DIR)?;
        if let Some(problem) = StoreReplayer.verify(job(), 0)?.problems.pop() {
            bail!("`verify` finds a problem: {problem}");
        }
        for point in self.draw_points(&catalog.periods()) {
            self.check_restore(job(), point).with_context(|| format!("a restore of {point}"))?;
        }
        Ok(catalog)
    }

    /// What was restorable stays so, as long as one of the rules keeps it.
    fn check_retention(&self, earlier: &Catalog, later: &Catalog) -> Result<()> {
        let (count, required) = (later.snapshots().len(), self.retention.snapshots);
        ensure!(
            count >= required.min(earlier.snapshots().len()),
            "only {count} snapshots are left"
        );
        if self.clocks == Clocks::Faulty {
            return Ok(());
        }
        let newest_ms = later.newest_ms().max(earlier.newest_ms()).unwrap_or(0);
        let oldest_ms = newest_ms.saturating_sub(self.retention.age.as_millis() as u64);
        for times_ms in earlier.periods().into_iter().filter_map(|period| period.times_ms) {
            let kept = oldest_ms.max(*times_ms.start())..=*times_ms.end();
            for time_ms in [*kept.start(), *kept.end()].into_iter().filter(|_| !kept.is_empty()) {
                later.locate(Point::At(time_ms)).context("a period is lost too early")?;
            }
        }
        Ok(())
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

    fn check_restore(&self, job: Job, point: Point) -> Result<()> {
        let file = match (StoreReplayer.restore(job, point), point, self.clocks) {
            // The cluster's clock has passed that time twice.
            (Err(ArchiveError::Outside { .. }), Point::At(_), Clocks::Faulty) => return Ok(()),
            (restored, ..) => restored?.file,
        };
        let (mut backup, mut content) = (SnapshotReader::open(&file)?, Vec::new());
        backup.read_to_end(&mut content)?;
        fs::remove_file(file)?;
        let index = backup.meta().index;
        let state = self.states.get(&index).context("no replica has applied its last entry")?;
        ensure!(checksum(&content) == state.checksum, "it differs from the replicas at {index}");
        self.world.note(format!("{point} is restored: entry {index}"));
        match point {
            Point::Before { index: next, .. } => ensure!(index + 1 == next, "it ends at {index}"),
            Point::At(time_ms) if self.clocks == Clocks::Right => {
                ensure!(state.log_time_ms <= time_ms, "it has entry {index}, which is later");
                self.check_complete(index, time_ms)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// No entry after `last` was applied, and so none was acknowledged, before `time_ms`.
    pub fn check_complete(&self, last: Index, time_ms: u64) -> Result<()> {
        if let Some(next) = self.states.get(&(last + 1)).filter(|_| self.clocks == Clocks::Right) {
            let applied = Utc(next.applied_ms);
            ensure!(applied.0 >= time_ms, "it lacks entry {}, of {applied}", last + 1);
        }
        Ok(())
    }
}
