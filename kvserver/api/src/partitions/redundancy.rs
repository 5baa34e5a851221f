//! How many failures each group can survive now. All waits, lists and checks take it from here.

use serde::{Deserialize, Serialize};

use super::{GroupId, NodeReport, Partition, ReplicaReport, Survey};

/// A replica that is further behind its leader has not caught up. The reports of two nodes are not
/// of the same instant, so the limit is generous.
pub const CAUGHT_UP_ENTRIES_MAX: u64 = 10_000;
/// The same for its size, since entries may be large.
const CAUGHT_UP_BYTES_MAX: u64 = 64 << 20;

/// The replicas that a group can rely on, and those that it should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    pub group: GroupId,
    pub leader: Option<u64>,
    /// During a change they include the old and the new ones.
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// The members that respond and have caught up. Without a leader: those that have data.
    pub ready: Vec<u64>,
    /// Its replication factor, as far as the active site has nodes that take replicas.
    pub voters_wanted: usize,
    /// The nodes of `ready` at the standby site, and how many it should have there.
    pub standbys_ready: usize,
    pub standbys_wanted: usize,
    pub is_changing_members: bool,
    /// Grows while the other members catch up.
    pub progress: u64,
}

impl Redundancy {
    pub fn voters_ready(&self) -> usize {
        self.count_voters_without(&[])
    }

    pub fn missing_voters(&self) -> usize {
        self.voters_wanted.saturating_sub(self.voters_ready())
    }

    /// Whether it has a leader, and all the voters that it should have.
    pub fn is_full(&self) -> bool {
        self.leader.is_some() && self.missing_voters() == 0
    }

    /// Whether a majority of its voters is ready, so that it has a leader or can elect one.
    pub fn has_quorum(&self) -> bool {
        self.has_quorum_without(&[])
    }

    /// Whether it cannot serve until more voters return. A leader counts even if its followers'
    /// reports precede its election.
    pub fn is_down(&self) -> bool {
        self.leader.is_none() && !self.has_quorum()
    }

    fn has_quorum_without(&self, nodes: &[u64]) -> bool {
        2 * self.count_voters_without(nodes) > self.voters.len()
    }

    fn count_voters_without(&self, nodes: &[u64]) -> usize {
        self.voters.iter().filter(|id| self.ready.contains(id) && !nodes.contains(id)).count()
    }

    /// Returns why a stop of `nodes` would stop the group, or keep it from recovering.
    pub fn objection_to_stop(&self, nodes: &[u64]) -> Option<String> {
        let name = self.name();
        // A voter that is not ready at this instant may still be a part of the quorum.
        if !self.voters.iter().any(|id| nodes.contains(id)) {
            return None;
        }
        if self.is_changing_members {
            return Some(format!("{name} is changing its members"));
        }
        if !self.has_quorum_without(nodes) {
            let (left, all) = (self.count_voters_without(nodes), self.voters.len());
            return Some(format!("{name} would have no quorum, with {left} of {all} voters ready"));
        }
        self.leader.is_none().then(|| format!("{name} has no leader"))
    }

    /// Names the group for an operator.
    pub fn name(&self) -> String {
        match self.group {
            GroupId::ROOT => "the root group".into(),
            group => format!("partition {group}"),
        }
    }
}

impl Survey<'_> {
    /// Returns the redundancy of the root, and then that of each partition.
    pub fn redundancies(&self) -> Vec<Redundancy> {
        let all = [Partition::UNSPLIT].into_iter().chain(self.partitions());
        all.map(|partition| self.redundancy(partition)).collect()
    }

    pub fn redundancy(&self, partition: Partition) -> Redundancy {
        let group = partition.group;
        let leader = self.leader(group);
        let known = leader.or_else(|| self.furthest(group));
        let (voters, learners) = match known {
            Some(known) => (known.voters.clone(), known.learners.clone()),
            None => self.assigned(partition),
        };
        let is_ready = |id: &u64| self.report(*id).is_some_and(|it| is_ready(it, group, leader));
        let (ready, unready): (Vec<_>, Vec<_>) =
            voters.iter().chain(&learners).copied().partition(is_ready);
        let applied =
            unready.iter().filter_map(|id| Some(self.report(*id)?.replica(group)?.applied));
        let sent = leader.iter().flat_map(|it| &it.transfers).map(|transfer| transfer.sent_bytes);
        let standbys = self.standbys();
        let (voters_wanted, standbys_wanted) =
            self.wanted(partition).unwrap_or((voters.len(), standbys.len()));
        Redundancy {
            group,
            leader: leader.and_then(|leader| leader.leader),
            standbys_ready: ready.iter().filter(|id| standbys.contains(id)).count(),
            voters,
            learners,
            ready,
            voters_wanted,
            standbys_wanted,
            is_changing_members: known.is_some_and(|known| known.is_changing_members),
            progress: applied.chain(sent).fold(0, u64::wrapping_add),
        }
    }

    /// Returns the replicas that the active site and the standby should have. `None` if every node
    /// has the group.
    fn wanted(&self, partition: Partition) -> Option<(usize, usize)> {
        let layout = &self.newest()?.layout;
        if partition.group.is_root() || !layout.exists() {
            return None;
        }
        let is_draining = |id: &u64| layout.nodes.get(id).is_some_and(|node| node.is_draining);
        let standbys = self.standbys();
        let takers = self.members().into_iter().filter(|id| !is_draining(id));
        let (standby, active): (Vec<_>, Vec<_>) = takers.partition(|id| standbys.contains(id));
        let replicas = usize::from(layout.replicas_of(partition.scope));
        Some((active.len().min(replicas), standby.len().min(replicas)))
    }

    /// Returns the voters and learners by the layout, for a partition that no node reports.
    fn assigned(&self, Partition { group, parent, .. }: Partition) -> (Vec<u64>, Vec<u64>) {
        let assignments = self.newest().and_then(|report| report.layout.assignments(group, parent));
        let standbys = self.standbys();
        let nodes = assignments.unwrap_or_default().iter().map(|assignment| assignment.node);
        nodes.partition(|id| !standbys.contains(id))
    }
}

/// Whether a node has the data of a group, and could acknowledge its next entry at once.
fn is_ready(node: &NodeReport, group: GroupId, leader: Option<&ReplicaReport>) -> bool {
    let follows = |own: &ReplicaReport, leader: &ReplicaReport| {
        own.leader.is_some()
            && own.applied + CAUGHT_UP_ENTRIES_MAX >= leader.applied
            && own.bytes.abs_diff(leader.bytes) <= CAUGHT_UP_BYTES_MAX
            && !leader.need_snapshot.contains(&node.node_id)
    };
    node.replica(group).is_some_and(|own| {
        let is_well = !node.is_stopping && !own.is_joining && !own.is_disk_full && own.applied > 0;
        is_well && leader.is_none_or(|leader| follows(own, leader))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Node 1 leads the voters 1 to 3. `change` alters the report of node 3.
    fn redundancy(change: impl Fn(&mut Value)) -> Redundancy {
        let report = |node_id: u64| {
            let replica = json!({
                "partition": Partition::UNSPLIT, "leader": 1, "term": 1, "applied": 50_000,
                "voters": [1, 2, 3], "learners": [4], "shared_version": 0, "revision": 0,
                "bytes": 0, "databases": [], "is_prepared": false, "is_sealed": false,
                "is_saved": true, "is_disk_full": false,
            });
            let mut report = json!({ "node_id": node_id, "replicas": [replica] });
            if node_id == 3 {
                change(&mut report);
            }
            serde_json::from_value::<NodeReport>(report).unwrap()
        };
        Survey::of(&[1, 2, 3, 4].map(report)).redundancy(Partition::UNSPLIT)
    }

    #[test]
    fn any_one_voter_of_three_may_stop_but_not_two() {
        let full = redundancy(|_| {});
        assert!(full.is_full() && full.voters_ready() == 3);
        assert_eq!(full.objection_to_stop(&[1, 4]), None);
        assert!(full.objection_to_stop(&[1, 2]).unwrap().contains("1 of 3 voters"));
    }

    #[test]
    fn voter_that_could_not_acknowledge_an_entry_does_not_count() {
        for (field, value) in [
            ("applied", json!(9)),
            ("bytes", json!(1 << 30)),
            ("leader", json!(null)),
            ("is_joining", json!(true)),
            ("is_disk_full", json!(true)),
        ] {
            let short = redundancy(|report| report["replicas"][0][field] = value.clone());
            assert_eq!(short.missing_voters(), 1, "{field}");
            assert!(short.objection_to_stop(&[2]).is_some(), "{field}");
            assert_eq!(short.objection_to_stop(&[3, 4]), None, "{field}");
        }
        assert!(!redundancy(|report| report["is_stopping"] = json!(true)).is_full());
    }

    #[test]
    fn group_that_has_just_elected_a_leader_is_not_down() {
        let group = Redundancy { ready: vec![1], ..redundancy(|_| {}) };
        assert!(!group.is_down());
        assert!(Redundancy { leader: None, ..group }.is_down());
    }

    #[test]
    fn voter_that_is_not_ready_may_not_stop_while_another_one_is_missing() {
        let group = Redundancy { ready: vec![1], ..redundancy(|_| {}) };
        assert!(group.objection_to_stop(&[2]).is_some());
        assert_eq!(group.objection_to_stop(&[4]), None);
    }
}
