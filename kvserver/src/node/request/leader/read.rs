//! Serves reads from the leader's state, once it has confirmed that it still leads.

use std::sync::Arc;
use std::time::Instant;

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::state_machine::Proposal;

use super::Leader;
use crate::node::cluster::Purpose;
use crate::node::oneshot;
use crate::node::replica::{Query, Served, Unserved};
use crate::node::request::failure::{self, from_propose_error, from_read_error, from_unserved};
use crate::node::request::types::{ExecuteResult, Finish, Request};
use crate::node::request::{bundles, cold};

/// One repeat suffices after a tick. On full disks, a write may set an earlier deadline meanwhile.
const REPEATS_MAX: usize = 4;

impl Leader {
    pub fn read(&self, request: &Request) -> ExecuteResult {
        // Untraced reads skip the clock.
        let started = request.trace.map_or(request.received, |_| Instant::now());
        let served = bundles::read(&self.reads, request, |batches| self.read_all(batches))?;
        let executed = self.finish_read(request, served)?;
        self.trace(request, started);
        Ok(executed)
    }

    /// As [`Self::read`], without the wait. Returns `None` if the read cannot join a bundle.
    pub(in super::super) fn begin_read(
        self: &Arc<Self>,
        request: &Request,
    ) -> Option<Finish<Self>> {
        let ticket = bundles::begin_read(&self.reads, request, self, Self::read_all)?;
        Some(Box::new(|own, request| own.finish_read(request, bundles::or_lost(ticket.wait())?)))
    }

    fn read_all(&self, batches: Vec<Arc<Batch>>) -> Result<Vec<Served>, ExecuteFailure> {
        self.read_at_time(batches, self.log_time_ms(Purpose::Observe)?)
    }

    #[inline]
    fn finish_read(&self, request: &Request, served: Served) -> ExecuteResult {
        let served = match served {
            served @ Ok(_) => served,
            Err(reason) => self.read_again(request, reason)?,
        };
        Ok(served.map_err(from_unserved)?.into())
    }

    pub(super) fn log_time_ms(&self, purpose: Purpose) -> Result<u64, ExecuteFailure> {
        self.shared.log_time_ms(purpose).map_err(from_read_error)
    }

    fn read_at_time(
        &self,
        batches: Vec<Arc<Batch>>,
        now_ms: u64,
    ) -> Result<Vec<Served>, ExecuteFailure> {
        let query = Query {
            now_ms,
            value_bytes_max: self.value_bytes_max,
            batches,
            waits_for_disk: false,
            reports_damage: false,
            visitor: None,
        };
        let (sender, receiver) = oneshot::pair();
        self.shared.group.read_with(query, move |output| sender.send(output));
        Ok(receiver.wait().ok_or(ExecuteFailure::Stopped)?.map_err(from_read_error)?.results)
    }

    /// Removes what has kept a read from running: cold values, and a lag of log time.
    #[cold]
    fn read_again(&self, request: &Request, reason: Unserved) -> Result<Served, ExecuteFailure> {
        let finish = |served| cold::finish_read(&self.shared, &request.batch, served);
        let mut served = finish(Err(reason))?;
        for _ in 0..REPEATS_MAX {
            let Err(Unserved::NeedsTick) = served else { break };
            let batches = vec![Arc::clone(&request.batch)];
            served = finish(self.read_at_time(batches, self.advance_log_time()?)?.remove(0))?;
        }
        match served {
            Err(Unserved::Unreadable) => Err(cold::unreadable(&self.shared)),
            served => Ok(served),
        }
    }

    /// Returns a time up to which the log has every expiry: the present, unless the disks are full.
    fn advance_log_time(&self) -> Result<u64, ExecuteFailure> {
        let now_ms = self.log_time_ms(Purpose::Observe)?;
        // A tick may never commit on full disks, and reads must continue. The key expires with the
        // upkeep's next tick; before that, a write in flight could still extend its life.
        if !self.shared.disks.has_quorum() {
            return Ok(now_ms.min(self.shared.gauges.last_ms_before_tick()));
        }
        let tick = self.shared.group.propose(Proposal::tick(now_ms).encode());
        tick.map_err(from_propose_error).map_err(failure::without_doubt)?;
        Ok(now_ms)
    }
}
