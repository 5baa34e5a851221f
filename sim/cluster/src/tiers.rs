//! Nodes with `hot_bytes_max`: their limits, damage to their cold values, and the restarts that
//! repair it. It also counts what they do, so that a sweep shows its coverage.

use crate::clients::connect;
use crate::cluster::{Cluster, Member};
use crate::plan::{Fault, Step, Target, TierFault};
use redis::{Connection, InfoDict, cmd};
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::node::NodeError;
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_sim::{DiskFaults, Host, Random};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// With 0 all values stay in memory, and with 1 none does. The others hold some long values.
const LIMITS: [u64; 8] = [0, 0, 1, 1_500, 4_000, 4_000, 16_000, 16_000];
const SHORT_LOG_BYTES: u64 = 3 << 10;
const COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// After a snapshot, views may hold the earlier spills for this long.
const RELEASE_MAX: Duration = Duration::from_secs(30);
/// The counters of `INFO`, with their names in the summary.
const COUNTERS: [(&str, &str); 5] = [
    ("tier_misses", "tier: cold read"),
    ("tier_hits", "tier: hot read"),
    ("tier_failed_reads", "tier: failed read"),
    ("tier_recovered_values", "tier: value from a peer"),
    ("tier_delayed_writes", "tier: delayed write"),
];

/// The steps of a plan that set limits.
pub struct Limits(Vec<TierFault>);

impl Limits {
    pub fn of(steps: &[Step]) -> Self {
        use TierFault::*;
        let start = |step: &Step| match step.fault {
            Fault::Tier(fault @ (StartDrawn | StartAll(_) | StartNode(..))) => Some(fault),
            _ => None,
        };
        Self(steps.iter().filter_map(start).collect())
    }

    pub fn exist(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns `hot_bytes_max` for one start of a node.
    pub fn draw(&self, node: NodeId, random: &mut Random) -> u64 {
        let limit = |fault: &TierFault| match *fault {
            TierFault::StartDrawn => Some(*random.choice(&LIMITS)),
            TierFault::StartAll(bytes) => Some(bytes),
            TierFault::StartNode(id, bytes) if id == node => Some(bytes),
            _ => None,
        };
        self.0.iter().rev().find_map(limit).unwrap_or(0)
    }
}

/// Returns `snapshot_log_bytes` of a node with this limit. That much may be unsaved under any
/// limit, so only a node with less than its leader drops entries.
pub fn log_bytes(cluster: &Cluster, hot_bytes_max: u64) -> u64 {
    match hot_bytes_max {
        1_500..=4_000 => SHORT_LOG_BYTES,
        _ => cluster.tuning.snapshot_log_bytes,
    }
}

/// The faults of a disk for which a node may lose its cold values.
#[derive(Debug, Default, Clone, Copy)]
pub struct DiskTrouble {
    has_bad_reads: bool,
    is_full: bool,
}

impl DiskTrouble {
    /// Adds those among `faults`.
    pub fn with(self, faults: &DiskFaults) -> Self {
        let has_bad_reads = faults.read_error > 0.0 || faults.misdirected_read > 0.0;
        Self {
            has_bad_reads: self.has_bad_reads || has_bad_reads,
            is_full: self.is_full || faults.capacity_bytes < u64::MAX,
        }
    }
}

/// Returns whether a node has stopped because it lacks cold values.
pub fn has_lost_values(error: &NodeError) -> bool {
    let NodeError::Stopped { source, .. } = error else { return false };
    error.is_diverged() && !matches!(**source, RaftError::Diverged { .. })
}

/// Counts such a stop, which is a bug on a good disk.
pub fn note_lost_values(cluster: &Cluster, member: &Member, error: &NodeError) {
    match cause_of_loss(member.rotten.load(Relaxed), member.disk_trouble()) {
        Some(cause) => cluster.world.count_fault(cause),
        None => cluster.fail(format!("node {} lost values on a good disk: {error}", member.id)),
    }
}

fn cause_of_loss(is_rotten: bool, trouble: DiskTrouble) -> Option<&'static str> {
    let causes = [
        (is_rotten, "tier: restart for damage"),
        (trouble.is_full, "tier: restart for a full disk"),
        (trouble.has_bad_reads, "tier: restart for bad reads"),
    ];
    causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
}

pub fn inject(cluster: &Cluster, fault: TierFault) {
    use TierFault::*;
    match fault {
        StartDrawn | StartAll(_) | StartNode(..) => cluster.world.count_fault("tier: limits"),
        RotValues(node) => damage(cluster, node, flip_bits),
        BreakValues(node) => damage(cluster, node, |host, path, offsets, random| {
            host.break_sector_at(path, *random.choice(offsets))
        }),
    }
}

/// Damages a file at some of these offsets. Returns false if it has not.
type Harm = fn(&Host, &str, &[usize], &mut Random) -> bool;

/// Each changed digit is another digit, so only a checksum shows the damage.
fn flip_bits(host: &Host, path: &str, offsets: &[usize], random: &mut Random) -> bool {
    let share = *random.choice(&[0.2, 1.0]);
    let certain = *random.choice(offsets);
    let mut chosen = offsets.iter().filter(|at| **at == certain || random.chance(share));
    // The random bit may hit a collection of the workload.
    chosen.all(|at| host.rot_at(path, *at)) && host.rot(path)
}

fn damage(cluster: &Cluster, target: Target, harm: Harm) {
    let has_values = |member: &&Arc<Member>| {
        member.hot_bytes_max.load(Relaxed) > 0
            && member.process().is_some_and(|process| process.exit().is_none())
            && !member.has_lost_power.load(Relaxed)
            && !member.is_starting.load(Relaxed)
    };
    let mut candidates = [cluster.find(target)].into_iter().chain(&cluster.members);
    let member = candidates.find(has_values);
    let Some(member) = member.and_then(|member| cluster.find_to_damage(Target::Node(member.id)))
    else {
        return;
    };
    let with_offsets = |path: String| {
        let find = if is_spill(&path) { token_offsets } else { value_offsets };
        let offsets = find(&member.host.content(&path)?);
        (!offsets.is_empty()).then_some((path, offsets))
    };
    let files = Vec::from_iter(
        newest_snapshots(&member.host).chain(spills(&member.host)).filter_map(with_offsets),
    );
    if files.is_empty() {
        return;
    }
    let mut random = cluster.world.random(&format!("values at {:?}", cluster.world.now()));
    let (path, offsets) = random.choice(&files);
    if harm(&member.host, path, offsets, &mut random) {
        cluster.world.count_fault("tier: damaged values");
        member.had_disk_faults.store(true, Relaxed);
        cluster.checker.excuses(member.id);
        cluster.checker.damages_running(member.id);
        if !member.rotten.swap(true, Relaxed) {
            member.must_repair.store(true, Relaxed);
        }
    }
}

/// Returns one path for each group.
fn newest_snapshots(host: &Host) -> impl Iterator<Item = String> {
    let mut paths = host.files("/data");
    paths.retain(|path| path.ends_with(".snap"));
    paths.reverse();
    paths.dedup_by_key(|path| path.rsplit_once('/').map(|(directory, _)| directory.to_owned()));
    paths.into_iter()
}

fn is_spill(path: &str) -> bool {
    path.contains("/spill-")
}

fn spills(host: &Host) -> impl Iterator<Item = String> {
    host.files("/data").into_iter().filter(|path| is_spill(path))
}

/// Returns where a spill, which has no keys, has the last digit of a token.
fn token_offsets(file: &[u8]) -> Vec<usize> {
    (1..file.len()).filter(|at| file[*at] == b',').map(|at| at - 1).collect()
}

/// Requires that a snapshot frees all earlier spills. Returns a failure otherwise.
pub fn require_release_of_spills(cluster: &Cluster) -> Option<String> {
    let mut operator = AdminClient::new(&cluster.traffic.config, Duration::from_secs(5));
    for member in cluster.members.iter().filter(|member| member.host.is_up()) {
        let (earlier, start) = (Vec::from_iter(spills(&member.host)), member.starts.load(Relaxed));
        let until = cluster.world.now() + RELEASE_MAX;
        while let Some(path) = spills(&member.host).find(|path| earlier.contains(path))
            && operator.compact(member.id).is_ok()
            && member.starts.load(Relaxed) == start
        {
            cluster.world.count_fault("tier: snapshot after a spill");
            if cluster.world.now() > until {
                return Some(format!("node {} keeps {path} after a snapshot", member.id));
            }
            std::thread::sleep(COUNT_INTERVAL);
        }
    }
    None
}

/// Returns where a snapshot has the last digit of the first token of each client's value.
fn value_offsets(file: &[u8]) -> Vec<usize> {
    let is_key =
        |at: &usize| file[*at..].starts_with(b"key-") || file[*at..].starts_with(b"twins-");
    let digit = |key: usize| Some(key + file[key..].iter().position(|byte| *byte == b',')? - 1);
    let mut offsets = Vec::from_iter((0..file.len()).filter(is_key).filter_map(digit));
    offsets.dedup();
    offsets
}

/// Adds a node's counters to the run's, for ever. A crash loses those of the last interval.
/// Also checks the causes of its snapshots.
pub fn count(cluster: &Cluster, member: &Member) {
    let mut connection: Option<Connection> = None;
    // The number of a start, and the counters of its process.
    let mut counted = (0, [0; COUNTERS.len()]);
    loop {
        std::thread::sleep(COUNT_INTERVAL);
        // The simulated disks do not report their space, so only a fault justifies that.
        let has_good_disk = !member.had_disk_faults.load(Relaxed) && !member.rotten.load(Relaxed);
        if cluster.checker.take_early_snapshot(member.id) && has_good_disk {
            cluster.fail(format!("node {} takes a snapshot that no write has paid for", member.id));
        }
        let (start, limit) = (member.starts.load(Relaxed), member.hot_bytes_max.load(Relaxed));
        if counted.0 != start {
            (connection, counted) = (None, (start, Default::default()));
        }
        if connection.is_none() && limit > 0 {
            connection = connect(&cluster.traffic, member.id as usize - 1).ok();
        }
        let ask = |open: &mut Connection| cmd("INFO").arg("tiers").query::<InfoDict>(open).ok();
        let Some(info) = connection.as_mut().and_then(ask) else {
            connection = None;
            continue;
        };
        for ((field, name), before) in COUNTERS.into_iter().zip(&mut counted.1) {
            let now: u64 = info.get(field).unwrap_or(0);
            (*before..now).for_each(|_| cluster.world.count_fault(name));
            *before = now.max(*before);
        }
        // As `Budget::refuses_entries` of the server, for the small logs of a simulation.
        let unsaved_bytes_max = (limit / 4 * 3).max(log_bytes(cluster, limit));
        if info.get::<u64>("tier_unsaved_bytes").unwrap_or(0) > unsaved_bytes_max / 3 * 4 {
            cluster.world.count_fault("tier: too full for entries");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bad_disk_excuses_lost_values() {
        let (good, trouble) = (DiskFaults::default(), DiskTrouble::default());
        let slow = DiskFaults { slowness: 9.0, sync_error: 0.3, ..good };
        assert_eq!(cause_of_loss(false, trouble.with(&slow)), None);
        assert!(cause_of_loss(true, trouble).is_some());
        for bad in
            [DiskFaults { capacity_bytes: 0, ..good }, DiskFaults { read_error: 0.1, ..good }]
        {
            assert!(cause_of_loss(false, trouble.with(&bad).with(&good)).is_some());
        }
    }
}
