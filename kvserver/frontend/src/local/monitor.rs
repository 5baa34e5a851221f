//! `MONITOR`: shows the commands of all nodes' clients to one connection.
//!
//! A node broadcasts its clients' commands only while it holds a lease, which the monitor's
//! connection renews. So the cost ends by itself when that connection or its node does.

use std::sync::Arc;

use squall_kvserver_core::command::prelude::Outcome;
use squall_resp::Frame;

use crate::Connection;

/// `MONITOR`. It lasts until `RESET`, or the end of the connection.
pub fn monitor(connection: &mut Connection) -> Outcome {
    connection.subscriptions.is_monitor = true;
    let client = Arc::clone(&connection.client);
    connection.front.shared.subscribers.lock().monitors.insert(client.id, client);
    connection.renew_monitor_lease();
    Ok(Frame::OK)
}
