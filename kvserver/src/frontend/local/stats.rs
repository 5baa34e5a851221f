//! Resets the counters of `shared/stats.rs`.

use squall_kvserver_core::command::prelude::Outcome;
use squall_resp::Frame;

use crate::frontend::Connection;
use crate::frontend::shared::Counters;

/// `CONFIG RESETSTAT`
pub fn reset(connection: &mut Connection) -> Outcome {
    let store = connection.front.cluster.store_stats();
    connection.front.shared.stats.lock().counters =
        Counters::reset(store.expired_keys, store.evicted_keys);
    Ok(Frame::OK)
}
