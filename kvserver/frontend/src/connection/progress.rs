//! Compares how far the nodes have applied the logs of the groups that have keys.

use squall_api::partitions::GroupId;
use squall_resp::Frame;

use crate::shared::integers;
use crate::{BroadcastRequest, EntryId, FrontEnd};

/// For each group, the last entry that any node had applied at the first poll.
#[derive(Default)]
pub(crate) struct Goal(Vec<EntryId>);

/// One node's response to [`Goal::poll`].
pub(crate) struct NodeProgress {
    pub has_reached_goal: bool,
    /// The results of the further requests.
    pub numbers: Vec<i64>,
}

impl Goal {
    pub fn entries(&self) -> &[EntryId] {
        &self.0
    }

    /// Sends one broadcast, and returns the progress of each node that responds. Each of `further`
    /// has a number as its result. After a split the goal is set again, since the parent retires.
    pub fn poll(&mut self, front: &FrontEnd, further: &[BroadcastRequest]) -> Vec<NodeProgress> {
        let groups = front.cluster.routing.groups();
        let requests = groups.iter().map(|group| BroadcastRequest::AppliedIndex(*group));
        let broadcast = BroadcastRequest::encode_all(requests.chain(further.iter().cloned()));
        let mut responses = front.cluster.broadcaster.broadcast(&broadcast);
        responses.push(front.shared.respond(&broadcast));
        let numbers_of = |response: &Frame| match response {
            Frame::Array(results) => Some(Vec::from_iter(integers(results))),
            _ => None,
        };
        let mut nodes = Vec::from_iter(responses.iter().filter_map(numbers_of));
        nodes.retain(|numbers| numbers.len() >= groups.len());
        if !has_groups(&self.0, &groups) {
            let furthest = |at| nodes.iter().map(|numbers: &Vec<i64>| numbers[at] as u64).max();
            let entry = |(at, group): (usize, &GroupId)| EntryId {
                group: *group,
                index: furthest(at).unwrap_or(0),
            };
            self.0 = groups.iter().enumerate().map(entry).collect();
        }
        let progress = |mut applied: Vec<i64>| NodeProgress {
            numbers: applied.split_off(groups.len()),
            has_reached_goal: self.0.iter().zip(applied).all(|(goal, at)| at as u64 >= goal.index),
        };
        nodes.into_iter().map(progress).collect()
    }
}

/// Whether `entries` has one for each of `groups`, in their order.
pub(crate) fn has_groups(entries: &[EntryId], groups: &[GroupId]) -> bool {
    entries.iter().map(|entry| &entry.group).eq(groups)
}
