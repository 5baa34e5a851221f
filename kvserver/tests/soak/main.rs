//! `make soak-store`: five nodes serve for hours, under faults that overlap with each other and
//! with splits and moves. docs/testing.md lists what must hold.
//!
//! The run consists of *rounds*. Each has load and faults, then lets the cluster heal, checks it,
//! and deletes its own keys. So each round ends with the same amount of data, and whatever has
//! grown between two rounds is a leak.

#[path = "../harness/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the cluster tests use the rest")]
mod harness;

mod backups;
mod cold_load;
mod disk;
mod faults;
mod nodes;
mod operator;
mod resources;

use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use squall_test_support::list_append::{Form, Generator};

use crate::backups::Backups;
use crate::cold_load::ColdValues;
use crate::faults::{Faults, Kills};
use crate::harness::Reply;
use crate::harness::list_load::ListLoad;
use crate::harness::mixed_load::MixedLoad;
use crate::nodes::Nodes;
use crate::operator::Operator;
use crate::resources::Usage;

/// The longest time with faults in one round.
const FAULTS_DURATION_MAX: Duration = Duration::from_secs(90);
/// A shorter run has shorter rounds, so that each third of it has several.
const ROUNDS_MIN: u32 = 15;
const LAST_LOAD_DURATION: Duration = Duration::from_secs(30);

#[test]
#[ignore = "two hours: `make soak-store`"]
fn soak_of_the_store() {
    let minutes = env::var("SQUALL_SOAK_MINUTES").map_or(120, |text| {
        text.parse().unwrap_or_else(|_| panic!("SQUALL_SOAK_MINUTES={text} is no whole number"))
    });
    let duration = Duration::from_secs(60 * minutes);
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("soak-store");
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    fs::create_dir_all(&dir).unwrap();
    println!("{minutes} minutes; after a failure, the logs and disks are in {}", dir.display());
    let mut soak = Soak::start(&dir);
    let faults_duration = FAULTS_DURATION_MAX.min(duration / ROUNDS_MIN);

    // More partitions need more memory and descriptors, so all splits are in the first third.
    let mut splits = operator::SPLITS.iter();
    while soak.elapsed() < duration / 3 || splits.len() > 0 {
        let due = soak.elapsed().div_duration_f64(duration / 3) * operator::SPLITS.len() as f64;
        let done = operator::SPLITS.len() - splits.len();
        let count = (due as usize + 1).saturating_sub(done);
        soak.round(faults_duration, Kills::Any, splits.by_ref().take(count).copied().collect());
    }
    // A restart hides a leak, so from now on some processes stay.
    let [earlier, later] = [duration * 2 / 3, duration].map(|end| {
        let mut usages = Vec::new();
        while soak.elapsed() < end || usages.len() < resources::SAMPLES_MIN {
            usages.push(soak.round(faults_duration, Kills::SpareSome, Vec::new()));
        }
        usages
    });
    soak.finish();
    resources::check_flat(&earlier, &later);
    fs::remove_dir_all(&dir).unwrap();
}

struct Soak {
    backups: Backups,
    nodes: Nodes,
    faults: Faults,
    values: ColdValues,
    /// The last round's.
    generator: Generator,
    moves: usize,
    started: Instant,
}

impl Soak {
    fn start(dir: &Path) -> Soak {
        let nodes = Nodes::start(dir);
        Soak {
            backups: Backups::start(dir, &nodes.cluster),
            values: ColdValues::create(&nodes.cluster),
            faults: Faults::new(dir),
            generator: Generator::new(Form::ALL, fastrand::u64(..)),
            moves: 0,
            started: Instant::now(),
            nodes,
        }
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn round(&mut self, duration: Duration, kills: Kills, splits: Vec<operator::Split>) -> Usage {
        let cluster = &self.nodes.cluster;
        let mut lists = ListLoad::start_with(cluster, self.generator.successor());
        let mixed = MixedLoad::start(cluster);
        let cold = self.values.start_load(cluster);
        let operator = Operator::start(cluster, splits);
        self.faults.run(duration, kills, &mut self.nodes, &mut self.backups);
        self.moves += operator.finish();
        self.nodes.wait_until_healed();

        let cluster = &self.nodes.cluster;
        lists.wait_for_successes(Form::ALL, 3);
        finish_mixed_load(mixed);
        self.values.finish_load(cold, cluster);
        lists.check(cluster);
        self.generator = lists.generator.successor();
        self.nodes.check();
        self.backups.verify();

        for database in (0..cold_load::DATABASE).map(|index| index.to_string()) {
            let mut redis = cluster.redis(1);
            assert_eq!(redis.call(&["SELECT", &database]), Reply::ok());
            assert_eq!(redis.call(&["FLUSHDB"]), Reply::ok());
        }
        let usage = Usage::measure(&self.nodes, &self.backups);
        let elapsed = humantime::format_duration(Duration::from_secs(self.elapsed().as_secs()));
        println!("{elapsed}: {} faults, {} moves; {usage}", self.faults.count(), self.moves);
        usage
    }

    /// Checks that the run has had all that it claims, and that a restore equals the final state.
    fn finish(mut self) {
        self.faults.check_that_each_kind_occurred();
        assert!(self.moves > 0, "no replica has moved");
        self.nodes.check_use_of_tiers_and_full_disks();
        // The rounds have deleted their keys, so the restore needs new ones of every type.
        let mixed = MixedLoad::start(&self.nodes.cluster);
        let mut lists = ListLoad::start_with(&self.nodes.cluster, self.generator.successor());
        thread::sleep(LAST_LOAD_DURATION);
        finish_mixed_load(mixed);
        lists.check(&self.nodes.cluster);
        self.backups.check_restore(&mut self.nodes);
        self.nodes.check();
    }
}

/// Checks that each request has succeeded, except the one that divided databases refuse.
fn finish_mixed_load(load: MixedLoad) {
    let refused = load.stop();
    assert!(refused.iter().all(|it| it.starts_with("SWAPDB")), "never succeeded: {refused:?}");
}
