//! Checks the invariants of Raft that span members. Every node calls it as its `Observer`.
//!
//! The run has the root's checker. What it records about a node's process or disk holds for the
//! node's partitions, too; see `groups.rs`.

/// Records a violation.
macro_rules! fail {
    ($seen:expr, $($text:tt)+) => { $seen.violations.push(format!($($text)+)) };
}

mod groups;
mod replicas;
mod seals;

use self::groups::Birth;
use crate::lock;
use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver::state_machine::SnapshotSummary;
use squall_raft::core::types::{Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use squall_raft::core::{Membership, PeerRole, PeerStatus, ProgressState, Role, SoftState};
use squall_raft::group::{Observer, RecoveredState};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

/// Entries between two comparisons of replicas.
const STATE_INTERVAL: Index = 200;

/// Compares the members of one group and collects violations.
#[derive(Debug, Default)]
pub struct Checker {
    seen: Mutex<Seen>,
    elected: Condvar,
}

#[derive(Debug, Default)]
struct Seen {
    /// `None` for the root.
    birth: Option<Birth>,
    /// Empty until the seal is applied.
    children: Vec<Arc<Checker>>,
    /// The index of a seal whose result no node has shown yet. Locks can stop it.
    pending_seal: Option<Index>,
    /// The applied commands, up to the seal.
    commands: Vec<Entry>,
    is_cut: bool,
    leaders: BTreeMap<Term, NodeId>,
    /// The data of every entry ever written, and the previous entry's term if known.
    written: BTreeMap<(Index, Term), (Bytes, Option<Term>)>,
    /// The first entry applied at each index.
    log: BTreeMap<Index, (Term, Bytes)>,
    /// The first state reported at each compared index.
    states: BTreeMap<Index, (NodeId, Vec<u8>)>,
    /// The first state reported at every index. `None` in a run without an archive.
    all_states: Option<BTreeMap<Index, State>>,
    members: BTreeMap<NodeId, Member>,
    /// The vote that each life of a node has sent in each term. A leader has voted for itself.
    votes: BTreeMap<(NodeId, u64, Term), NodeId>,
    /// The latest configuration applied on any node.
    membership: Option<(Index, Membership)>,
    /// The latest configuration committed on any node.
    committed_members: Option<Membership>,
    /// Every configuration ever written to a log.
    memberships: BTreeMap<(Index, Term), Membership>,
    /// The highest entry committed on any node.
    committed: (Index, Term),
    /// All values that `committed` has had. Earlier entries are committed in the same term.
    commit_terms: BTreeMap<Index, Term>,
    /// The highest feature level in an applied entry.
    level: u32,
    /// The level of a partition's parent at its seal.
    first_level: u32,
    /// Nodes that have discarded their data, and synced nothing since.
    discarded: BTreeSet<NodeId>,
    /// Nodes whose state was changed, and has not been replaced since.
    diverged: BTreeSet<NodeId>,
    /// See [`Checker::excuses`].
    excused: BTreeSet<NodeId>,
    /// See [`Checker::damages_running`].
    damaged_while_running: BTreeSet<NodeId>,
    /// See [`Checker::take_early_snapshot`].
    hastened: BTreeSet<NodeId>,
    violations: Vec<String>,
}

/// The state after one entry. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct State {
    pub checksum: u32,
    pub log_time_ms: u64,
    /// By the clock of the node that was first.
    pub applied_ms: u64,
}

/// Returns the CRC at the end of a state machine's snapshot.
pub fn checksum(content: &[u8]) -> u32 {
    u32::from_le_bytes(content.last_chunk().copied().unwrap_or_default())
}

/// Reads the caller's wall clock.
pub fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// The terms of the entries of a log; the first key may be that of its snapshot.
type Log = BTreeMap<Index, Term>;

#[derive(Debug, Default)]
struct Member {
    soft_state: Option<SoftState>,
    /// Includes unsynced entries.
    log: Log,
    /// The synced log. It survives restarts.
    disk: Log,
    /// Writes that are not synced yet.
    writes: VecDeque<Write>,
    found: Option<RecoveredState>,
    /// The node is outside the leader's lease, so it may vote.
    is_free: bool,
    /// The last term in which it transferred leadership.
    handed_over: Term,
    committed: Index,
    applied: Option<Index>,
    /// The highest entry ever applied, across restarts. Applied entries are on the node's disk.
    kept: Index,
    /// `kept` at the time of disk damage. The node counts as damaged until it is back there.
    owes: Index,
    is_damaged: bool,
}

#[derive(Debug)]
struct Write {
    seq: u64,
    snapshot: Option<SnapshotMeta>,
    entries: Vec<(Index, Term)>,
}

impl Checker {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        lock(&self.seen)
    }

    /// Resets a node's volatile state before it starts.
    pub fn starts(&self, node: NodeId) {
        let mut seen = self.seen();
        seen.restart(node);
        let has_discarded = seen.discarded.remove(&node);
        drop(seen);
        if has_discarded {
            self.may_lack_entries(node);
        }
        self.children().iter().for_each(|child| child.starts(node));
    }

    /// Returns whether a node has started a snapshot for its own reasons since the last call.
    pub fn take_early_snapshot(&self, node: NodeId) -> bool {
        let own = self.seen().hastened.remove(&node);
        self.children().iter().fold(own, |any, child| child.take_early_snapshot(node) | any)
    }

    /// Records the state after every entry from now on. Each costs a snapshot.
    pub fn record_all_states(&self) {
        self.seen().all_states.get_or_insert_default();
    }

    /// Includes those of the descendants.
    pub fn all_states(&self) -> BTreeMap<(GroupId, Index), State> {
        let (group, own) = (self.partition().group, self.seen().all_states.clone());
        let own = own.into_iter().flatten().map(|(index, state)| ((group, index), state));
        own.chain(self.children().iter().flat_map(|child| child.all_states())).collect()
    }

    /// Returns the feature level that the cluster has reached.
    pub fn level(&self) -> u32 {
        self.seen().level
    }

    /// Whether a node may know of partitions, and not yet that requests may cross them.
    pub(crate) fn allows_cross_slot_error(&self) -> bool {
        let level = squall_kvserver::features::CROSS_PARTITION;
        self.children().iter().any(|child| child.seen().first_level < level)
    }

    /// Records disk damage: the node may lack entries until it has copied them from the others.
    pub fn may_lack_entries(&self, node: NodeId) {
        let seen = &mut *self.seen();
        let member = seen.members.entry(node).or_default();
        member.owes = member.owes.max(std::mem::take(&mut member.kept));
        member.is_damaged = true;
        seen.children.iter().for_each(|child| child.may_lack_entries(node));
    }

    /// Exempts a node from the comparison of states until it has replaced its own.
    pub fn diverges(&self, node: NodeId) {
        self.seen().diverged.insert(node);
    }

    /// Returns a node that still has a changed state.
    pub fn diverged(&self) -> Option<NodeId> {
        self.seen().diverged.first().copied()
    }

    /// Returns whether a node has yet to recover from disk damage, or to reach a partition for the
    /// first time. A majority cannot rely on it.
    pub fn is_recovering(&self, node: NodeId) -> bool {
        let is_recovering = |group: &Checker| {
            let seen = group.seen();
            // The damage may have taken the parent's state.
            let first = seen.birth.map_or(0, |birth| birth.index);
            let lacks = |member: &Member| member.is_damaged && member.kept < member.owes.max(first);
            seen.discarded.contains(&node)
                || seen.diverged.contains(&node)
                || seen.members.get(&node).is_some_and(lacks)
        };
        let is_unbound = |group: &Checker| {
            group.membership().is_some_and(|known| incarnation_in(&known, node) == Some(0))
        };
        let has_node =
            |group: &&Arc<Checker>| group.membership().is_some_and(|known| known.contains(node));
        let partitions = self.partitions();
        let mut own = partitions.iter().filter(has_node);
        is_recovering(self) || own.any(|group| is_recovering(group) || is_unbound(group))
    }

    /// Forgets the log and votes of a node whose disk is gone.
    pub fn forgets(&self, node: NodeId) {
        let mut seen = self.seen();
        seen.members.remove(&node);
        seen.votes.retain(|(voter, ..), _| *voter != node);
        seen.children.iter().for_each(|child| child.forgets(node));
    }

    /// Whether no voter's own log still accepts any disk for node `id`. A voter that has been cut
    /// off since the bootstrap cannot tell a replaced disk from a node that starts late.
    pub fn voters_know_disk(&self, id: NodeId) -> bool {
        let seen = self.seen();
        seen.members.iter().all(|(voter, member)| {
            let known = seen.membership_of(&member.disk).filter(|known| known.is_voter(*voter));
            known.and_then(|known| known.get(id)).is_none_or(|known| known.incarnation != 0)
        })
    }

    pub fn membership(&self) -> Option<Membership> {
        self.seen().membership.as_ref().map(|(_, membership)| membership.clone())
    }

    /// Returns whether one of these nodes is in a joint configuration.
    pub fn is_changing(&self, nodes: &[NodeId]) -> bool {
        let seen = self.seen();
        let of_node = |id| seen.membership_of(&seen.members.get(id)?.log);
        nodes.iter().filter_map(of_node).any(Membership::is_joint)
    }

    /// Waits up to `limit` for a leader in a term above `after`.
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn wait_for_election(&self, after: Term, limit: Duration) -> Option<(Term, NodeId)> {
        let next = |seen: &Seen| {
            seen.leaders.range(after + 1..).next_back().map(|(term, leader)| (*term, *leader))
        };
        let waits = |seen: &mut Seen| next(seen).is_none();
        let waited = self.elected.wait_timeout_while(self.seen(), limit, waits);
        next(&waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Returns the latest term that had a leader.
    pub fn term(&self) -> Term {
        self.seen().leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    pub fn violations(&self) -> Vec<String> {
        let mut all = self.seen().violations.clone();
        for group in self.descendants() {
            let id = group.partition().group;
            all.extend(group.seen().violations.iter().map(|text| format!("group {id}: {text}")));
        }
        all
    }

    /// Returns the most recently elected node.
    pub fn leader(&self) -> Option<NodeId> {
        self.seen().leaders.last_key_value().map(|(_, leader)| *leader)
    }

    pub fn elections(&self) -> usize {
        let of_children: usize = self.children().iter().map(|child| child.elections()).sum();
        self.seen().leaders.len() + of_children
    }

    pub fn applied(&self) -> BTreeMap<NodeId, Index> {
        self.seen()
            .members
            .iter()
            .map(|(node, member)| (*node, member.applied.unwrap_or(0)))
            .collect()
    }
}

impl Seen {
    /// Whether the replicas' states after this entry are compared.
    fn is_compared(&self, index: Index) -> bool {
        index.is_multiple_of(STATE_INTERVAL) || self.birth.is_some_and(|birth| birth.index == index)
    }

    /// Resets a node's volatile state.
    fn restart(&mut self, node: NodeId) {
        let member = self.members.entry(node).or_default();
        let Member { kept, owes, is_damaged, disk, found, .. } = std::mem::take(member);
        *member = Member { kept, owes, is_damaged, disk, found, ..Member::default() };
    }

    /// A node votes once per term under one incarnation, even across restarts.
    fn vote(&mut self, node: NodeId, term: Term, candidate: NodeId) {
        let life = self.life_of(node);
        let first = *self.votes.entry((node, life, term)).or_insert(candidate);
        if first != candidate {
            fail!(self, "node {node} voted for both {first} and {candidate} in term {term}");
        }
    }

    /// Returns the applied entries that were committed before `term`, and that a node's log lacks.
    fn missing_in(&self, node: NodeId, term: Term) -> Vec<Index> {
        let Some(log) = self.members.get(&node).map(|member| &member.log) else {
            return Vec::new();
        };
        let Some((first, _)) = log.first_key_value() else { return Vec::new() };
        // A paused candidate can win after the next leader has committed entries of older terms.
        let applied = self.log.range(first..).filter(|(index, (of, _))| {
            *self.commit_terms.range(*index..).next().map_or(of, |(_, commit_term)| commit_term)
                < term
        });
        applied
            .filter(|(index, (of, _))| log.get(index) != Some(of))
            .map(|(index, _)| *index)
            .collect()
    }
}

/// Returns the last term and index, by which elections compare logs.
fn position(log: &Log) -> (Term, Index) {
    log.last_key_value().map_or((0, 0), |(index, term)| (*term, *index))
}

fn incarnation_in(membership: &Membership, id: NodeId) -> Option<u64> {
    membership.get(id).map(|member| member.incarnation)
}

/// Appends entries, truncating any conflicting suffix. A snapshot replaces the whole log.
fn write(log: &mut Log, snapshot: Option<SnapshotMeta>, entries: &[(Index, Term)]) {
    if let Some(snapshot) = snapshot {
        *log = Log::from([(snapshot.index, snapshot.term)]);
    }
    if let Some((first, _)) = entries.first() {
        log.split_off(first);
    }
    log.extend(entries.iter().copied());
}

impl Member {
    /// Returns the log position that the node would require of candidates after a restart.
    fn votes_as(&self) -> (Term, Index) {
        position(&self.disk).max(self.vote_floor())
    }

    fn vote_floor(&self) -> (Term, Index) {
        self.found.map_or((0, 0), |found| (found.vote_floor.term, found.vote_floor.index))
    }

    fn incarnation(&self) -> u64 {
        self.found.map_or(0, |found| found.incarnation)
    }
}

impl Seen {
    /// An empty node does not vote, nor does a joining node that its own log does not list.
    fn has_a_vote(&self, id: NodeId, member: &Member) -> bool {
        let incarnation = member.incarnation();
        let is_named = || {
            let known = self.membership_of(&member.disk).and_then(|known| known.get(id));
            known.is_some_and(|known| known.incarnation == incarnation)
        };
        member.votes_as() != (0, 0)
            && (!member.found.is_some_and(|found| found.joining) || is_named())
    }

    /// Whether a candidate with this configuration gets a node's vote. In a partition an empty
    /// node votes, too, and counts if the configuration names its disk.
    fn is_counted(&self, id: NodeId, member: &Member, membership: &Membership) -> bool {
        let incarnation = member.incarnation();
        match self.birth {
            Some(_) => incarnation != 0 && incarnation_in(membership, id) == Some(incarnation),
            None => membership.admits(id, incarnation) && self.has_a_vote(id, member),
        }
    }

    /// Returns the latest configuration in a log.
    fn membership_of(&self, log: &Log) -> Option<&Membership> {
        let (first, _) = log.first_key_value()?;
        let has = |index: &Index, term: &Term| match index <= first {
            // A snapshot covers only committed entries.
            true => self.log.get(index).is_some_and(|(of, _)| of == term),
            false => log.get(index) == Some(term),
        };
        self.memberships
            .iter()
            .rev()
            .find(|((index, term), _)| has(index, term))
            .map(|(_, known)| known)
    }

    /// A joint configuration commits only with a majority of the old voters, too (Raft paper,
    /// section 6). This counts them itself: the core's quorum is what it checks.
    fn check_outgoing_majority(&mut self, leader: NodeId, committed: Index) {
        let newly_committed = (self.committed.0 + 1, 0)..=(committed, Term::MAX);
        for (&(index, term), membership) in self.memberships.range(newly_committed) {
            if !membership.is_joint() || self.members[&leader].log.get(&index) != Some(&term) {
                continue;
            }
            let lacks = |id: &NodeId| {
                self.members.get(id).is_some_and(|member| {
                    !member.is_damaged
                        && member.log.first_key_value().is_some_and(|(first, _)| *first <= index)
                        && member.log.get(&index) != Some(&term)
                })
            };
            let was_voter = |id: &NodeId| {
                matches!(membership.peer_role(*id), Some(PeerRole::Voter | PeerRole::Outgoing))
            };
            let old_voters = Vec::from_iter(membership.ids().filter(was_voter));
            if 2 * old_voters.iter().copied().filter(lacks).count() >= old_voters.len() {
                fail!(self, "entry {index} changes the members without a majority of the old ones");
                return;
            }
        }
    }

    /// Every node that can win an election must have all committed entries (Raft paper, section
    /// 5.4.3). A real bad election is rare. So this holds a hypothetical one for each node that
    /// lacks the entry, with votes based on the logs now on disk.
    fn check_electable_logs(&mut self) {
        let (index, term) = self.committed;
        let lacks = |log: &&Log| {
            log.first_key_value().is_some_and(|(first, _)| *first <= index)
                && log.get(&index) != Some(&term)
        };
        for (id, candidate) in &self.members {
            for log in [&candidate.log, &candidate.disk].into_iter().filter(lacks) {
                let last = position(log);
                let Some(membership) = self.membership_of(log).filter(|known| known.is_voter(*id))
                else {
                    continue;
                };
                let votes = |voter: NodeId| {
                    voter == *id
                        || self.members.get(&voter).is_some_and(|member| {
                            self.is_counted(voter, member, membership) && member.votes_as() <= last
                        })
                };
                if last >= candidate.vote_floor()
                    && self.has_a_vote(*id, candidate)
                    && membership.has_quorum(votes)
                {
                    fail!(self, "node {id} can win without committed entry {index}, term {term}");
                    return;
                }
            }
        }
    }
}

impl Observer for Checker {
    fn of_group(&self, group: u8) -> Option<Arc<dyn Observer>> {
        let is_wanted = |known: &Arc<Checker>| u8::from(known.partition().group) == group;
        Some(self.descendants().into_iter().find(is_wanted)?)
    }

    fn drops_messages(&self) -> bool {
        self.seen().is_cut
    }

    /// A node remembers its vote for the whole term, and has a vote floor only after disk damage.
    fn recovers(&self, node: NodeId, found: RecoveredState) {
        // A replica that its group has refused starts again without its process.
        let has_discarded = self.seen().discarded.remove(&node);
        let has_found_damage =
            found.vote_floor.index > 0 && self.seen().damaged_while_running.contains(&node);
        if has_discarded || has_found_damage {
            self.may_lack_entries(node);
        }
        let seen = &mut *self.seen();
        if seen.birth.is_some() {
            seen.start_replica(node, found.incarnation);
        }
        let member = seen.members.entry(node).or_default();
        member.found = Some(found);
        if found.vote_floor.index > 0 && !member.is_damaged {
            let floor = found.vote_floor.index;
            fail!(seen, "node {node} lacks entries up to {floor} without a disk fault");
        }
        let hard_state = found.hard_state;
        let life = seen.life_of(node);
        let last = seen.votes.range((node, life, 0)..=(node, life, Term::MAX)).next_back();
        let Some((&(.., term), &candidate)) = last else { return };
        let HardState { term: found, vote, .. } = hard_state;
        if found < term || (found == term && vote != Some(candidate)) {
            fail!(
                seen,
                "node {node} forgot its vote for {candidate} in term {term}: {hard_state:?}"
            );
        }
    }

    fn votes(&self, node: NodeId, candidate: NodeId, term: Term) {
        self.seen().vote(node, term, candidate);
    }

    /// Log matching: entries with equal index and term have equal data and an equal previous term.
    /// By induction, the logs are equal up to there.
    fn writes(&self, node: NodeId, seq: u64, snapshot: Option<SnapshotMeta>, entries: &[Entry]) {
        let seen = &mut *self.seen();
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Members) {
            if let Some(membership) = Membership::decode(&entry.data) {
                seen.memberships.insert((entry.index, entry.term), membership);
            }
        }
        let member = seen.members.entry(node).or_default();
        let positions: Vec<(Index, Term)> =
            entries.iter().map(|entry| (entry.index, entry.term)).collect();
        if seq == 0 {
            let before = position(&member.disk);
            member.disk.clear();
            write(&mut member.disk, snapshot, &positions);
            if member.votes_as() < before {
                fail!(seen, "node {node} silently lost entry {} of term {}", before.1, before.0);
            }
        } else {
            member.writes.push_back(Write { seq, snapshot, entries: positions });
        }
        if let Some(snapshot) = snapshot {
            member.log = BTreeMap::from([(snapshot.index, snapshot.term)]);
            let last = entries.last().map_or(0, |last| last.index).max(snapshot.index);
            if last < member.kept {
                fail!(seen, "node {node} had entry {}, but its log ends at {last}", member.kept);
            }
        }
        if let Some(first) = entries.first() {
            member.log.split_off(&first.index);
            if first.index <= member.committed {
                let commit = member.committed;
                fail!(seen, "node {node} replaces entry {} at commit index {commit}", first.index);
            }
        }
        for entry in entries {
            let before = member.log.get(&(entry.index - 1)).copied();
            member.log.insert(entry.index, entry.term);
            let key = (entry.index, entry.term);
            let known = seen.written.entry(key).or_insert_with(|| (entry.data.clone(), before));
            known.1 = known.1.or(before);
            if known.0 != entry.data || before.is_some_and(|before| known.1 != Some(before)) {
                fail!(seen, "node {node} breaks log matching at entry {} of term {}", key.0, key.1);
            }
        }
        if seq == 0 {
            seen.check_electable_logs();
        }
    }

    /// A node discards its data only for a committed snapshot beyond its log.
    fn discards(&self, node: NodeId, offered: Index) {
        let seen = &mut *self.seen();
        let (_, last) = position(&seen.members.entry(node).or_default().disk);
        if offered <= last || offered > seen.committed.0 {
            fail!(seen, "node {node} discards entries up to {last} for a snapshot at {offered}");
        }
        seen.discarded.insert(node);
    }

    /// An entry leaves memory only once the node can read it again.
    fn unloads(&self, node: NodeId, first: Index, written: Index) {
        let seen = &mut *self.seen();
        let (_, synced) = position(&seen.members.entry(node).or_default().disk);
        // A snapshot may have taken the place of entries whose write waits for space.
        if first - 1 > written || (first - 1 > synced && seen.members[&node].writes.is_empty()) {
            fail!(seen, "node {node} frees entry {} before its log has written it", first - 1);
        }
    }

    /// An entry that is read from disk is the committed one.
    fn reads_old(&self, node: NodeId, entries: &[Entry]) {
        let seen = &mut *self.seen();
        for Entry { index, term, data, .. } in entries {
            if seen.log.get(index).is_some_and(|applied| (&applied.0, &applied.1) != (term, data)) {
                fail!(seen, "node {node} reads a replaced entry {index} of term {term}");
            }
        }
    }

    /// A member that keeps pace needs no further snapshot.
    fn compacts(&self, node: NodeId, dropped: Range<Index>, peers: &[PeerStatus]) {
        for peer in peers.iter().filter(|peer| peer.recent_active) {
            let next = match peer.state {
                ProgressState::Snapshot { index } => index + 1,
                _ => peer.next,
            };
            if dropped.contains(&next)
                && (peer.state != ProgressState::Replicate || dropped.contains(&(peer.matched + 1)))
            {
                fail!(self.seen(), "node {node} drops entry {next}, which node {} needs", peer.id);
            }
        }
    }

    fn hastens_snapshot(&self, node: NodeId) {
        self.seen().hastened.insert(node);
    }

    /// The configuration in force is the latest in the node's log.
    fn uses_members(&self, node: NodeId, members: &Membership) {
        let seen = &mut *self.seen();
        let in_log = seen.members.get(&node).and_then(|member| seen.membership_of(&member.log));
        if let Some(in_log) = in_log.filter(|in_log| *in_log != members) {
            fail!(seen, "node {node} uses configuration ({members}), but its log has ({in_log})");
        }
    }

    fn synced(&self, node: NodeId, seq: u64) {
        let mut seen = self.seen();
        seen.discarded.remove(&node);
        let member = seen.members.entry(node).or_default();
        for done in member.writes.drain(..member.writes.partition_point(|write| write.seq <= seq)) {
            write(&mut member.disk, done.snapshot, &done.entries);
        }
    }

    fn in_leader_lease(&self, node: NodeId, withholds: bool) {
        self.seen().members.entry(node).or_default().is_free = !withholds;
    }

    fn hands_over(&self, node: NodeId, term: Term) {
        self.seen().members.entry(node).or_default().handed_over = term;
    }

    fn committed(&self) -> Index {
        self.seen().committed.0
    }

    /// A read sees all entries that were committed on any node when it began.
    fn reads(&self, node: NodeId, wanted: Index, seen_index: Index) {
        if seen_index < wanted {
            fail!(self.seen(), "node {node} read at entry {seen_index} after {wanted} committed");
        }
    }

    fn may_be_replaced(&self, node: NodeId) -> bool {
        let seen = self.seen();
        let Some(leader) = seen.members.get(&node) else { return false };
        let is_free = |voter: NodeId| seen.members.get(&voter).is_some_and(|member| member.is_free);
        let term = leader.soft_state.map_or(0, |soft_state| soft_state.term);
        let is_replaced = seen.leaders.last_key_value().is_some_and(|(latest, _)| *latest > term);
        is_replaced
            || term == leader.handed_over
            || seen.membership_of(&leader.log).is_some_and(|known| known.has_quorum(is_free))
    }

    /// A leader must not use its lease while another node could be elected.
    fn lease_is_wrong(&self, node: NodeId) {
        fail!(self.seen(), "node {node} uses its lease while another node can be elected");
    }

    /// A commit index never decreases and never exceeds the log.
    fn commits(&self, node: NodeId, index: Index) {
        let seen = &mut *self.seen();
        let member = seen.members.entry(node).or_default();
        let last = member.log.last_key_value().map_or(0, |(last, _)| *last);
        if index < member.committed {
            fail!(seen, "node {node} went back from commit {} to {index}", member.committed);
        }
        if index > last {
            fail!(seen, "node {node} commits entry {index}, but its log ends at {last}");
        }
        member.committed = index;
        if let Some(term) = member.log.get(&index).copied().filter(|_| index > seen.committed.0) {
            seen.check_outgoing_majority(node, index);
            seen.commit_members(node, index);
            seen.committed = (index, term);
            seen.commit_terms.insert(index, term);
            seen.check_electable_logs();
        }
    }

    /// Election safety: at most one leader per term. Leader completeness: its log has all entries
    /// committed in earlier terms. Terms never decrease.
    fn role_changed(&self, node: NodeId, state: SoftState) {
        let seen = &mut *self.seen();
        let member = seen.members.entry(node).or_default();
        if let Some(before) = member.soft_state.filter(|before| before.term > state.term) {
            fail!(seen, "node {node} went back from term {} to {}", before.term, state.term);
        }
        member.soft_state = Some(state);
        if state.role == Role::Leader {
            self.elected.notify_all();
            seen.vote(node, state.term, node);
            let leader = *seen.leaders.entry(state.term).or_insert(node);
            if leader != node {
                fail!(seen, "nodes {leader} and {node} both lead in term {}", state.term);
            }
            let missing = seen.missing_in(node, state.term);
            if let (Some(first), Some(last)) = (missing.first(), missing.last()) {
                let term = state.term;
                fail!(seen, "node {node} leads term {term} but lacks entries in {first}..={last}");
            }
        }
    }

    /// State machine safety: all nodes apply the same entries, in order and without gaps.
    fn applies(&self, node: NodeId, entry: &Entry) {
        let seen = &mut *self.seen();
        if seen.children.is_empty() && !seen.log.contains_key(&entry.index) {
            seen.commands.extend((entry.kind == EntryKind::Command).then(|| entry.clone()));
            if let Some((split, members)) = groups::seal_in(entry) {
                seen.seal(entry, &split, &members);
            }
        }
        let member = seen.members.entry(node).or_default();
        if let Some(before) = member.applied.filter(|before| before + 1 != entry.index) {
            fail!(seen, "node {node} applied entry {} after {before}", entry.index);
        }
        member.applied = Some(entry.index);
        member.kept = member.kept.max(entry.index);
        if entry.kind == EntryKind::Command && seen.level < squall_kvserver::features::LEVEL {
            let raised = squall_kvserver::state_machine::Proposal::decode(&entry.data)
                .ok()
                .and_then(|proposal| proposal.level);
            seen.level = seen.level.max(raised.unwrap_or(0));
        }
        if entry.kind == EntryKind::Members
            && seen.membership.as_ref().is_none_or(|(known, _)| *known < entry.index)
        {
            seen.membership =
                Membership::decode(&entry.data).map(|membership| (entry.index, membership));
        }
        let first = seen.log.entry(entry.index).or_insert_with(|| (entry.term, entry.data.clone()));
        if *first != (entry.term, entry.data.clone()) {
            let Entry { index, term, .. } = entry;
            fail!(
                seen,
                "node {node} applied a different entry {index}: term {term}, was {}",
                first.0
            );
        }
    }

    fn restored(&self, node: NodeId, snapshot: SnapshotMeta) {
        let seen = &mut *self.seen();
        let member = seen.members.entry(node).or_default();
        if member.applied.is_some_and(|before| before > snapshot.index) {
            fail!(seen, "node {node} went back to the snapshot at {}", snapshot.index);
        }
        // The node starts from nothing, or installs the leader's snapshot.
        if snapshot.index == 0 || member.applied.is_some() {
            seen.diverged.remove(&node);
        }
        member.applied = Some(snapshot.index);
        member.kept = member.kept.max(snapshot.index);
        let known = seen.log.get(&snapshot.index).map(|(term, _)| *term);
        if known.is_some_and(|term| term != snapshot.term) {
            fail!(
                seen,
                "node {node} has a snapshot of term {} at {}",
                snapshot.term,
                snapshot.index
            );
        }
    }

    fn wants_state(&self, node: NodeId, index: Index) -> bool {
        let seen = self.seen();
        let is_new = seen.all_states.as_ref().is_some_and(|states| !states.contains_key(&index));
        let is_wanted = index > 0 && (is_new || seen.is_compared(index));
        (is_wanted && !seen.diverged.contains(&node)) || seen.pending_seal == Some(index)
    }

    /// Replicas are equal at the same index, byte for byte.
    fn state(&self, node: NodeId, index: Index, content: &[u8]) {
        if self.seen().pending_seal == Some(index) {
            self.seen().settle_seal(content);
            if !self.wants_state(node, index) {
                return;
            }
        }
        if self.seen().all_states.is_some() {
            let summary = SnapshotSummary::read(&mut &*content).expect("a state machine wrote it");
            let (log_time_ms, applied_ms) = (summary.log_time_ms, unix_ms());
            let state = State { checksum: checksum(content), log_time_ms, applied_ms };
            self.seen().all_states.get_or_insert_default().entry(index).or_insert(state);
            if !self.seen().is_compared(index) {
                return;
            }
        }
        let seen = &mut *self.seen();
        let (first, state) = seen.states.entry(index).or_insert_with(|| (node, content.to_vec()));
        if state != content {
            fail!(seen, "after entry {index} the states of nodes {first} and {node} differ");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: Index, term: Term, data: &'static str) -> Entry {
        Entry { index, term, kind: EntryKind::Command, data: Bytes::from_static(data.as_bytes()) }
    }

    fn found(hard_state: HardState) -> RecoveredState {
        RecoveredState {
            hard_state,
            incarnation: 0,
            joining: false,
            vote_floor: SnapshotMeta::default(),
        }
    }

    /// Bootstraps three nodes and elects node 1.
    fn bootstrap_group(checker: &Checker) {
        let members = Membership::of_voters(1..=3).encode();
        for node in 1..=3 {
            checker.recovers(node, found(HardState::default()));
            let bootstrap =
                Entry { index: 1, term: 1, kind: EntryKind::Members, data: members.clone() };
            checker.writes(node, 0, Some(SnapshotMeta::default()), &[bootstrap]);
            checker.in_leader_lease(node, true);
        }
        checker.role_changed(1, SoftState { role: Role::Leader, leader: None, term: 2 });
    }

    fn broken(what: impl Fn(&Checker)) -> Vec<String> {
        let checker = Checker::default();
        what(&checker);
        checker.violations()
    }

    #[test]
    fn late_leader_needs_only_entries_committed_before_its_term() {
        for (term, violations) in [(3, 0), (5, 1)] {
            let found = broken(|checker| {
                bootstrap_group(checker);
                for node in [1, 2] {
                    checker.writes(node, 1, None, &[entry(2, 2, "a"), entry(3, 4, "b")]);
                    checker.synced(node, 1);
                }
                checker.commits(1, 3);
                checker.applies(1, &entry(2, 2, "a"));
                checker.role_changed(3, SoftState { role: Role::Leader, leader: None, term });
            });
            assert_eq!(found.len(), violations, "{found:?}");
        }
    }

    #[test]
    fn each_violation_is_detected_without_false_alarms() {
        let soft_state = |role, term| SoftState { role, leader: None, term };
        let well = broken(|checker| {
            bootstrap_group(checker);
            for node in [1, 3] {
                checker.writes(node, 1, None, &[entry(2, 2, "a")]);
                checker.synced(node, 1);
            }
            checker.commits(1, 2);
            checker.reads(3, checker.committed(), 2);
            assert!(!checker.may_be_replaced(1));
        });
        assert_eq!(well, Vec::<String>::new());
        let well = broken(|checker| {
            checker.role_changed(1, soft_state(Role::Leader, 1));
            checker.role_changed(2, soft_state(Role::Follower, 1));
            for node in 1..=2 {
                checker.votes(node, 1, 1);
                checker.recovers(node, found(HardState { term: 1, vote: Some(1), commit: 0 }));
                checker.votes(node, 2, 2);
                checker.recovers(node, found(HardState { term: 3, vote: None, commit: 0 }));
                checker.writes(
                    node,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 1, "a"), entry(2, 1, "b")],
                );
                checker.writes(node, 1, None, &[entry(3, 1, "c")]);
                checker.commits(node, 2);
                checker.writes(node, 1, None, &[entry(3, 2, "d")]);
                checker.restored(node, SnapshotMeta::default());
                checker.applies(node, &entry(1, 1, "a"));
                checker.applies(node, &entry(2, 1, "b"));
                checker.state(node, 50, b"state");
            }
            checker.starts(1);
            checker.writes(
                1,
                0,
                Some(SnapshotMeta { index: 1, term: 1 }),
                &[entry(1, 1, "a"), entry(2, 1, "b")],
            );
            checker.commits(1, 1);
            checker.role_changed(1, soft_state(Role::Follower, 0));
            checker.restored(1, SnapshotMeta { index: 1, term: 1 });
            checker.applies(1, &entry(2, 1, "b"));
            checker.role_changed(2, soft_state(Role::Leader, 2));
        });
        assert_eq!(well, Vec::<String>::new());
        let bad: [fn(&Checker); 26] = [
            // Too few disks have a committed entry: it is unreplicated, unsynced or lost.
            |checker| {
                bootstrap_group(checker);
                checker.writes(1, 1, None, &[entry(2, 2, "a")]);
                checker.synced(1, 1);
                checker.commits(1, 2);
            },
            |checker| {
                bootstrap_group(checker);
                for node in 1..=2 {
                    checker.writes(node, 1, None, &[entry(2, 2, "a")]);
                }
                checker.synced(1, 1);
                checker.commits(1, 2);
            },
            |checker| {
                bootstrap_group(checker);
                checker.writes(2, 1, None, &[entry(2, 2, "a")]);
                checker.synced(2, 1);
                checker.starts(2);
                let members = Membership::of_voters(1..=3).encode();
                let bootstrap =
                    Entry { index: 1, term: 1, kind: EntryKind::Members, data: members };
                checker.writes(2, 0, Some(SnapshotMeta::default()), &[bootstrap]);
            },
            |checker| {
                let vote_floor = SnapshotMeta { index: 7, term: 1 };
                checker.recovers(1, RecoveredState { vote_floor, ..found(HardState::default()) });
            },
            // Stale reads and invalid leases.
            |checker| {
                checker.writes(
                    1,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 1, "a"), entry(2, 1, "b")],
                );
                checker.commits(1, 2);
                checker.reads(2, checker.committed(), 1);
            },
            |checker| {
                bootstrap_group(checker);
                checker.in_leader_lease(2, false);
                assert!(!checker.may_be_replaced(1));
                checker.in_leader_lease(3, false);
                assert!(checker.may_be_replaced(1));
                checker.lease_is_wrong(1);
            },
            |checker| {
                bootstrap_group(checker);
                checker.role_changed(2, SoftState { role: Role::Leader, leader: None, term: 3 });
                assert!(checker.may_be_replaced(1) && !checker.may_be_replaced(2));
                checker.lease_is_wrong(1);
            },
            |checker| {
                bootstrap_group(checker);
                checker.hands_over(1, 2);
                assert!(checker.may_be_replaced(1));
                checker.lease_is_wrong(1);
            },
            // Log matching: different data, different previous term.
            |checker| {
                checker.writes(1, 0, Some(SnapshotMeta::default()), &[entry(1, 1, "a")]);
                checker.writes(2, 0, Some(SnapshotMeta::default()), &[entry(1, 1, "b")]);
            },
            |checker| {
                checker.writes(
                    1,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 1, "a"), entry(2, 3, "b")],
                );
                checker.writes(
                    2,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 2, "a"), entry(2, 3, "b")],
                );
            },
            // Commit index: decreased, beyond the log, overwritten.
            |checker| {
                checker.writes(
                    1,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 1, "a"), entry(2, 1, "b")],
                );
                checker.commits(1, 2);
                checker.commits(1, 1);
            },
            |checker| checker.commits(1, 1),
            |checker| {
                checker.writes(
                    1,
                    0,
                    Some(SnapshotMeta::default()),
                    &[entry(1, 1, "a"), entry(2, 1, "b")],
                );
                checker.commits(1, 2);
                checker.writes(1, 1, None, &[entry(2, 2, "c")]);
            },
            // An applied entry is lost in a restart.
            |checker| {
                checker.applies(1, &entry(1, 1, "a"));
                checker.starts(1);
                checker.writes(1, 0, Some(SnapshotMeta::default()), &[]);
            },
            // Leader completeness.
            |checker| {
                checker.writes(1, 0, Some(SnapshotMeta::default()), &[entry(1, 1, "a")]);
                checker.applies(2, &entry(1, 1, "a"));
                checker.applies(2, &entry(2, 1, "b"));
                checker.role_changed(1, SoftState { role: Role::Leader, leader: None, term: 2 });
            },
            |checker| {
                checker.role_changed(1, SoftState { role: Role::Leader, leader: None, term: 3 });
                checker.role_changed(2, SoftState { role: Role::Leader, leader: None, term: 3 });
            },
            // Double votes and forgotten votes.
            |checker| {
                checker.votes(1, 2, 5);
                checker.votes(1, 3, 5);
            },
            |checker| {
                checker.role_changed(1, SoftState { role: Role::Leader, leader: None, term: 3 });
                checker.votes(1, 2, 3);
            },
            |checker| {
                checker.votes(1, 2, 5);
                checker.recovers(1, found(HardState { term: 5, vote: None, commit: 0 }));
            },
            |checker| {
                checker.votes(1, 2, 5);
                checker.recovers(1, found(HardState { term: 4, vote: Some(2), commit: 0 }));
            },
            |checker| {
                checker.role_changed(1, SoftState { role: Role::Follower, leader: None, term: 3 });
                checker.role_changed(1, SoftState { role: Role::Follower, leader: None, term: 2 });
            },
            |checker| {
                checker.applies(1, &entry(1, 1, "a"));
                checker.applies(2, &entry(1, 1, "b"));
            },
            |checker| {
                checker.applies(1, &entry(1, 1, "a"));
                checker.applies(1, &entry(3, 1, "c"));
            },
            |checker| {
                checker.applies(1, &entry(5, 1, "a"));
                checker.restored(1, SnapshotMeta { index: 4, term: 1 });
            },
            |checker| {
                checker.applies(1, &entry(5, 2, "a"));
                checker.restored(2, SnapshotMeta { index: 5, term: 1 });
            },
            |checker| {
                checker.state(1, 50, b"one");
                checker.state(2, 50, b"two");
            },
        ];
        for bad in bad {
            assert_eq!(broken(bad).len(), 1);
        }
    }
}
