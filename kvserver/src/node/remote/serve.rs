//! Responds to the poll of a node that lacks a partition.

use std::time::Instant;

use bytes::Bytes;
use squall_api::partitions::Partition;
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Owner, is_large_message};
use squall_raft::core::types::NodeId;
use squall_rpc::{Status, proto};

use super::view::Remote;
use super::wire::{CONFIRM_TIMEOUT, HOLD, Mode, Poll, Response};
use crate::node::replica::Barrier;
use crate::node::shared::Shared;

/// `own` is this node's replica if it serves, and `children` are those that this node knows of.
/// The notices have at most `bytes_max`. Blocks for up to [`HOLD`] or [`CONFIRM_TIMEOUT`].
pub(crate) fn serve_poll(
    (own, remote): (Option<&Shared>, &Remote),
    children: &[Partition],
    from: NodeId,
    request: Bytes,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let poll: Poll = proto::decode(request)?;
    let mut response = match own {
        Some(own) => respond(own, &poll, Owner { node_id: from, run: poll.run }, bytes_max),
        None => remote.leader_hint(),
    };
    response.children = children.iter().map(|child| child.encode().to_vec().into()).collect();
    let is_large = is_large_message(prost::Message::encoded_len(&response));
    Ok(offload_if(is_large, || proto::encode(&response)))
}

fn respond(own: &Shared, poll: &Poll, node: Owner, bytes_max: usize) -> Response {
    let Shared { group, backlog, .. } = own;
    let before = group.soft_state();
    let leads = before.leader == Some(own.id);
    // Another leader's position means nothing here. The node starts again from the present.
    let key = poll.keys.filter(|_| leads).map(|cursor| {
        let end = backlog.want_keys();
        if cursor.term == before.term { cursor.position } else { end }
    });
    let is_new_to_keys = poll.keys.is_some_and(|cursor| cursor.term != before.term);
    let mut is_confirmed = false;
    match poll.mode() {
        Mode::Hold if leads && !is_new_to_keys => backlog.wait(node, poll.index, key, HOLD),
        Mode::Confirm if leads => {
            let deadline = Instant::now() + CONFIRM_TIMEOUT;
            is_confirmed = own.barriers.wait(group, Barrier::Linearizable, deadline);
        }
        Mode::Search => group.unquiesce(),
        Mode::Now | Mode::Ping | Mode::Hold | Mode::Confirm => {}
    }
    let now = group.soft_state();
    let has_led = leads && now.term == before.term && now.leader == before.leader;
    let has_events = !matches!(poll.mode(), Mode::Ping | Mode::Search);
    let applied = group.applied();
    let page = has_events.then(|| backlog.notices(node, poll.index, applied, bytes_max));
    let is_complete = page.as_ref().is_some_and(|page| page.last_index >= applied);
    Response {
        term: now.term,
        leader: own.unless_lost(now.leader),
        members: own.members.get().ids().collect(),
        children: Vec::new(),
        notices: page.map(Into::into),
        figures: has_led.then(|| own.gauges.figures()),
        keys: key.filter(|_| has_led && has_events).map(|first| backlog.keys(node, first).into()),
        is_confirmed: is_confirmed && has_led && is_complete,
    }
}
