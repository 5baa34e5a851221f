//! Compares the replicas periodically, and stops this node if it differs from a majority.
//!
//! The leader proposes a `CHECK`, and every node computes its checksum at that entry (`check.rs`).
//! Each node then requests the others' checksums and judges only itself, so the leader is no
//! special case. `repair.rs` replaces a wrong state.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use squall_client::execute::Request;
use squall_health::InspectRequest;
use squall_kvserver_core::command::Batch;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId};

use super::admin::Admin;
use super::check::{Check, PERIODIC};
use super::executor::Executor;
use crate::{features, lock};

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
        let others = |than: &T| {
            Vec::from_iter(sums.iter().filter(|(_, sum)| *sum != than).map(|(id, _)| *id))
        };
        match sums.values().find(has_majority).map(others) {
            Some(ids) if ids.is_empty() => Some(Self::Equal),
            Some(ids) => Some(Self::Minority(ids)),
            None => (!others(sums.values().next()?).is_empty()).then_some(Self::NoMajority),
        }
    }
}

/// The results of this node's comparisons.
#[derive(Default)]
pub(super) struct Comparisons {
    latest: Mutex<Option<(Index, Verdict)>>,
    count: AtomicU64,
}

impl Comparisons {
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether the latest comparison has found a difference.
    pub fn differ(&self) -> bool {
        lock(&self.latest).as_ref().is_some_and(|(_, verdict)| *verdict != Verdict::Equal)
    }

    pub fn to_json(&self) -> Value {
        let Some((index, verdict)) = lock(&self.latest).clone() else { return Value::Null };
        let (result, differing) = match verdict {
            Verdict::Equal => ("equal", Vec::new()),
            Verdict::Minority(ids) => ("minority_differs", ids),
            Verdict::NoMajority => ("no_majority", Vec::new()),
        };
        json!({ "index": index, "result": result, "differing_nodes": differing })
    }

    fn record(&self, id: NodeId, index: Index, verdict: Verdict) {
        let before = lock(&self.latest).replace((index, verdict.clone()));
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
                "node {id}: at entry {index} the replicas differ and no majority is equal, so \
                 none is repaired; start the stopped nodes, or see `kvctl doctor`"
            ),
        }
        if before.is_none_or(|(before, _)| before != index) {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The checksums at one entry, as far as they have arrived.
struct Collection {
    index: Index,
    sums: BTreeMap<NodeId, Value>,
    started: Instant,
}

impl Collection {
    fn new(id: NodeId, own: Check) -> Self {
        Self { index: own.index, sums: [(id, own.to_json())].into(), started: Instant::now() }
    }

    /// Requests the missing checksums. Returns whether all have arrived.
    fn request(&mut self, admin: &Admin, members: &Membership) -> bool {
        let missing = members.ids().filter(|id| !self.sums.contains_key(id)).collect();
        let inquiry = InspectRequest::Page("/checks".into());
        for (id, page) in admin.inspect_nodes::<String>(missing, &inquiry, REQUEST_TIMEOUT) {
            let checks = page.ok().and_then(|page| serde_json::from_str::<Vec<Value>>(&page).ok());
            let check = checks.into_iter().flatten().find(|check| check["index"] == self.index);
            self.sums.extend(check.map(|check| (id, check)));
        }
        members.ids().all(|id| self.sums.contains_key(&id))
    }
}

/// Runs until the group stops.
pub(super) fn run(admin: &Admin) {
    let (executor, settings, id) = (&admin.executor, &admin.config.settings, admin.node.id);
    let (checks, comparisons) = (&executor.gauges.checks, &admin.comparisons);
    let interval = Duration::from_millis(settings.compare_interval_ms);
    let pause = if interval.is_zero() { PAUSE_MAX } else { interval.clamp(PAUSE_MIN, PAUSE_MAX) };
    let (mut checked_at, mut checked_index, mut open) = (Instant::now(), 0, None);
    loop {
        std::thread::sleep(pause);
        let Some(status) = executor.group.status() else { return };
        if interval.is_zero() {
            checks.skip_periodic();
            continue;
        }
        checks.compute_periodic(settings.compare_bytes_per_second);
        let members = &status.raft.membership;
        // A newer check does not replace an open one, or a dead node could prevent every verdict.
        if open.is_none()
            && let Some(own) = checks.recent().pop().filter(|own| own.index > checked_index)
        {
            (checked_index, open) = (own.index, Some(Collection::new(id, own)));
        }
        if let Some(collection) = &mut open {
            let is_final = collection.request(admin, members)
                || collection.started.elapsed() >= pause * COLLECTION_PAUSES;
            match Verdict::of(members, &collection.sums) {
                Some(Verdict::Minority(ids)) if ids.contains(&id) => {
                    return admin.repair.request(&executor.group, collection.index);
                }
                // A missing checksum may still complete a majority.
                Some(Verdict::NoMajority) if !is_final => {}
                Some(verdict) => comparisons.record(id, collection.index, verdict),
                None => {}
            }
            checked_at = collection.started;
            open.take_if(|_| is_final);
        }
        let is_early = checked_index == 0 || comparisons.differ();
        let wait = if is_early { interval.min(EARLY_INTERVAL) } else { interval };
        if open.is_none() && checked_at.elapsed() >= wait && status.raft.leader == Some(id) {
            checked_at = Instant::now();
            propose(executor);
        }
    }
}

fn propose(executor: &Executor) {
    // Below this level, members of an earlier release may run scripts by other rules.
    if executor.gauges.level() < features::SAFEGUARDS {
        return;
    }
    let batch = Batch::from(vec![vec![Bytes::from("CHECK"), Bytes::from(PERIODIC.to_string())]]);
    if let Err(failure) = executor.execute_here(&Request::of(None, batch)) {
        log::debug!("a comparison of the replicas is skipped: {failure}");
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
