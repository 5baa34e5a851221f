//! Resets the counters of `shared/stats.rs`.

use squall_kvserver_core::command::prelude::Outcome;
use squall_resp::Frame;

use crate::Connection;
use crate::shared::Baseline;

/// `CONFIG RESETSTAT`
pub fn reset(connection: &mut Connection) -> Outcome {
    let shared = &connection.front.shared;
    let store = connection.front.cluster.status.store_stats();
    let baseline = Baseline {
        expired_keys: store.expired_keys,
        evicted_keys: store.evicted_keys,
        connections: shared.clients.total(),
        traffic: shared.clients.traffic(),
    };
    shared.stats.reset(baseline);
    shared.clients.dismissals().reset();
    shared.access.denials.lock().reset_counts();
    Ok(Frame::OK)
}
