//! Counters of clients and servers, cheap enough to be always on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::CloseReason;
use crate::sync::Mutex;

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Ordering::Relaxed);
}

/// Monotonic counters. Reading several of them is not atomic.
#[derive(Debug, Default)]
pub struct RpcMetrics {
    /// Connections that were established, hello included.
    pub connections_opened: AtomicU64,
    /// Ended connections and attempts by [`CloseReason::name`]. Too rare to need atomics.
    closed: Mutex<BTreeMap<&'static str, u64>>,
    /// Frames read, heartbeats included.
    pub frames_in: AtomicU64,
    /// Frames written, heartbeats included.
    pub frames_out: AtomicU64,
    /// Bytes read in frames, headers included.
    pub bytes_in: AtomicU64,
    /// Bytes written in frames, headers included.
    pub bytes_out: AtomicU64,
    /// Writes to connections; `frames_out / writes` is how many frames went out together.
    pub writes: AtomicU64,
    /// Responses that a server sent.
    pub requests_served: AtomicU64,
    /// Error responses among them.
    pub requests_failed: AtomicU64,
    /// Handlers that panicked.
    pub handler_panics: AtomicU64,
    /// Calls that a client began.
    pub calls: AtomicU64,
    /// Calls without a response at their deadline.
    pub calls_expired: AtomicU64,
    /// Responses that arrived after their call had ended.
    pub answers_late: AtomicU64,
    /// One-way messages refused because the queue was full or the peer unavailable.
    pub notifications_refused: AtomicU64,
}

impl RpcMetrics {
    /// Counts the connections and attempts that ended with this variant of `reason`.
    pub fn closed(&self, reason: CloseReason) -> u64 {
        self.closed.lock().get(reason.name()).copied().unwrap_or(0)
    }

    /// Lists these counts by the reason's name.
    pub fn closed_by_reason(&self) -> Vec<(&'static str, u64)> {
        self.closed.lock().iter().map(|(name, n)| (*name, *n)).collect()
    }

    pub(crate) fn count_closed(&self, reason: CloseReason) {
        *self.closed.lock().entry(reason.name()).or_default() += 1;
    }

    /// Lists the counters by name.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        [
            ("connections_opened", &self.connections_opened),
            ("frames_in", &self.frames_in),
            ("frames_out", &self.frames_out),
            ("bytes_in", &self.bytes_in),
            ("bytes_out", &self.bytes_out),
            ("writes", &self.writes),
            ("requests_served", &self.requests_served),
            ("requests_failed", &self.requests_failed),
            ("handler_panics", &self.handler_panics),
            ("calls", &self.calls),
            ("calls_expired", &self.calls_expired),
            ("answers_late", &self.answers_late),
            ("notifications_refused", &self.notifications_refused),
        ]
        .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
        .to_vec()
    }
}
