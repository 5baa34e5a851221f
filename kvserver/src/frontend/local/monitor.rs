//! `MONITOR`: shows the commands of all nodes' clients to one connection.
//!
//! A node broadcasts its clients' commands only while it holds a lease, which the monitor's
//! connection renews. So the cost ends by itself when that connection or its node does.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::prelude::Outcome;
use squall_kvserver_core::command::{Call, flag};
use squall_resp::Frame;

use crate::frontend::shared::monitor_line;
use crate::frontend::{BroadcastRequest, Connection};

const LEASE: Duration = Duration::from_secs(4);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// `MONITOR`. `pubsub::leave_all` ends it.
pub fn monitor(connection: &mut Connection) -> Outcome {
    connection.subscriptions.is_monitor = true;
    let client = Arc::clone(&connection.client);
    connection.front.shared.subscribers.lock().monitors.insert(client.id, client);
    renew_lease(connection);
    Ok(Frame::OK)
}

/// Keeps the nodes reporting to a monitor, and returns how soon to call this again.
pub fn renew_lease(connection: &mut Connection) -> Option<Duration> {
    let subscriptions = &mut connection.subscriptions;
    if !subscriptions.is_monitor {
        return None;
    }
    if subscriptions.lease_renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL) {
        subscriptions.lease_renewed_at = Some(Instant::now());
        let duration_ms = LEASE.as_millis() as u64;
        connection.front.broadcast([BroadcastRequest::RenewMonitorLease { duration_ms }]);
    }
    Some(RENEWAL_INTERVAL)
}

/// Sends a call to the monitors of all nodes, without waiting for them.
#[cold]
pub fn show(connection: &Connection, call: &Call) {
    // As in Redis: an operator's commands may contain secrets.
    if call.spec.has(flag::ADMIN) {
        return;
    }
    let line = monitor_line(connection.database.into(), &connection.session.peer, call);
    let request = BroadcastRequest::ShowToMonitors(Cow::Owned(line));
    let broadcast = BroadcastRequest::encode_all([request]);
    connection.front.shared.respond(&broadcast);
    connection.front.cluster.broadcast_one_way(&broadcast);
}
