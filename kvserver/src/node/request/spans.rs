//! Chooses the requests to trace, and queues their spans until `admin/otlp/` exports them.
//!
//! Keys, values and error texts stay out of traces.

use std::num::NonZeroU64;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use squall_client::config::Settings;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_frontend::TraceParent;
use squall_resp::Frame;

use super::types::Request;

/// Requests in one export. All nodes' together must fit in `replica/traces.rs`.
const QUEUE_MAX: usize = 100;

/// A traced request, as the node that received it saw it.
pub(crate) struct RequestSpan {
    /// The short id in the log entry, under which every node records its steps.
    pub entry_trace: NonZeroU64,
    pub trace_id: u128,
    pub span_id: u64,
    /// The client's span.
    pub parent_span_id: Option<NonZeroU64>,
    /// The name of the first command.
    pub operation: &'static str,
    pub commands: usize,
    pub database: u8,
    /// Unix time, as is `end_us`.
    pub start_us: u64,
    pub end_us: u64,
    pub has_failed: bool,
}

pub(crate) struct SpanQueue {
    /// One in this many requests without a trace id is traced; none if it is 0.
    one_in: u64,
    requests: AtomicU64,
    queue: Mutex<Vec<RequestSpan>>,
    dropped: AtomicU64,
}

impl SpanQueue {
    /// Returns `None` unless traces are exported.
    pub fn new(settings: &Settings) -> Option<Self> {
        settings.otlp_endpoint.is_some().then(|| Self {
            one_in: settings.trace_one_in,
            requests: AtomicU64::new(0),
            queue: Mutex::default(),
            dropped: AtomicU64::new(0),
        })
    }

    /// Counts a request that has no trace id, and returns whether to trace it.
    pub fn sample(&self) -> bool {
        self.one_in > 0 && self.requests.fetch_add(1, Relaxed).is_multiple_of(self.one_in)
    }

    /// Returns an id for a request, unless the queue is full.
    pub fn admit(&self) -> Option<NonZeroU64> {
        if self.queue.lock().len() >= QUEUE_MAX {
            self.count_dropped(1);
            return None;
        }
        NonZeroU64::new(random_id())
    }

    /// Queues a request that has just ended, if it has an id.
    #[cold]
    pub fn record(
        &self,
        request: &Request,
        parent: &TraceParent,
        took: Duration,
        replies: Result<&[Frame], &ExecuteFailure>,
    ) {
        let batch = &request.batch;
        let Some(entry_trace) = request.trace else { return };
        let Some(first) = batch.calls.first() else { return };
        let trace_id = match parent.trace_id {
            0 => u128::from(random_id()) << 64 | u128::from(entry_trace.get()),
            given => given,
        };
        let end = UNIX_EPOCH.elapsed().unwrap_or_default();
        let span = RequestSpan {
            entry_trace,
            trace_id,
            span_id: random_id(),
            parent_span_id: NonZeroU64::new(parent.span_id),
            operation: first.spec.name,
            commands: batch.calls.len(),
            database: batch.database,
            start_us: end.saturating_sub(took).as_micros() as u64,
            end_us: end.as_micros() as u64,
            has_failed: match replies {
                Ok(replies) => replies.iter().any(Frame::is_error),
                Err(_) => true,
            },
        };
        self.queue.lock().push(span);
    }

    /// Empties the queue.
    pub fn take(&self) -> Vec<RequestSpan> {
        std::mem::take(&mut self.queue.lock())
    }

    pub fn count_dropped(&self, requests: usize) {
        self.dropped.fetch_add(requests as u64, Relaxed);
    }

    /// Returns how many traced requests were not exported.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

/// Returns an id for a trace or a span. OpenTelemetry reserves 0.
pub(crate) fn random_id() -> u64 {
    getrandom::u64().unwrap_or_default().max(1)
}
