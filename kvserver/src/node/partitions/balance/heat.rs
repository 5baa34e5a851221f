//! Measures the commands per second of each partition, and decides which are *hot*.
//!
//! A rate is the partition's changes, plus the reads at all its replicas. So it does not depend on
//! who leads. It is smoothed, and a hot partition stays hot down to half of the rate that made it
//! so. Neither a burst nor a rate near the limit then moves a leader back and forth.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, NodeReport};
use squall_raft::core::types::NodeId;

/// A change of a rate takes full effect after a few of these.
pub(super) const SMOOTHING: Duration = Duration::from_secs(10);
/// Shorter samples would be noisy.
const SAMPLE_MIN: Duration = Duration::from_millis(500);
/// Fewer commands a second take too little of a node to be worth a transfer.
const HOT_RATE_MIN: f64 = 1000.0;
/// So does less than this share of the busiest partition's rate.
const HOT_SHARE_MIN: f64 = 0.25;
/// A higher rate is no load: the revision has skipped, as after a restore.
const RATE_MAX: f64 = 1e8;

#[derive(Default)]
pub(super) struct Heat {
    sampled_at: Option<Instant>,
    partitions: BTreeMap<GroupId, Partition>,
}

#[derive(Default)]
struct Partition {
    counts: Counts,
    /// `None` until there are two samples.
    rate: Option<f64>,
    is_hot: bool,
}

#[derive(Default)]
struct Counts {
    /// The highest that any replica has reported.
    revision: u64,
    reads: BTreeMap<NodeId, u64>,
}

impl Counts {
    /// A node that has restarted, or has not reported before, adds nothing.
    fn commands_since(&self, before: &Self) -> u64 {
        let reads =
            self.reads.iter().filter_map(|(id, now)| now.checked_sub(*before.reads.get(id)?));
        self.revision.saturating_sub(before.revision) + reads.sum::<u64>()
    }
}

impl Heat {
    /// Records the reports of a round, and returns the rates of the hot partitions.
    pub fn record<'a>(
        &mut self,
        reports: impl Iterator<Item = &'a NodeReport>,
        now: Instant,
    ) -> BTreeMap<GroupId, u64> {
        let elapsed = self.sampled_at.map_or(Duration::MAX, |at| now - at);
        if elapsed >= SAMPLE_MIN {
            self.sampled_at = Some(now);
            self.add_sample(counts_of(reports), elapsed);
            self.find_hot();
        }
        let hot = self.partitions.iter().filter(|(_, partition)| partition.is_hot);
        hot.filter_map(|(group, partition)| Some((*group, partition.rate? as u64))).collect()
    }

    fn add_sample(&mut self, sample: BTreeMap<GroupId, Counts>, elapsed: Duration) {
        let mut earlier = std::mem::take(&mut self.partitions);
        let weight = elapsed.div_duration_f64(SMOOTHING).min(1.0);
        for (group, mut counts) in sample {
            let Some(Partition { counts: before, rate, is_hot }) = earlier.remove(&group) else {
                self.partitions.insert(group, Partition { counts, ..Partition::default() });
                continue;
            };
            let latest = counts.commands_since(&before) as f64 / elapsed.as_secs_f64();
            let smoothed = rate.map_or(latest, |rate| rate + weight * (latest - rate));
            let rate = if latest <= RATE_MAX { Some(smoothed) } else { rate };
            counts.revision = counts.revision.max(before.revision);
            self.partitions.insert(group, Partition { counts, rate, is_hot });
        }
    }

    fn find_hot(&mut self) {
        let highest = self.partitions.values().filter_map(|it| it.rate).fold(0.0, f64::max);
        let limit = HOT_RATE_MIN.max(HOT_SHARE_MIN * highest);
        for partition in self.partitions.values_mut() {
            let own_limit = if partition.is_hot { limit / 2.0 } else { limit };
            partition.is_hot = partition.rate.is_some_and(|rate| rate >= own_limit);
        }
    }
}

/// Omits the groups without keys: the root, and those that have split.
fn counts_of<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> BTreeMap<GroupId, Counts> {
    let mut all = BTreeMap::<_, Counts>::new();
    for report in reports {
        let serving = report.replicas.iter().filter(|it| !it.is_sealed && !it.is_joining);
        for replica in serving.filter(|it| !it.partition.group.is_root()) {
            let counts = all.entry(replica.partition.group).or_default();
            counts.revision = counts.revision.max(replica.revision);
            counts.reads.insert(report.node_id, replica.reads);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::cluster_view::ClusterView;
    use super::*;

    /// Two partitions on three nodes, with a round each second.
    struct Rounds {
        view: ClusterView,
        heat: Heat,
        now: Instant,
    }

    impl Rounds {
        fn new() -> Self {
            let mut view = ClusterView::silent();
            view.add_leader(GroupId::new(1).unwrap(), &[1, 2, 3], &[]);
            for report in view.reports.values_mut() {
                report.replicas.push(report.replicas[0].clone());
                report.replicas[1].partition.group = GroupId::new(2).unwrap();
            }
            Self { view, heat: Heat::default(), now: Instant::now() }
        }

        /// The first partition gets `writes`, and each replica of the second `reads`. Returns the
        /// hot rates.
        fn run(&mut self, seconds: u32, writes: u64, reads: u64) -> Vec<u64> {
            let mut hot = BTreeMap::new();
            for _ in 0..seconds {
                for report in self.view.reports.values_mut() {
                    report.replicas[0].revision += writes;
                    report.replicas[1].reads += reads;
                }
                self.now += Duration::from_secs(1);
                hot = self.heat.record(self.view.reports.values(), self.now);
            }
            hot.into_values().collect()
        }
    }

    #[test]
    fn rate_has_each_write_once_and_the_reads_of_all_replicas() {
        assert_eq!(Rounds::new().run(3, 5000, 2000), [5000, 6000]);
        assert_eq!(Rounds::new().run(3, 50_000, 2000), [50_000]);
        assert_eq!(Rounds::new().run(3, 900, 300), [0; 0]);
    }

    #[test]
    fn burst_makes_no_partition_hot_and_a_dip_makes_none_cold() {
        let mut rounds = Rounds::new();
        rounds.run(5, 0, 0);
        assert_eq!(rounds.run(1, 8000, 0).len(), 0);
        assert_eq!(rounds.run(60, 1100, 0).len(), 1);
        assert_eq!(rounds.run(60, 600, 0).len(), 1);
        assert_eq!(rounds.run(60, 400, 0).len(), 0);
        assert_eq!(rounds.run(60, 900, 0).len(), 0);
    }

    #[test]
    fn restart_and_skipped_revisions_are_no_load() {
        let mut rounds = Rounds::new();
        rounds.run(1, 1 << 30, 1 << 30);
        rounds.run(5, 0, 0);
        rounds.view.reports.get_mut(&1).unwrap().replicas[1].reads = 0;
        assert_eq!(rounds.run(1, 1 << 40, 0).len(), 0);
    }
}
