//! Membership changes and leadership transfer (dissertation, 4 and 3.10), including bugs of other
//! implementations.

use bytes::Bytes;
use squall_raft_core::types::{Entry, EntryKind, HardState, NodeId, SnapshotMeta};
use squall_raft_core::{
    Body, ChangeError, Config, MemberChange, Membership, MembershipError, Message, ProgressState,
    Raft, Role, TransferError,
};

use crate::network::Network;

fn add(id: NodeId) -> MemberChange {
    MemberChange::AddLearner { id, address: Bytes::from(format!("host-{id}")), incarnation: 0 }
}

fn promote(id: NodeId) -> MemberChange {
    MemberChange::Promote { id }
}

fn remove(id: NodeId) -> MemberChange {
    MemberChange::Remove { id }
}

/// Nodes 1 to `size`. The first `initial_members` form the group, with bound incarnations.
fn founded(size: u64, initial_members: u64) -> (Network, NodeId) {
    let mut network = Network::founded(size, initial_members, 7, |_| ());
    let leader = network.elect();
    for _ in 0..3 {
        network.round();
    }
    (network, leader)
}

fn members(network: &Network) -> String {
    network.members().to_string()
}

/// Runs a change on `leader` to completion.
fn change(network: &mut Network, leader: NodeId, changes: &[MemberChange]) {
    network.raft(leader).change_members(changes).unwrap();
    network.drain(leader);
    for _ in 0..5 {
        network.round();
    }
}

#[test]
fn learner_gets_one_batch_per_round_trip_also_after_a_loss() {
    let (mut network, leader) = founded(2, 1);
    change(&mut network, leader, &[add(2)]);
    let write = |network: &mut Network| {
        network.propose(leader, "a");
        network.sync(leader, usize::MAX);
        network.flush_deferred();
        network.messages.len()
    };
    assert_eq!([(); 3].map(|()| write(&mut network)), [1, 1, 1]);
    network.settle();
    assert_eq!(network.commands(2).len(), 3);

    write(&mut network);
    network.messages.clear();
    assert_eq!(write(&mut network), 0);
    (0..5).for_each(|_| network.round());
    assert_eq!(network.commands(2).len(), 5);
}

#[test]
fn dissertation_4_2_1_a_learner_gets_the_log_without_a_vote_and_is_promoted_when_it_has_it() {
    let (mut network, leader) = founded(4, 3);
    for n in 0..20 {
        network.propose(leader, &format!("{n}"));
    }
    network.settle();
    network.isolate(4);
    change(&mut network, leader, &[add(4)]);
    assert_eq!(members(&network), "voters 1 2 3, learners 4");
    let refused = network.raft(leader).change_members(&[promote(4)]).unwrap_err();
    assert!(matches!(refused, ChangeError::NotCaughtUp { id: 4, matched: 0, .. }), "{refused}");

    network.heal();
    network.round();
    network.settle();
    assert_eq!(network.node(4).state, network.node(leader).state, "it has applied everything");
    // A learner never campaigns, even without a leader.
    network.isolate(4);
    for _ in 0..50 {
        network.tick(4);
    }
    assert_eq!(network.raft(4).soft_state().role, Role::Follower);
    network.heal();
    network.round();
    change(&mut network, leader, &[promote(4)]);
    assert_eq!(members(&network), "voters 1 2 3 4");
}

#[test]
fn a_learner_counts_neither_for_commitment_nor_for_the_leader_s_own_quorum() {
    let (mut network, leader) = founded(5, 3);
    change(&mut network, leader, &[add(4), add(5)]);
    for id in [1, 2, 3] {
        if id != leader {
            network.isolate(id);
        }
    }
    let before = network.raft(leader).committed();
    network.propose(leader, "for learners only");
    network.settle();
    assert_eq!(network.raft(leader).committed(), before);
    for _ in 0..25 {
        network.tick(leader);
        network.settle();
    }
    assert_ne!(network.raft(leader).soft_state().role, Role::Leader, "two learners are no quorum");
}

#[test]
fn dissertation_4_3_a_change_of_voters_needs_both_majorities_and_ends_by_itself() {
    let (mut network, leader) = founded(5, 3);
    change(&mut network, leader, &[add(4), add(5)]);
    let others: Vec<NodeId> = [1, 2, 3].into_iter().filter(|&id| id != leader).collect();
    // From {1, 2, 3} to {leader, 4, 5}, while the other old voters are unreachable.
    for &id in &others {
        network.isolate(id);
    }
    let changes = [promote(4), promote(5), remove(others[0]), remove(others[1])];
    network.raft(leader).change_members(&changes).unwrap();
    network.drain(leader);
    network.settle();
    let status = network.raft(leader).status();
    assert!(status.membership.is_joint(), "it is in force as soon as it is in the log");
    assert!(status.committed < status.membership_index, "4 and 5 alone do not decide");

    network.heal();
    for _ in 0..5 {
        network.round();
    }
    let status = network.raft(leader).status();
    let expected = Membership::of_voters([leader, 4, 5]).to_string();
    assert_eq!((status.membership.to_string(), members(&network)), (expected.clone(), expected));
    assert_eq!(network.raft(leader).soft_state().role, Role::Leader);
}

#[test]
fn dissertation_4_2_2_a_leader_that_removes_itself_leads_until_that_is_committed_and_hands_over() {
    let (mut network, leader) = founded(3, 3);
    network.raft(leader).change_members(&[remove(leader)]).unwrap();
    network.drain(leader);
    assert_eq!(network.raft(leader).soft_state().role, Role::Leader);
    network.settle();
    assert!(network.node(leader).is_removed, "it knows that it is no member");
    // No tick has passed, so the new leader got `TimeoutNow`.
    let next = network.leader().expect("the old leader has handed over");
    assert_ne!(next, leader);
    network.propose(next, "next");
    network.round();
    assert!(!network.members().contains(leader));
}

#[test]
fn the_last_voter_continues_after_the_leader_is_removed() {
    let (mut network, leader) = founded(2, 2);
    change(&mut network, leader, &[remove(leader)]);
    let other = 3 - leader;
    assert_eq!(network.leader(), Some(other));
    assert!(network.propose(other, "alone"));
    network.round();
    assert_eq!(members(&network), format!("voters {other}"));
    let refused = network.raft(other).change_members(&[remove(other)]).unwrap_err();
    assert_eq!(refused, ChangeError::Membership(MembershipError::NoVoterLeft));
}

/// Only the leader has the entry that removes it when all nodes stop. No other node can win.
#[test]
fn dissertation_4_2_2_a_node_whose_removal_is_not_committed_may_have_to_lead_again() {
    let (mut network, leader) = founded(2, 2);
    let other = 3 - leader;
    network.raft(leader).change_members(&[remove(leader)]).unwrap();
    network.drain(leader);
    while network.raft(leader).membership().is_joint() {
        network.sync(leader, usize::MAX);
        network.sync(other, usize::MAX);
        for message in std::mem::take(&mut network.messages) {
            network.deliver(message);
        }
    }
    network.messages.clear();
    for id in [leader, other] {
        network.crash(id, usize::MAX);
        network.restart(id);
    }
    assert!(network.raft(other).status().last_index < network.raft(leader).status().last_index);
    for _ in 0..60 {
        network.round();
    }
    assert!(network.node(leader).is_removed);
    assert_eq!((network.leader(), members(&network)), (Some(other), format!("voters {other}")));
}

#[test]
fn dissertation_4_2_3_a_removed_node_is_refused_without_disruption() {
    let (mut network, leader) = founded(3, 3);
    let removed = 1 + leader % 3;
    network.isolate(removed);
    change(&mut network, leader, &[remove(removed)]);
    let term = network.raft(leader).soft_state().term;
    network.heal();
    for _ in 0..40 {
        network.round();
        if network.node(removed).is_removed {
            break;
        }
    }
    assert!(network.node(removed).is_removed, "it has asked for a vote and was told");
    assert_eq!(network.raft(leader).soft_state().term, term);
    assert_eq!(network.leader(), Some(leader));
}

#[test]
fn a_removed_learner_is_notified() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    change(&mut network, leader, &[remove(4)]);
    assert!(network.node(4).is_removed);
}

/// The single-server change bug (raft-dev, 2015): successive leaders make changes unknown to each
/// other. A leader prevents it by first committing an entry of its own term.
#[test]
fn raft_dev_2015_a_new_leader_changes_nothing_before_it_has_committed_in_its_term() {
    let (mut network, first) = founded(5, 4);
    let others: Vec<NodeId> = [1, 2, 3, 4].into_iter().filter(|&id| id != first).collect();
    let second = others[0];
    // The first leader adds 5 while it is isolated.
    network.isolate(first);
    assert!(network.change_members(first, &[add(5)]));
    network.settle();
    // The second leader has committed nothing yet.
    network.hold = Some(second);
    network.elect_instead(second);
    let refused = network.raft(second).change_members(&[remove(first)]).unwrap_err();
    assert_eq!(refused, ChangeError::NotReady);
    network.hold = None;
    network.heal();
    for _ in 0..5 {
        network.round();
    }
    let leader = network.elect();
    change(&mut network, leader, &[add(5)]);
    assert_eq!(
        members(&network),
        "voters 1 2 3 4, learners 5",
        "what was never committed is rolled back"
    );
}

#[test]
fn a_configuration_that_is_cut_away_is_no_longer_in_force() {
    let (mut network, old) = founded(4, 3);
    network.isolate(old);
    assert!(network.change_members(old, &[add(4)]));
    assert!(network.raft(old).membership().contains(4));
    let next = 1 + old % 3;
    network.elect_instead(next);
    network.propose(next, "other history");
    network.settle();
    network.heal();
    network.round();
    assert!(!network.raft(old).membership().contains(4));
    assert_eq!(members(&network), "voters 1 2 3");
}

#[test]
fn one_change_at_a_time() {
    let (mut network, leader) = founded(5, 3);
    network.raft(leader).change_members(&[add(4)]).unwrap();
    assert_eq!(network.raft(leader).change_members(&[add(5)]).unwrap_err(), ChangeError::UnderWay);
    network.drain(leader);
    network.settle();
    network.raft(leader).change_members(&[add(5)]).unwrap();
}

/// etcd#12582, etcd#13466: leaving a joint configuration twice, or again after a restart.
#[test]
fn a_crash_in_the_middle_of_a_change_neither_repeats_nor_loses_it() {
    for crash_all in [false, true] {
        let (mut network, leader) = founded(4, 3);
        change(&mut network, leader, &[add(4)]);
        let removed = 1 + leader % 3;
        network.raft(leader).change_members(&[promote(4), remove(removed)]).unwrap();
        network.drain(leader);
        // All disks get the joint configuration, but the leader dies before the acknowledgements.
        for id in network.ids() {
            network.sync(id, usize::MAX);
        }
        for message in std::mem::take(&mut network.messages) {
            network.deliver(message);
        }
        for id in network.ids() {
            network.sync(id, usize::MAX);
        }
        network.messages.clear();
        let dead = if crash_all { network.ids() } else { vec![leader] };
        for &id in &dead {
            network.crash(id, usize::MAX);
        }
        for &id in &dead {
            network.restart(id);
        }
        for _ in 0..60 {
            network.round();
        }
        let expected: Vec<NodeId> = [1, 2, 3, 4].into_iter().filter(|&id| id != removed).collect();
        assert_eq!(members(&network), Membership::of_voters(expected).to_string());
        let entries = network.committed.values();
        let settled = entries.filter(|e| {
            squall_raft_core::Membership::decode(&e.data)
                .is_some_and(|m| !m.contains(removed) && m.contains(4))
        });
        assert_eq!(settled.count(), 1, "left once");
    }
}

#[test]
fn a_snapshot_carries_the_members_and_a_node_restarts_with_them() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    network.isolate(4);
    change(&mut network, leader, &[]);
    for n in 0..10 {
        network.propose(leader, &format!("{n}"));
        network.settle();
    }
    network.compact(leader, 0);
    assert_eq!(network.node(leader).disk.entries, vec![]);
    network.heal();
    for _ in 0..5 {
        network.round();
    }
    assert_eq!(network.node(4).disk.snapshot, network.node(leader).disk.snapshot);
    assert_eq!(network.raft(4).membership().to_string(), "voters 1 2 3, learners 4");
    for id in network.ids() {
        network.crash(id, usize::MAX);
        network.restart(id);
        assert_eq!(network.raft(id).membership().to_string(), "voters 1 2 3, learners 4");
    }
}

/// openraft's FAQ, sofa-jraft#1000, RedisRaft#2: a wiped node has forgotten its votes and entries.
#[test]
fn a_wiped_node_is_refused_under_its_old_id_and_counts_for_nothing() {
    let (mut network, leader) = founded(3, 3);
    let wiped = 1 + leader % 3;
    let third = 1 + wiped % 3;
    // Only the leader and the node to be wiped have the entry.
    network.isolate(third);
    network.propose(leader, "acknowledged");
    network.settle();
    let last = network.raft(leader).committed();
    network.crash(wiped, usize::MAX);
    network.wipe(wiped);
    // Restarted with its original settings, the node bootstraps again.
    let entry = network.committed[&1].clone();
    network.nodes.get_mut(&wiped).unwrap().disk.entries.push(entry);
    network.nodes.get_mut(&wiped).unwrap().disk.hard_state.term = 1;
    network.crash(leader, usize::MAX);
    network.restart(wiped);
    network.heal();
    for _ in 0..60 {
        network.round();
    }
    assert_eq!(
        network.leader(),
        None,
        "the wiped node's vote would elect one that lacks an acknowledged entry"
    );

    network.restart(leader);
    for _ in 0..60 {
        network.round();
    }
    assert!(network.node(wiped).is_removed);
    let leader = network.leader().expect("two of three are a quorum");
    assert!(network.raft(leader).committed() > last);

    // It comes back as another member under the same id.
    change(&mut network, leader, &[remove(wiped)]);
    change(&mut network, leader, &[add(wiped)]);
    network.wipe(wiped);
    network.restart(wiped);
    for _ in 0..5 {
        network.round();
    }
    change(&mut network, leader, &[promote(wiped)]);
    assert_eq!(members(&network), "voters 1 2 3");
    assert!(network.agrees());
    let incarnation = network.node(wiped).disk.incarnation;
    assert_eq!(network.members().get(wiped).unwrap().incarnation, incarnation);
}

/// A refusal that was in flight when the node was added again must not stop it.
#[test]
fn a_node_that_was_added_again_ignores_an_old_refusal() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    network.raft(leader).change_members(&[remove(4)]).unwrap();
    network.drain(leader);
    let mut refusals = Vec::new();
    for _ in 0..10 {
        for id in [1, 2, 3] {
            network.sync(id, usize::MAX);
        }
        for message in std::mem::take(&mut network.messages) {
            match message.body {
                Body::Refused { .. } => refusals.push(message),
                _ => network.deliver(message),
            }
        }
    }
    assert_eq!(refusals.len(), 1);
    change(&mut network, leader, &[add(4)]);
    network.deliver(refusals.remove(0));
    network.round();
    assert!(!network.node(4).is_removed);
    assert_eq!(network.node(4).state, network.node(leader).state);
}

/// The response would bind the old incarnation and lock out the new one.
#[test]
fn an_answer_of_a_removed_member_is_not_taken_for_its_successors() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    let mut late = Vec::new();
    while late.is_empty() {
        network.propose(leader, "answered late");
        network.flush_deferred();
        for id in 1..=4 {
            network.drain(id);
            network.sync(id, usize::MAX);
        }
        for message in std::mem::take(&mut network.messages) {
            match message.body {
                Body::AppendAccepted { .. } if message.from == 4 => late.push(message),
                _ => network.deliver(message),
            }
        }
    }
    change(&mut network, leader, &[remove(4)]);
    network.wipe(4);
    change(&mut network, leader, &[add(4)]);
    late.into_iter().for_each(|message| network.deliver(message));
    network.settle();
    network.restart(4);
    for _ in 0..5 {
        network.round();
    }
    assert!(!network.node(4).is_removed);
    assert_eq!(network.node(4).state, network.node(leader).state);
}

/// A refusal of the late response would reach the new member.
#[test]
fn late_response_of_an_earlier_member_is_not_refused() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    let incarnation = network.node(4).disk.incarnation;
    change(&mut network, leader, &[remove(4)]);
    network.wipe(4);
    network.restart(4);
    change(&mut network, leader, &[add(4)]);
    network.settle();
    let term = network.raft(leader).soft_state().term;
    for body in [Body::AppendAccepted { matched: 1 }, Body::HeartbeatReply { context: 0 }] {
        network.deliver(Message { from: 4, to: leader, incarnation, term, body });
        network.sync(leader, usize::MAX);
    }
    let is_refusal = |message: &Message| matches!(message.body, Body::Refused { .. });
    assert!(!network.messages.iter().any(is_refusal));

    // The same disk is refused if it responds to a later round.
    let body = Body::HeartbeatReply { context: 1000 };
    network.deliver(Message { from: 4, to: leader, incarnation, term, body });
    network.sync(leader, usize::MAX);
    assert!(network.messages.iter().any(is_refusal));
}

/// A later leader does not know when the id was added.
#[test]
fn later_leader_refuses_no_late_message_of_an_earlier_member() {
    let (mut network, first) = founded(4, 3);
    change(&mut network, first, &[add(4)]);
    let incarnation = network.node(4).disk.incarnation;
    let term = network.raft(first).soft_state().term;
    change(&mut network, first, &[remove(4)]);
    network.wipe(4);
    network.restart(4);
    change(&mut network, first, &[add(4)]);
    network.settle();
    let leader = first % 3 + 1;
    assert!(network.transfer(first, Some(leader)));
    network.settle();
    assert!(network.raft(leader).soft_state().term > term);
    for body in [Body::AppendAccepted { matched: 1 }, Body::HeartbeatReply { context: 1000 }] {
        network.deliver(Message { from: 4, to: leader, incarnation, term, body });
        network.sync(leader, usize::MAX);
    }
    assert!(!network.messages.iter().any(|message| matches!(message.body, Body::Refused { .. })));
}

/// The late response would bind the old incarnation before the new one has started.
#[test]
fn later_leader_binds_no_incarnation_from_an_earlier_term() {
    for (body, terms_ahead) in [
        (Body::AppendAccepted { matched: 1 }, 0),
        (Body::HeartbeatReply { context: 1000 }, 0),
        (Body::PreVoteReply { granted: true }, 1),
    ] {
        let (mut network, first) = founded(4, 3);
        change(&mut network, first, &[add(4)]);
        let incarnation = network.node(4).disk.incarnation;
        let term = network.raft(first).soft_state().term + terms_ahead;
        change(&mut network, first, &[remove(4)]);
        network.wipe(4);
        change(&mut network, first, &[add(4)]);
        let leader = first % 3 + 1;
        assert!(network.transfer(first, Some(leader)));
        network.settle();
        network.deliver(Message { from: 4, to: leader, incarnation, term, body });
        network.round();
        network.restart(4);
        for _ in 0..5 {
            network.round();
        }
        assert!(!network.node(4).is_removed);
        assert_eq!(network.node(4).state, network.node(leader).state);
    }
}

/// The refusal may be meant for an earlier member with the same id.
#[test]
fn a_node_that_waits_to_be_added_is_stopped_only_if_another_has_its_id() {
    for id_is_taken in [false, true] {
        let (mut network, leader) = founded(4, 3);
        let (term, body) = (
            network.raft(leader).soft_state().term,
            Body::Refused { members_index: 1, id_is_taken },
        );
        network.deliver(Message { from: leader, to: 4, incarnation: 0, term, body });
        network.settle();
        assert_eq!(network.node(4).is_removed, id_is_taken);
    }
}

/// The candidate may be a wiped initial member, and the two would form a second group.
#[test]
fn a_joining_node_does_not_vote() {
    let (mut network, _) = founded(4, 3);
    let (last_index, last_term) = (100, 40);
    for body in [
        Body::PreVote { last_index, last_term },
        Body::Vote { last_index, last_term, transfer: false },
        Body::Vote { last_index, last_term, transfer: true },
    ] {
        network.deliver(Message { from: 2, to: 4, incarnation: 0, term: 50, body });
        network.drain(4);
        network.sync(4, usize::MAX);
    }
    assert!(network.messages.is_empty(), "{:?}", network.messages);
}

/// Node 3 has missed the start of the group, and node 2 is down. Its vote counts only if the first
/// configuration names its disk.
#[test]
fn empty_member_elects_a_leader_by_its_incarnation() {
    for (named, role) in [(33, Role::Leader), (0, Role::PreCandidate), (99, Role::PreCandidate)] {
        let start = |id, snapshot: SnapshotMeta, members| {
            let mut config = Config::new(id);
            (config.incarnation, config.joining, config.cautious_start) = (11 * id, true, false);
            let hard_state = HardState { term: snapshot.term, vote: None, commit: snapshot.index };
            let mut raft = Raft::new(config, hard_state, snapshot, members, Vec::new()).unwrap();
            raft.vote_by_incarnation();
            raft
        };
        let members = Membership::of_voters(1..=3).bound(&[(1, 11), (2, 22), (3, named)]);
        let mut candidate = start(1, SnapshotMeta { index: 9, term: 1 }, members);
        let mut empty = start(3, SnapshotMeta::default(), Membership::default());
        let pass = |from: &mut Raft, to: &mut Raft| {
            let id = to.id();
            while let Some(ready) = from.ready(0) {
                if ready.seq != 0 {
                    from.persisted(ready.seq);
                }
                let messages = ready.messages.into_iter().chain(ready.messages_after_persist);
                for message in messages.filter(|message| message.to == id) {
                    to.step(message).unwrap();
                }
            }
        };
        candidate.campaign_now();
        for _ in 0..2 {
            pass(&mut candidate, &mut empty);
            pass(&mut empty, &mut candidate);
        }
        assert_eq!(candidate.soft_state().role, role, "{named}");
    }
}

/// The initial configuration lists its id for another disk. Two such nodes would restart the log.
#[test]
fn a_node_that_reads_the_beginning_of_the_log_is_no_voter_of_that_time() {
    let mut network = Network::founded(3, 3, 7, |config| config.joining = config.id == 3);
    let leader = network.elect();
    for _ in 0..3 {
        network.round();
    }
    change(&mut network, leader, &[remove(3)]);
    network.wipe(3);
    network.restart(3);
    let (term, bootstrap) = (network.raft(leader).soft_state().term, Membership::of_voters(1..=3));
    let entries =
        vec![Entry { index: 1, term: 1, kind: EntryKind::Members, data: bootstrap.encode() }];
    let body = Body::Append { prev_index: 0, prev_term: 0, entries, commit: 1 };
    network.deliver(Message { from: leader, to: 3, incarnation: 0, term, body });
    network.drain(3);
    network.sync(3, usize::MAX);
    assert!(network.raft(3).membership().is_voter(3));
    network.messages.clear();
    for _ in 0..100 {
        network.tick(3);
    }
    let body = Body::Vote { last_index: 1, last_term: 1, transfer: true };
    network.deliver(Message { from: 2, to: 3, incarnation: 0, term: term + 1, body });
    network.drain(3);
    network.sync(3, usize::MAX);
    assert!(network.messages.is_empty(), "{:?}", network.messages);
}

#[test]
fn dissertation_3_10_a_transfer_waits_for_the_target_to_catch_up_and_takes_no_proposals_meanwhile()
{
    let (mut network, leader) = founded(3, 3);
    let target = 1 + leader % 3;
    network.isolate(target);
    network.propose(leader, "missed");
    network.settle();
    let term = network.raft(leader).soft_state().term;
    assert!(network.transfer(leader, Some(target)));
    assert!(!network.propose(leader, "too late"));
    network.settle();
    assert_eq!(network.leader(), Some(leader), "the target lacks an entry");
    network.heal();
    network.tick(leader);
    network.settle();
    assert_eq!(network.leader(), Some(target), "despite the old leader's lease");
    assert_eq!(network.raft(target).soft_state().term, term + 1);
    assert!(network.propose(target, "taken over"));
}

#[test]
fn a_transfer_to_a_node_that_does_not_answer_is_given_up_after_an_election_timeout() {
    let (mut network, leader) = founded(3, 3);
    let target = 1 + leader % 3;
    network.crash(target, usize::MAX);
    assert!(network.transfer(leader, Some(target)));
    let other = 1 + target % 3;
    let refused = network.raft(leader).transfer_leadership(Some(other)).unwrap_err();
    assert_eq!(refused, TransferError::UnderWay { to: target });
    for _ in 0..10 {
        assert!(!network.propose(leader, "waits"));
        network.round();
    }
    assert!(network.propose(leader, "next"));
    network.round();
    assert_eq!(network.leader(), Some(leader));
}

#[test]
fn a_transfer_goes_to_another_voter_only_and_by_default_to_the_one_that_is_furthest() {
    let (mut network, leader) = founded(4, 3);
    change(&mut network, leader, &[add(4)]);
    for to in [4, leader, 9] {
        let refused = network.raft(leader).transfer_leadership(Some(to)).unwrap_err();
        assert_eq!(refused, TransferError::NotAVoter { to });
    }
    let (behind, ahead) = (1 + leader % 3, 1 + (leader + 1) % 3);
    network.isolate(behind);
    network.propose(leader, "missed by one");
    network.settle();
    network.heal();
    assert_eq!(network.raft(leader).transfer_leadership(None), Ok(ahead));
}

/// A delayed `TimeoutNow`.
#[test]
fn a_stale_timeout_now_changes_nothing() {
    let (mut network, leader) = founded(3, 3);
    let target = 1 + leader % 3;
    assert!(network.transfer(leader, Some(target)));
    let late: Vec<_> = std::mem::take(&mut network.messages);
    let late =
        late.into_iter().find(|m| m.body == Body::TimeoutNow).expect("the target has everything");
    let third = 1 + target % 3;
    network.crash(leader, usize::MAX);
    network.elect_instead(third);
    network.restart(leader);
    network.round();
    let term = network.raft(third).soft_state().term;
    network.deliver(late);
    network.settle();
    assert_eq!((network.leader(), network.raft(third).soft_state().term), (Some(third), term));
}

/// hashicorp/raft#503, tikv#17363: a leader with a hung disk sends heartbeats but applies nothing.
#[test]
fn a_leader_whose_disk_hangs_gives_leadership_to_one_whose_disk_does_not() {
    let (mut network, leader) = founded(3, 3);
    network.propose(leader, "on two disks of three");
    // Its own disk does nothing from now on.
    for _ in 0..40 {
        for id in network.ids() {
            network.tick(id);
        }
        for _ in 0..10 {
            for message in std::mem::take(&mut network.messages) {
                network.deliver(message);
            }
            for id in network.ids() {
                if id != leader {
                    network.sync(id, usize::MAX);
                }
            }
        }
        if network.leader() != Some(leader) {
            break;
        }
    }
    let next = network.leader().expect("it was handed over");
    assert_ne!(next, leader);
    assert!(network.propose(next, "next"));
}

#[test]
fn a_leader_whose_disk_is_no_slower_than_the_others_keeps_leadership() {
    let (mut network, leader) = founded(3, 3);
    network.propose(leader, "on no disk yet");
    for _ in 0..30 {
        for id in network.ids() {
            network.tick(id);
        }
        for _ in 0..5 {
            for message in std::mem::take(&mut network.messages) {
                network.deliver(message);
            }
        }
    }
    assert_eq!(network.leader(), Some(leader));
    assert_eq!(network.raft(leader).status().transfer, None);
}

#[test]
fn step_down_picks_the_most_up_to_date_voter() {
    let (mut network, leader) = founded(3, 3);
    network.raft(leader).step_down();
    network.drain(leader);
    network.settle();
    assert!(network.leader().is_some_and(|next| next != leader));
}

#[test]
fn a_new_member_far_behind_is_sent_a_snapshot_and_then_entries() {
    let (mut network, leader) = founded(4, 3);
    for n in 0..30 {
        network.propose(leader, &format!("{n}"));
        network.settle();
    }
    network.compact(leader, 0);
    change(&mut network, leader, &[add(4)]);
    let status = network.raft(leader).status();
    let peer = status.peers.iter().find(|peer| peer.id == 4).unwrap();
    assert_eq!((peer.state, peer.matched), (ProgressState::Replicate, status.last_index));
}

#[test]
fn demoted_leader_hands_over_without_an_election_timeout_and_stays_a_learner() {
    let (mut network, old) = founded(6, 3);
    change(&mut network, old, &[add(4), add(5), add(6)]);
    network.propose(old, "before");
    network.raft(old).replace_voters(&[4, 5, 6]).unwrap();
    network.drain(old);
    network.settle();
    let new = network.leader().unwrap();
    assert!(new >= 4, "node {new} leads");
    network.propose(new, "after");
    (0..3).for_each(|_| network.round());
    assert_eq!(members(&network), "voters 4 5 6, learners 1 2 3");
    assert_eq!(network.commands(old), ["before", "after"]);
}

#[test]
fn next_leader_completes_a_swap_and_removes_no_member() {
    let (mut network, old) = founded(6, 3);
    change(&mut network, old, &[add(4), add(5), add(6)]);
    network.raft(old).replace_voters(&[4, 5, 6]).unwrap();
    // The joint configuration reaches only the old voters, so it cannot be committed yet.
    (4..=6).for_each(|id| network.isolate(id));
    network.drain(old);
    network.settle();
    network.heal();
    network.isolate(old);
    (0..100).for_each(|_| network.round());
    assert_eq!(members(&network), "voters 4 5 6, learners 1 2 3");
    assert!(network.leader().is_some_and(|leader| leader >= 4));
}
