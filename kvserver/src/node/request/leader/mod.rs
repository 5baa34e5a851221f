//! Executes a request as the leader: proposes a write, or reads after confirming leadership.
//!
//! It makes one attempt. On another node that attempt fails with `NotLeader`. Small requests that
//! arrive together form a bundle, which takes one log entry or one read; see `bundles.rs`.

mod credit;
mod in_flight;
mod read;
mod turns;
mod write;

use std::sync::Arc;
use std::time::Instant;

use squall_client::config::Settings;
use squall_client::execute::ExecuteFailure;
use squall_client::latency::{Latencies, Stage};
use squall_kvserver_core::command::Batch;
use squall_kvserver_frontend::sync::StdMutex;

use self::credit::Credit;
use self::in_flight::InFlight;
pub(crate) use self::write::Write;
use super::eviction::{Eviction, Evictor};
use super::memory::MemoryLimits;
use crate::node::bundler::Bundler;
use crate::node::replica::Served;
use crate::node::request::types::{ExecuteResult, Request};
use crate::node::shared::Shared;

pub(crate) struct Leader {
    shared: Arc<Shared>,
    value_bytes_max: u64,
    pub evictor: Arc<Evictor>,
    in_flight: InFlight,
    credit: Credit,
    /// Held during an eviction, so that concurrent writes wait for it instead of starting their
    /// own.
    evicting: StdMutex<()>,
    reads: Bundler<Arc<Batch>, Result<Served, ExecuteFailure>>,
    writes: Bundler<Write, ExecuteResult>,
    pub memory: MemoryLimits,
    /// The latencies of the writes that this node has led.
    latencies: Arc<Latencies>,
}

impl Leader {
    pub(super) fn new(shared: Arc<Shared>, evictor: Arc<Evictor>, settings: &Settings) -> Self {
        Self {
            value_bytes_max: settings.value_bytes_max,
            evictor,
            in_flight: InFlight::default(),
            credit: Credit::default(),
            evicting: StdMutex::default(),
            reads: Bundler::default(),
            writes: shared.node.write_bundler(shared.partition.group),
            memory: MemoryLimits::new(&shared, settings.memory_bytes_max),
            latencies: shared.node.gauges.of(shared.partition.group).latencies.clone(),
            shared,
        }
    }

    /// Executes a request. Blocks until it is applied, rejected or in doubt.
    #[inline]
    pub fn execute(&self, request: &Request) -> ExecuteResult {
        if request.is_read() { self.read(request) } else { self.write(request) }
    }

    /// Evicts keys until the store is within its limits, or for a limited time.
    #[cold]
    pub fn evict(&self) -> Result<Eviction, ExecuteFailure> {
        // The evictor's own requests need no memory, so they do not come back here.
        let _evicting = self.evicting.lock();
        self.evictor.evict(&self.shared, &self.memory)
    }

    /// Records the steps of a request that is about to be answered, if it is traced.
    fn trace(&self, request: &Request, proposed: Instant) {
        if let Some(trace) = request.trace {
            let steps = [
                (Stage::Parse, request.received),
                (Stage::Propose, proposed),
                (Stage::Reply, Instant::now()),
            ];
            self.shared.traces.record(trace, &steps);
        }
    }
}
