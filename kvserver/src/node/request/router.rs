//! Routes a request to the node that can execute it, and repeats it across a change of leaders.
//!
//! A request keeps its session and sequence number across attempts, and the session table runs it
//! once. So attempts with an unknown outcome are retried, which hides a failover from clients.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_client::config::Settings;
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{Batch, flag};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

use super::failure::{NO_LEADER, without_doubt};
use super::follower::Follower;
use super::leader::{Leader, opens_session};
use crate::frontend::IsWanted;
use crate::node::shared::Shared;

/// The pause between attempts while no leader is known.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Router {
    pub shared: Arc<Shared>,
    pub leader: Leader,
    pub follower: Follower,
    /// How long a request waits for a leader.
    pub leader_wait_timeout: Duration,
}

impl Router {
    pub fn start(shared: Arc<Shared>, settings: &Settings) -> Self {
        Self {
            follower: Follower::start(shared.clone(), settings.value_bytes_max),
            leader: Leader::new(shared.clone(), settings),
            leader_wait_timeout: Duration::from_millis(settings.no_leader_wait_ms),
            shared,
        }
    }

    /// Executes a request wherever the leader is, and retries attempts that are safe to repeat.
    ///
    /// # Errors
    /// `NotLeader` or `Unreachable` after `leader_wait_timeout` without a leader, or when the
    /// request is no longer wanted, or belongs to a child of the group now. `Indefinite` if a
    /// write may have run. Refusals are final.
    pub fn route(
        &self,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let may_repeat =
            request.read_only || (request.session.is_some() && !opens_session(request));
        let received = request.received;
        let mut request = Cow::Borrowed(request);
        // The failure of the latest attempt that may have run.
        let mut in_doubt: Option<ExecuteFailure> = None;
        // The leader that the latest attempt was referred to.
        let mut hint = None;
        let last_failure = loop {
            let leader = hint.take().or(self.shared.leader());
            let failure = match self.attempt(leader, &request) {
                // Only the group's children can tell whether the earlier attempt has run.
                Ok(executed) if in_doubt.is_some() && BatchOutcome::is_moved(&executed.replies) => {
                    NO_LEADER
                }
                Ok(executed) => return Ok(executed),
                Err(failure) => failure,
            };
            match &failure {
                ExecuteFailure::NotLeader { leader: other } if *other != leader => hint = *other,
                ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_) => {}
                ExecuteFailure::Indefinite(_) if may_repeat => in_doubt = Some(failure.clone()),
                _ => break failure,
            }
            if received.elapsed() >= self.leader_wait_timeout
                || self.shared.has_passed_on(&request.commands)
            {
                break failure;
            }
            if in_doubt.is_some() && planted(Bug::RetryWithoutSession) {
                request.to_mut().session = None;
            }
            if hint.is_none() {
                // A quiesced group would not notice that its leader has failed.
                self.shared.group.unquiesce();
                std::thread::sleep(RETRY_PAUSE);
            }
            if !is_wanted() {
                break failure;
            }
            // The wait for a leader belongs to no stage of the write.
            request.to_mut().received = Instant::now();
        };
        // Even an expired session leaves an earlier attempt in doubt.
        let failure = in_doubt.unwrap_or(last_failure);
        // A read has no effect that could be in doubt.
        Err(if request.read_only { without_doubt(failure) } else { failure })
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn attempt(
        &self,
        leader: Option<NodeId>,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        match leader {
            Some(id) if id == self.shared.id => self.leader.execute(request),
            Some(id) if request.read_only && !request.commands.has(flag::AT_LEADER) => {
                self.follower.read(id, request)
            }
            Some(id) => self.follower.forward(id, request),
            None => Err(NO_LEADER),
        }
    }
}
