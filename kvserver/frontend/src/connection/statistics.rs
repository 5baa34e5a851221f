//! Adds a connection's calls to the node's statistics (`shared/stats.rs`).

use std::slice;
use std::time::Instant;

use squall_kvserver_core::command::Call;
use squall_resp::Frame;

use super::Connection;
use crate::settings::Tunable;
use crate::shared::Completed;

impl Connection<'_> {
    /// Audits and counts calls that have just ended.
    #[inline]
    pub fn record(&mut self, calls: &[Call], replies: &[Frame]) {
        self.audit_calls(calls, replies);
        self.count(calls, replies);
    }

    /// Counts calls that have just ended, and starts the clock for the next ones.
    #[inline(never)]
    pub fn count(&mut self, calls: &[Call], replies: &[Frame]) {
        let front = self.front;
        let now = Instant::now();
        let took = now.saturating_duration_since(self.session.received);
        let took_us = took.as_micros() as u64;
        self.session.received = now;
        self.ended_commands += calls.len() as u64;
        if front.hot_keys.is_tracking() {
            front.hot_keys.count(calls, replies, took_us);
        }
        let spike_ms_min = front.config.get(Tunable::LatencyThresholdMs) as u64;
        if spike_ms_min > 0 && took_us / 1000 >= spike_ms_min {
            front.shared.stats.lock().add_spike(took_us / 1000);
        }
        let client = &|| self.client.label();
        let request = Completed { calls, replies, took, times: &self.session.times, client };
        front.shared.stats.count_request(&request, now);
        if front.is_slow(took_us) {
            self.add_to_slow_log(calls, took);
            front.shared.stats.count_slow(&request);
        }
        self.session.times = None;
    }

    /// Counts one call that has just ended, and returns its reply.
    pub fn recorded(&mut self, call: &Call, reply: Frame) -> Frame {
        self.record(slice::from_ref(call), slice::from_ref(&reply));
        reply
    }
}
