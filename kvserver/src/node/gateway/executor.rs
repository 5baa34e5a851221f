//! Executes the batches of Redis connections, and traces them.

use std::sync::Arc;

use bytes::Bytes;
use squall_api::features;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Internal, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{
    BackendError, BatchKind, ClientSession, Executor, IsWanted, Part, TraceParent,
};
use squall_resp::Frame;

use crate::node::request::{GroupHandle, Request, SpanQueue};
use crate::node::routing::Dispatcher;

pub(super) struct NodeExecutor {
    pub dispatcher: Dispatcher,
    /// `None` unless traces are exported.
    pub spans: Option<Arc<SpanQueue>>,
}

impl NodeExecutor {
    #[inline]
    fn request(&self, session: &ClientSession, Part { batch, kind, .. }: &Part) -> Request {
        let table = &self.dispatcher.table;
        table.node.front_state.crossings.count_batch(batch, &|| table.may_cross());
        let received = session.received;
        Request { batch: Arc::clone(batch), kind: *kind, session: None, received, trace: None }
    }

    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn execute_traced(
        &self,
        session: &mut ClientSession,
        part: &Part,
        parent: Option<&TraceParent>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        let admitted = self.spans.as_ref().and_then(|spans| spans.admit());
        let trace = parent.and_then(TraceParent::short_id).or(admitted);
        let request = Request { trace, ..self.request(session, part) };
        let result = self.dispatcher.execute(request.clone(), part.route, session, is_wanted);
        let replies = result.as_ref().map(|outcome| &outcome.replies[..]);
        let parent = parent.copied().unwrap_or_default();
        if let Some(spans) = self.spans.as_ref().filter(|_| admitted.is_some()) {
            spans.record(&request, &parent, request.received.elapsed(), replies);
        }
        Ok(result?)
    }
}

impl Executor for NodeExecutor {
    fn execute(
        &self,
        session: &mut ClientSession,
        part: &Part,
        trace: Option<&TraceParent>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        if trace.is_some() || self.spans.as_ref().is_some_and(|spans| spans.sample()) {
            return self.execute_traced(session, part, trace, is_wanted);
        }
        Ok(self.dispatcher.execute(self.request(session, part), part.route, session, is_wanted)?)
    }

    fn execute_parts(
        &self,
        session: &mut ClientSession,
        parts: &[Part],
        is_wanted: IsWanted,
    ) -> Vec<Result<BatchOutcome, BackendError>> {
        let routed = |it: &Part| (self.request(session, it), it.route.expect("it is not alone"));
        let routed = parts.iter().map(routed).collect();
        let results = self.dispatcher.execute_parts(routed, session, is_wanted);
        results.into_iter().map(|result| Ok(result?)).collect()
    }

    fn read_in_slots(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        slots: &[SlotRange],
        merge: Merge,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        let read = Request::new(BatchKind::Read, batch);
        Ok(self.dispatcher.execute_in_slots(&read, slots, merge, session, is_wanted)?)
    }

    fn repeat(
        &self,
        session: (u128, u64),
        batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError> {
        let request = Request { session: Some(session), ..Request::new(BatchKind::Write, batch) };
        match self.dispatcher.repeat(request) {
            Ok(outcome) => Ok(Some(outcome)),
            Err(ExecuteFailure::Session(_) | ExecuteFailure::Refused(_)) => Ok(None),
            Err(_) if !self.dispatcher.table.root().shared.is_running() => {
                Err(BackendError::Stopping)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    fn release(&self, session: &mut ClientSession) {
        self.dispatcher.table.release_session(session);
    }

    fn catch_up(&self) {
        self.dispatcher.table.handles().for_each(GroupHandle::catch_up);
    }

    fn users_after(
        &self,
        version: u64,
        is_wanted: IsWanted,
    ) -> Result<Option<Bytes>, BackendError> {
        let request = Request::read(Call::internal(Internal::Users, [version.to_string().into()]));
        // Every partition has each change of the users that was acknowledged.
        let reply =
            self.dispatcher.read_anywhere(&request, is_wanted).map(|mut it| it.replies.pop());
        match reply {
            Ok(Some(Frame::Bulk(users))) => Ok(Some(users)),
            Ok(Some(Frame::Error(text))) => Err(ExecuteFailure::Refused(text.into()).into()),
            Ok(_) => Ok(None),
            // A leader of an earlier release has no users.
            Err(ExecuteFailure::Refused(_))
                if !self.dispatcher.table.root().shared.gauges.store_stats().has_users =>
            {
                Ok(None)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    fn runs_scripts_as_reads(&self) -> bool {
        // The read may be forwarded, so the leader must support it, too.
        self.dispatcher.table.node.level() >= features::SAFEGUARDS
    }

    fn memory_refusal(&self) -> Option<String> {
        let own = self.dispatcher.table.nearest().serving();
        let memory = &own.as_ref().unwrap_or(self.dispatcher.table.root()).leader.memory;
        memory.refusal().filter(|_| memory.eviction_order().is_none())
    }
}
