//! Compares the replicas periodically, and stops this node if it differs from a majority.
//!
//! The leader proposes a `CHECK`, and every node computes its checksum at that entry
//! (`replica/checks.rs`). Each node then requests the others' checksums and judges only itself, so
//! the leader is no special case. `replica/repair.rs` replaces a wrong state.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::features;
use squall_api::partitions::GroupId;
use squall_api::status::{Check, Comparison, ComparisonResult};
use squall_client::config::ServerSettings;
use squall_health::InspectRequest;
use squall_kvserver_core::command::Batch;
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId};

use crate::node::cluster::Peers;
use crate::node::replica::PERIODIC_CHECK;
use crate::node::request::{Leader, Request};
use crate::node::shared::Shared;

/// The bounds of the pause between two rounds of the task.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A comparison comes this soon after a start, and after a difference.
const EARLY_INTERVAL: Duration = Duration::from_secs(60);
/// A node requests the checksums that it lacks for this many pauses.
const COLLECTION_PAUSES: u32 = 30;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    /// These nodes differ from a majority of the voters.
    Minority(Vec<NodeId>),
    /// Nodes differ, and nothing shows which are right.
    NoMajority,
}

impl Verdict {
    /// Returns `None` if the checksums are equal, but too few to say so of the cluster.
    fn of<T: PartialEq>(members: &Membership, sums: &BTreeMap<NodeId, T>) -> Option<Self> {
        let has_majority = |sum: &&T| members.has_quorum(|id| sums.get(&id) == Some(*sum));
        let differing_from = |reference: &T| -> Vec<NodeId> {
            sums.iter().filter(|(_, sum)| *sum != reference).map(|(id, _)| *id).collect()
        };
        if let Some(of_majority) = sums.values().find(has_majority) {
            let minority = differing_from(of_majority);
            return Some(if minority.is_empty() { Self::Equal } else { Self::Minority(minority) });
        }
        let are_equal = differing_from(sums.values().next()?).is_empty();
        if are_equal { None } else { Some(Self::NoMajority) }
    }
}

/// The results of this node's comparisons.
#[derive(Default)]
pub(crate) struct Comparisons {
    latest: Mutex<Option<(Index, Verdict)>>,
    /// The entries that have had a verdict.
    count: AtomicU64,
}

impl Comparisons {
    /// Runs the task that compares, until the group has stopped.
    pub fn run(&self, shared: &Shared, leader: &Leader, settings: &ServerSettings) {
        self.compare(shared, leader, settings);
        // The gauges outlast the replica, and a waiting check holds its whole state.
        shared.gauges.checks.skip_periodic();
    }

    fn compare(&self, shared: &Shared, leader: &Leader, settings: &ServerSettings) {
        let checks = &shared.gauges.checks;
        let mut task = Task::new(self, shared, Duration::from_millis(settings.compare_interval_ms));
        loop {
            std::thread::sleep(task.pause);
            let Some(status) = shared.group.status() else { return };
            if task.interval.is_zero() {
                checks.skip_periodic();
                continue;
            }
            checks.compute_periodic(settings.compare_bytes_per_second);
            task.open_collection();
            if task.collect_and_judge(&status.raft.membership).is_break() {
                return;
            }
            if task.is_check_due() && status.raft.leader == Some(shared.id) {
                task.propose_check(leader);
            }
        }
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether the latest comparison has found a difference.
    pub fn differ(&self) -> bool {
        self.latest.lock().as_ref().is_some_and(|(_, verdict)| *verdict != Verdict::Equal)
    }

    pub fn latest(&self) -> Option<Comparison> {
        let (index, verdict) = self.latest.lock().clone()?;
        let (result, differing_nodes) = match verdict {
            Verdict::Equal => (ComparisonResult::Equal, Vec::new()),
            Verdict::Minority(ids) => (ComparisonResult::MinorityDiffers, ids),
            Verdict::NoMajority => (ComparisonResult::NoMajority, Vec::new()),
        };
        Some(Comparison { index, result, differing_nodes })
    }

    /// Records a verdict, and logs it if it has changed.
    fn record(&self, id: NodeId, index: Index, verdict: Verdict) {
        let before = self.latest.lock().replace((index, verdict.clone()));
        let is_repeated = before.as_ref().is_some_and(|(_, before)| *before == verdict);
        match verdict {
            _ if is_repeated => {}
            Verdict::Equal if before.is_none() => {}
            Verdict::Equal => log::info!("node {id}: the replicas are equal at entry {index}"),
            Verdict::Minority(ids) => {
                for other in ids {
                    log::warn!(
                        "node {id}: at entry {index} node {other} differs from the majority"
                    );
                }
            }
            Verdict::NoMajority => log::warn!(
                "node {id}: at entry {index} the replicas differ and no majority agrees, so none \
                 is repaired; start the stopped nodes, or see `kvctl doctor`"
            ),
        }
        if before.is_none_or(|(before, _)| before != index) {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

struct Task<'a> {
    results: &'a Comparisons,
    shared: &'a Shared,
    /// Between two checks; zero turns them off.
    interval: Duration,
    /// Between two rounds.
    pause: Duration,
    /// When a check was last proposed or collected, or the task began.
    checked_at: Instant,
    /// The entry of the latest collection; 0 before the first.
    checked_index: Index,
    open: Option<Collection>,
}

impl<'a> Task<'a> {
    fn new(results: &'a Comparisons, shared: &'a Shared, interval: Duration) -> Self {
        let pause =
            if interval.is_zero() { PAUSE_MAX } else { interval.clamp(PAUSE_MIN, PAUSE_MAX) };
        let checked_at = Instant::now();
        Self { results, shared, interval, pause, checked_at, checked_index: 0, open: None }
    }

    /// Starts to collect the checksums of this node's latest check, if that is new.
    fn open_collection(&mut self) {
        // A newer check does not replace an open one, or a dead node could prevent every verdict.
        if self.open.is_none()
            && let Some(own) = self.shared.gauges.checks.recent().pop()
            && own.index > self.checked_index
        {
            self.checked_index = own.index;
            self.open = Some(Collection::new(self.shared.id, own));
        }
    }

    /// Advances the open collection. Breaks if this node differs, and has stopped for its repair.
    fn collect_and_judge(&mut self, members: &Membership) -> ControlFlow<()> {
        let Some(collection) = &mut self.open else { return ControlFlow::Continue(()) };
        let Shared { id, group, peers, repair, .. } = self.shared;
        collection.request_missing(peers, members, self.shared.partition.group);
        let is_final = collection.is_complete(members)
            || collection.started.elapsed() >= self.pause * COLLECTION_PAUSES;
        match Verdict::of(members, &collection.sums) {
            Some(Verdict::Minority(ids)) if ids.contains(id) => {
                repair.request(group, collection.index);
                return ControlFlow::Break(());
            }
            // A missing checksum may still complete a majority.
            Some(Verdict::NoMajority) if !is_final => {}
            Some(verdict) => self.results.record(*id, collection.index, verdict),
            None => {}
        }
        self.checked_at = collection.started;
        if is_final {
            self.open = None;
        }
        ControlFlow::Continue(())
    }

    fn is_check_due(&self) -> bool {
        let is_early = self.checked_index == 0 || self.results.differ();
        let wait = if is_early { self.interval.min(EARLY_INTERVAL) } else { self.interval };
        self.open.is_none() && self.checked_at.elapsed() >= wait
    }

    fn propose_check(&mut self, leader: &Leader) {
        self.checked_at = Instant::now();
        // Below this level, members of an earlier release may run scripts by other rules.
        if self.shared.gauges.level() < features::SAFEGUARDS {
            return;
        }
        let command = vec![Bytes::from("CHECK"), Bytes::from(PERIODIC_CHECK.to_string())];
        if let Err(failure) =
            leader.execute(&Request::new(BatchKind::Write, Batch::from(vec![command])))
        {
            log::debug!("skipped a consistency check of the replicas: {failure}");
        }
    }
}

/// The checksums at one entry, as far as they have arrived.
struct Collection {
    index: Index,
    /// Always has this node's.
    sums: BTreeMap<NodeId, Check>,
    started: Instant,
}

impl Collection {
    fn new(id: NodeId, own: Check) -> Self {
        Self { index: own.index, sums: [(id, own)].into(), started: Instant::now() }
    }

    fn request_missing(&mut self, peers: &Peers, members: &Membership, group: GroupId) {
        let missing = members.ids().filter(|id| !self.sums.contains_key(id));
        let clients = missing.map(|id| (id, peers.client(id)));
        let path =
            if group.is_root() { "/checks".into() } else { format!("/checks?group={group}") };
        let pages = InspectRequest::Page(path).send_to_all::<String>(clients, REQUEST_TIMEOUT);
        for (id, page) in pages {
            let Ok(page) = page else { continue };
            let checks: Vec<Check> = serde_json::from_str(&page).unwrap_or_default();
            if let Some(check) = checks.into_iter().find(|check| check.index == self.index) {
                self.sums.insert(id, check);
            }
        }
    }

    fn is_complete(&self, members: &Membership) -> bool {
        members.ids().all(|id| self.sums.contains_key(&id))
    }
}

#[cfg(test)]
mod tests {
    use squall_raft::core::MemberChange;

    use super::*;

    /// Each character is a node's checksum, or `-` if it is missing.
    fn verdict(members: &Membership, sums: &str) -> Option<Verdict> {
        Verdict::of(members, &(1..).zip(sums.chars()).filter(|(_, sum)| *sum != '-').collect())
    }

    #[test]
    fn only_a_majority_of_all_voters_overrules_a_node() {
        for (sums, expected) in [
            ("a", Some(Verdict::Equal)),
            ("aa-", Some(Verdict::Equal)),
            ("a--", None),
            ("baa", Some(Verdict::Minority(vec![1]))),
            ("abaca", Some(Verdict::Minority(vec![2, 4]))),
            ("ab", Some(Verdict::NoMajority)),
            ("ab-", Some(Verdict::NoMajority)),
            ("abc", Some(Verdict::NoMajority)),
            ("aab--", Some(Verdict::NoMajority)),
        ] {
            let members = Membership::of_voters(1..=sums.len() as u64);
            assert_eq!(verdict(&members, sums), expected, "{sums}");
        }
    }

    #[test]
    fn learners_are_judged_but_do_not_count() {
        let learner = |id| MemberChange::AddLearner { id, address: Bytes::new(), incarnation: 0 };
        let members = Membership::of_voters([1]).changed(&[learner(2), learner(3)]).unwrap();
        assert_eq!(verdict(&members, "abb"), Some(Verdict::Minority(vec![2, 3])));
    }
}
