//! Orders what a node does outside the log after the writes that its clients have completed.
//!
//! A follower replies to a write before it has applied it. Only the requests that could observe the
//! difference wait here, so other writes take no longer.

use std::time::{Duration, Instant};

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Batch, Call, Local, flag};

use super::Connection;
use super::local::pubsub;

/// A node that lags further must not hold up the clients of the others.
const LAG_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Connection<'_> {
    /// Precedes a command of the connection.
    pub(super) fn wait_for_own_writes(&self, call: &Call) {
        // A client that waits for a PONG expects all earlier pushes before it.
        if call.spec.has(flag::CATCH_UP) || (call.spec.is(Local::Ping) && self.receives_pushes()) {
            self.front.cluster.catch_up();
        }
    }

    /// Follows a write, and precedes its replies.
    pub(super) fn settle(&mut self, write: &Batch) {
        if self.caching.is_on() || self.subscriptions.is_listening() {
            self.front.cluster.catch_up();
        }
        if write.has(flag::LUA | flag::PUBSUB) {
            self.has_logged_messages = true;
            if self.front.hub.is_monitored() {
                // Each node shows the commands of a script when it applies them.
                self.wait_for_nodes(vec![array!["monitors"]]);
            }
        }
    }

    /// Precedes a plain `PUBLISH`, which must not overtake the messages of this client's scripts
    /// and transactions.
    pub(super) fn wait_for_logged_messages(&mut self, publishes: &[Call]) {
        if std::mem::take(&mut self.has_logged_messages) {
            self.wait_for_nodes(
                publishes.iter().map(|call| pubsub::request(call, false)).collect(),
            );
        }
    }

    /// Waits until the nodes have applied what the furthest has now. `audience` are requests that
    /// count receivers: a node without any is not awaited.
    #[cold]
    fn wait_for_nodes(&self, audience: Vec<Frame>) {
        let request = Frame::array([array!["applied"]].into_iter().chain(audience));
        let (started, mut target) = (Instant::now(), None);
        while started.elapsed() < LAG_MAX {
            let mut responses = self.front.cluster.broadcast(&request, true);
            responses.push(self.front.hub.respond(&request));
            let nodes = Vec::from_iter(responses.iter().filter_map(index_and_audience));
            let furthest = nodes.iter().map(|(index, _)| *index).max().unwrap_or(0);
            let target = *target.get_or_insert(furthest);
            if nodes.iter().all(|(index, has_audience)| *index >= target || !has_audience) {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn index_and_audience(response: &Frame) -> Option<(i64, bool)> {
    let Frame::Array(results) = response else { return None };
    let mut numbers = pubsub::numbers(results);
    Some((numbers.next()?, numbers.any(|receivers| receivers > 0)))
}
