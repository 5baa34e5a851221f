//! Adds a connection's calls to `shared/stats.rs`, and resets those counters.

use std::time::Instant;

use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::Outcome;
use squall_resp::Frame;

use super::slowlog;
use crate::frontend::Connection;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::{Completed, Counters};

/// Counts calls that have just ended, and starts the clock for the next ones.
#[inline(never)]
pub fn record(connection: &mut Connection, calls: &[Call], replies: &[Frame]) {
    let front = connection.front;
    let now = Instant::now();
    let took = now.saturating_duration_since(connection.session.received);
    let took_us = took.as_micros() as u64;
    connection.session.received = now;
    let mut state = front.shared.stats.lock();
    state.count_calls(calls, replies, now, took_us);
    let spike_ms_min = front.config.get(Tunable::LatencyThresholdMs) as u64;
    if spike_ms_min > 0 && took_us / 1000 >= spike_ms_min {
        state.add_spike(took_us / 1000);
    }
    let client = &|| connection.client.label();
    let request = Completed { calls, replies, took, times: &connection.session.times, client };
    state.activity.count(&request);
    drop(state);
    if front.is_slow(took_us) {
        slowlog::add(connection, calls, took);
        front.shared.stats.count_slow(&request);
    }
    connection.session.times = None;
}

/// `CONFIG RESETSTAT`
pub fn reset(connection: &mut Connection) -> Outcome {
    let store = connection.front.cluster.store_stats();
    connection.front.shared.stats.lock().counters =
        Counters::reset(store.expired_keys, store.evicted_keys);
    Ok(Frame::OK)
}
