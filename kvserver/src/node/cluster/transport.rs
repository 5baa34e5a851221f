//! Raft's transport: sends and receives its messages, with what the nodes report in each batch.
//!
//! Each group has its own. Only the root's sets the node's origin, its log clock and the sites.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use squall_api::partitions::{GENERATION_SHIFT, GroupId};
use squall_raft::core::types::{NodeId, Term};
use squall_raft::core::{self, Membership, Message};
use squall_raft::group::{Sent, SnapshotTransfer, Transport};
use squall_rpc::proto::raft::MessageBatch;
use squall_rpc::proto::raft::message::Body;

use super::clock::{Clock, Readings};
use super::disk_admission::DiskAdmission;
use super::leader_watch::LeaderWatch;
use super::members::Members;
use super::origin::{Lineage, Origins, is_second_bootstrap};
use super::pace::Copies;
use super::peers::Peers;
use super::sites::Sites;
use super::snapshots::{self, ChunkSizes};
use super::wire;
use crate::node::notify::Notify;
use crate::node::replica::{Gauges, RaftGroup, TierSlot};

pub(crate) struct RaftTransport {
    pub group: GroupId,
    /// The epoch of the replica's assignment.
    pub epoch: u64,
    /// This member votes also while it is empty; see `Raft::vote_by_incarnation`.
    pub votes_by_incarnation: bool,
    pub peers: Arc<Peers>,
    pub members: Arc<Members>,
    pub sites: Arc<Sites>,
    pub disks: Arc<DiskAdmission>,
    pub clock: Arc<Clock>,
    pub origins: Arc<Origins>,
    pub leader_watch: LeaderWatch,
    pub chunk_sizes: ChunkSizes,
    pub copies: Arc<Copies>,
    pub tier: TierSlot,
    pub gauges: Arc<Gauges>,
    pub changes: Arc<Notify>,
}

impl RaftTransport {
    /// Sends an empty batch, and thus this node's address, to the members.
    pub fn announce(&self, members: &Membership) {
        for id in members.ids() {
            let _ = self.send(id, Vec::new());
        }
    }

    /// Passes a peer's messages to the group, unless the peer has started from another state.
    pub fn receive(&self, group: &RaftGroup, from: NodeId, batch: MessageBatch) {
        let Lineage { origin, is_receiver_unbound } = Lineage::from_wire(batch.group);
        let leader_incarnation = leader_incarnation(&batch);
        if let Some(incarnation) = leader_incarnation {
            if is_receiver_unbound
                && is_second_bootstrap(&self.members.get(), self.origins.id, from, incarnation)
            {
                return self.origins.refuse_second_bootstrap(from);
            }
            if self.group.is_root() {
                self.origins.follow(group, origin);
            }
        }
        if !self.origins.admit(from, origin) {
            return;
        }
        if leader_incarnation.is_some() {
            self.leader_watch.record_message_of_leader();
        }
        self.peers.learn_announced(from, &batch.sender_address);
        self.disks.record(from, batch.disk_full);
        let readings = Readings { wall_ms: batch.wall_ms, log_time_ms: batch.log_time_ms };
        if self.group.is_root() {
            let state = group.soft_state();
            let leader_term = (state.leader == Some(from)).then_some(state.term);
            self.clock.receive(from, readings, leader_term);
            // The sender announces itself because it misses the leader, and maybe its clock.
            if batch.messages.is_empty() && state.leader == Some(group.id()) {
                group.unquiesce();
            }
        } else if readings.wall_ms != 0 {
            self.clock.receive(from, readings, None);
        }
        // A candidate that was restored counts the vote of any disk, also of one that has lost
        // data.
        let withholds_vote = self.votes_by_incarnation && is_receiver_unbound;
        let refuses_entries = self.refuses_entries(group);
        for message in batch.messages {
            if !self.is_own_generation(group, message.term) {
                continue;
            }
            // To Raft that is a lost message, which the leader sends again.
            if refuses_entries && matches!(message.body, Some(Body::Append(_))) {
                continue;
            }
            if withholds_vote && matches!(message.body, Some(Body::PreVote(_) | Body::Vote(_))) {
                continue;
            }
            match wire::from_wire(message) {
                Some(message) => group.receive(from, message),
                None => log::warn!(
                    "node {from} sent a message of a kind that this release does not know"
                ),
            }
        }
    }

    /// Whether a message is not from before a rebuild of the partition, nor from after one that has
    /// ended this replica's assignment. Old replicas could otherwise elect a leader among
    /// themselves in a new term, which would overwrite the new log.
    #[inline]
    fn is_own_generation(&self, group: &RaftGroup, term: Term) -> bool {
        let generation = term >> GENERATION_SHIFT;
        let is_current = || generation >= group.term() >> GENERATION_SHIFT;
        generation <= self.epoch && (generation == self.epoch || is_current())
    }

    /// Whether more entries would exceed `hot_bytes_max`.
    #[inline]
    fn refuses_entries(&self, group: &RaftGroup) -> bool {
        self.tier.get().is_some_and(|tier| {
            let unsaved_bytes = tier.paced_bytes.load(Relaxed);
            let own_bytes = self.gauges.tier.lock().unsaved.paced_bytes + group.unapplied_bytes();
            tier.write_budget().refuses_entries(unsaved_bytes, own_bytes, self.disks.is_own_short())
        })
    }
}

/// Returns the sender's incarnation if it leads.
fn leader_incarnation(batch: &MessageBatch) -> Option<u64> {
    batch.messages.iter().find_map(|message| match message.body {
        Some(Body::Append(_) | Body::Heartbeat(_)) => Some(message.incarnation),
        _ => None,
    })
}

impl Transport for RaftTransport {
    fn members_changed(&self, members: &Membership) {
        self.members.set(members);
        if self.group.is_root() {
            self.sites.set_members(self.members.get());
        }
        self.peers.learn_members(members);
        self.copies.keep_learners(members);
        self.changes.notify();
    }

    fn leader_changed(&self) {
        self.changes.notify();
    }

    fn is_disk_full(&self, peer: NodeId) -> bool {
        self.disks.is_short(peer)
    }

    fn send(&self, to: NodeId, messages: Vec<Message>) -> Sent {
        // The winner of a partition's election may have no message of the root yet.
        let is_vote = |message: &Message| matches!(message.body, core::Body::VoteReply { .. });
        let has_clocks = self.group.is_root() || messages.iter().any(is_vote);
        let Readings { wall_ms, log_time_ms } =
            if has_clocks { self.clock.readings() } else { Readings::default() };
        let is_receiver_unbound = self.members.is_unbound(to);
        let header = MessageBatch {
            group: Lineage { origin: self.origins.own(), is_receiver_unbound }.to_wire(),
            disk_full: self.disks.is_own_short(),
            sender_address: self.peers.own_encoded_address(),
            wall_ms,
            log_time_ms,
            ..MessageBatch::default()
        };
        self.peers.send(to, &header, messages)
    }

    fn send_snapshot(&self, to: NodeId, transfer: SnapshotTransfer) {
        if let Some(client) = self.peers.client(to) {
            let ChunkSizes { local_bytes, remote_bytes } = self.chunk_sizes;
            let chunk_bytes = if self.sites.is_standby(to) { remote_bytes } else { local_bytes };
            // A voter that lags may be needed for the next commit.
            let is_copy = !self.group.is_root() && !self.members.get().is_voter(to);
            let copy = is_copy.then(|| self.copies.begin(to, transfer.header.total_bytes));
            snapshots::start_sending(client, self.group, to, transfer, chunk_bytes, copy);
        }
    }
}
