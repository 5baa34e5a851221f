//! Lets a change of the function libraries, or the deletion of a user, succeed at each node to
//! which a cluster client sends it; see `shared/repeats.rs`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::Outcome;
use squall_kvserver_core::command::{Call, Reach};
use squall_resp::Frame;

use crate::shared::Repeats;
use crate::{BroadcastRequest, Connection, FrontEnd, Port};

/// How long the first primary may take to give the change to all partitions.
const FIRST_PRIMARY_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a call for the store must go through [`execute`].
#[inline]
pub fn is_sent_to_each_primary(connection: &Connection, call: &Call) -> bool {
    connection.client.port == Port::Cluster
        && call.spec.action.reach == Reach::Shared
        && connection.front.cluster.routing.is_divided(0)
}

pub fn execute(connection: &mut Connection, call: &Call) -> Outcome {
    connection.confirm_access(slice::from_ref(call))?;
    change(connection, &call.args, |connection| {
        Ok(connection.execute_all(&Arc::new(connection.batch(vec![call.clone()])))?.remove(0))
    })
}

/// Has `run` execute a subcommand. If that changes nothing because another node has just run it,
/// returns that node's reply.
pub(super) fn change(
    connection: &mut Connection,
    args: &[Bytes],
    run: impl FnOnce(&mut Connection) -> Outcome,
) -> Outcome {
    let (front, digest) = (connection.front, digest_of(args));
    front.shared.repeats.begin(digest);
    let result = run(connection);
    let has_changed = |reply: &&Frame| !reply.is_error() && **reply != Frame::Integer(0);
    let success = result.as_ref().ok().filter(has_changed);
    front.shared.repeats.end(digest, front.shared.owner.node_id, success);
    match success {
        Some(_) => result,
        None => result.map(|own| reply_of_first_primary(front, digest).unwrap_or(own)),
    }
}

/// Releases may hash differently. In a rolling upgrade the client then gets this node's own reply.
fn digest_of(args: &[Bytes]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (args[1].to_ascii_lowercase(), &args[2..]).hash(&mut hasher);
    hasher.finish()
}

fn reply_of_first_primary(front: &FrontEnd, digest: u64) -> Option<Frame> {
    let started = Instant::now();
    loop {
        let request = BroadcastRequest::RepeatReply { digest, node: front.shared.owner.node_id };
        let results = front.broadcast([request]).remove(0);
        let reply = results.iter().find_map(|result| match result {
            Frame::Array(reply) => reply.first(),
            _ => None,
        });
        let is_running = results.contains(&Repeats::RUNNING);
        if reply.is_some() || !is_running || started.elapsed() >= FIRST_PRIMARY_WAIT {
            return reply.cloned();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
