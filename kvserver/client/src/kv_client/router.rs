//! Delivers a request to the leader: finds it, and repeats the request until it has an outcome.
//!
//! Repeating is safe, because a write keeps its sequence number. `mod.rs` assigns those.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use squall_api::cost::{LONG_COST, size_cost};
use squall_rpc::proto::kv::{MembersRequest, MembersResponse};
use squall_rpc::{Client, Method, RpcError, UNTRACED, proto};

use super::KvClientError;
use crate::config::{ClusterConfig, MemberAddress};
use crate::connector::Connector;
use crate::execute::{self, ExecuteFailure, Origin, Request};
use crate::runtime::{Bug, offload_if, planted};
use crate::{Reply, SessionError};

/// The pause before all nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The first timeout per attempt, in case a node is frozen. It doubles whenever it expires, because
/// a large write on a slow disk may take longer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Without time for its response, the last attempt would make "no leader" an unknown outcome.
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Router {
    connector: Connector,
    /// The configured nodes, then members that joined later. Never empty.
    nodes: Vec<Node>,
    /// The index in `nodes` that gets the next attempt. After a success it is the leader's.
    target: usize,
}

struct Node {
    id: u64,
    client: Client,
}

/// The progress of one request's search for the leader.
///
/// A hint is a node's statement about who leads. Stale hints can form a cycle, so the search
/// follows one hint, and then continues round-robin.
struct Search {
    /// The index of the last node that the round-robin has chosen.
    turn: usize,
    turns_taken: usize,
    /// Whether a hint chose the target.
    follows_hint: bool,
}

/// Why one attempt has no replies.
struct FailedAttempt {
    failure: ExecuteFailure,
    /// The node runs, but does not accept the client's cluster id, password or certificate.
    is_auth_failure: bool,
}

/// What the failed attempts of one request mean for its caller.
#[derive(Default)]
struct Failures {
    /// Why an attempt may have been executed. No later failure can rule that out.
    in_doubt: Option<String>,
    /// This explains more than a later failure at a node that is down.
    auth_failure: Option<ExecuteFailure>,
}

impl Router {
    pub fn new(config: &ClusterConfig) -> Result<Self, RpcError> {
        let body_bytes_max = config.settings.limits().body_bytes_max();
        let connector = Connector::new(&config.settings).with_body_bytes_max(body_bytes_max);
        let mut nodes = Vec::new();
        for node in &config.nodes {
            nodes.push(Node { id: node.id, client: connector.client(&config.address(node))? });
        }
        Ok(Self { connector, nodes, target: 0 })
    }

    /// Returns the leader's replies. If `request` opens a session, its client id may change.
    pub fn execute(
        &mut self,
        request: &mut Request,
        timeout: Duration,
    ) -> Result<Vec<Reply>, KvClientError> {
        let started = Instant::now();
        let mut search = Search { turn: self.target, turns_taken: 0, follows_hint: false };
        let mut failures = Failures::default();
        let mut attempt_timeout = ATTEMPT_TIMEOUT_MIN;
        loop {
            let sent_at = Instant::now();
            let time_left = timeout.saturating_sub(started.elapsed());
            let time_left = time_left.max(LAST_ATTEMPT_TIMEOUT.min(timeout));
            let failed = match self.attempt(request, attempt_timeout.min(time_left)) {
                Ok(replies) => return Ok(replies),
                Err(failed) => failed,
            };
            if request.opens_session()
                && let Some((client_id, _)) = &mut request.session
            {
                *client_id = client_id.wrapping_add(1).max(1);
            }
            if sent_at.elapsed() >= attempt_timeout {
                attempt_timeout *= 2;
            }
            failures.record(&failed)?;
            if started.elapsed() >= timeout {
                // This node, or the one that it names, might use up the time of every request.
                self.target = (search.turn + 1) % self.nodes.len();
                return Err(failures.into_timeout(failed.failure, started.elapsed()));
            }
            let hint = match failed.failure {
                ExecuteFailure::NotLeader { leader } => leader,
                _ => None,
            };
            self.choose_target(&mut search, hint);
        }
    }

    fn attempt(&self, request: &Request, timeout: Duration) -> Result<Vec<Reply>, FailedAttempt> {
        let cost: usize = request.commands.iter().map(|args| size_cost(args)).sum();
        let (method, body) = offload_if(cost >= LONG_COST, || {
            execute::by_names(request, request.commands.to_vec(), Origin::Client)
        });
        let trace_id = request.trace.map_or(UNTRACED, NonZeroU64::get);
        let client = &self.nodes[self.target].client;
        let response = client.call_while(method, body, timeout, trace_id, &|| true);
        let is_auth_failure = response.as_ref().is_err_and(RpcError::is_auth_failure);
        match response.map_err(execute::from_rpc_error).and_then(execute::decode_response) {
            Ok(executed) => Ok(Reply::all(executed.replies)),
            Err(failure) => Err(FailedAttempt { failure, is_auth_failure }),
        }
    }

    /// Chooses the node for the next attempt. Pauses after each round.
    fn choose_target(&mut self, search: &mut Search, hint: Option<u64>) {
        if hint.is_some_and(|id| self.index_of(id).is_none()) {
            self.learn_members();
        }
        if planted(Bug::EveryHintFollowed) {
            search.turn = self.target;
            search.follows_hint = false;
        }
        match hint.and_then(|id| self.index_of(id)) {
            Some(hinted) if hinted != self.target && !search.follows_hint => {
                search.follows_hint = true;
                self.target = hinted;
            }
            _ => {
                search.follows_hint = false;
                search.turn = (search.turn + 1) % self.nodes.len();
                search.turns_taken += 1;
                self.target = search.turn;
                if search.turns_taken.is_multiple_of(self.nodes.len()) {
                    std::thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    /// Adds the members that the target knows and the configuration lacks.
    fn learn_members(&mut self) {
        // After a failure, the next hint at an unknown node repeats the request.
        let Ok(response) = self.fetch_members() else { return };
        for member in response.members {
            let id = member.node_id;
            if self.index_of(id).is_none()
                && let Some(address) = MemberAddress::of_member(&member)
                && let Ok(client) = self.connector.client(&address)
            {
                self.nodes.push(Node { id, client });
            }
        }
    }

    fn fetch_members(&self) -> Result<MembersResponse, RpcError> {
        let client = &self.nodes[self.target].client;
        let body = proto::encode(&MembersRequest::default());
        let response = client.call(Method::KV_MEMBERS, body, MEMBERS_TIMEOUT, UNTRACED)?;
        Ok(proto::decode(response)?)
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.client.close();
        }
    }
}

impl Failures {
    /// Records an attempt, and returns the request's error if no other attempt can succeed.
    fn record(&mut self, attempt: &FailedAttempt) -> Result<(), KvClientError> {
        match &attempt.failure {
            ExecuteFailure::Indefinite(reason) => self.in_doubt = Some(reason.clone()),
            ExecuteFailure::Unreachable(_) if attempt.is_auth_failure => {
                self.auth_failure = Some(attempt.failure.clone());
            }
            ExecuteFailure::NotLeader { .. }
            | ExecuteFailure::Unreachable(_)
            | ExecuteFailure::Overloaded(_)
            | ExecuteFailure::Stopped => {}
            ExecuteFailure::Session(SessionError::Expired { .. }) => {
                return Err(self.uncertain_or(KvClientError::SessionForgotten));
            }
            ExecuteFailure::Session(SessionError::Stale { .. })
            | ExecuteFailure::Refused(_)
            | ExecuteFailure::OutOfMemory(_)
            | ExecuteFailure::DiskFull(_) => {
                return Err(self.uncertain_or(KvClientError::Refused(attempt.failure.to_string())));
            }
        }
        Ok(())
    }

    fn into_timeout(mut self, last: ExecuteFailure, waited: Duration) -> KvClientError {
        let last = self.auth_failure.take().unwrap_or(last);
        self.uncertain_or(KvClientError::NoLeader { waited, last })
    }

    /// Returns `not_executed`, unless an earlier attempt may have been executed.
    fn uncertain_or(&self, not_executed: KvClientError) -> KvClientError {
        self.in_doubt.clone().map_or(not_executed, KvClientError::Uncertain)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use squall_rpc::proto::kv::execute_error::Kind;
    use squall_rpc::proto::kv::{ExecuteError, ExecuteResponse};
    use squall_rpc::{CallContext, Handler, LocalIdentity, Server, ServerConfig, Status};

    use super::*;

    fn failed(failure: ExecuteFailure) -> FailedAttempt {
        FailedAttempt { failure, is_auth_failure: false }
    }

    #[test]
    fn attempt_in_doubt_makes_later_failures_uncertain() {
        let expired = failed(SessionError::Expired { seq: 2 }.into());
        let mut failures = Failures::default();
        assert!(matches!(failures.record(&expired), Err(KvClientError::SessionForgotten)));
        failures.record(&failed(ExecuteFailure::Indefinite("lost".into()))).unwrap();
        assert!(matches!(failures.record(&expired), Err(KvClientError::Uncertain(_))));
        let timeout = failures.into_timeout(ExecuteFailure::Stopped, Duration::ZERO);
        assert!(matches!(timeout, KvClientError::Uncertain(_)));
    }

    #[test]
    fn node_that_has_used_up_a_timeout_does_not_get_the_next_request() {
        let silent = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let mut config = ClusterConfig::default_cluster(2, 1).unwrap();
        for (node, listener) in config.nodes.iter_mut().zip(&silent) {
            node.rpc_port = listener.local_addr().unwrap().port();
        }
        let mut router = Router::new(&config).unwrap();
        let mut request = Request::of(None, Vec::new());
        assert!(router.execute(&mut request, Duration::from_millis(20)).is_err());
        assert_eq!(router.target, 1);
    }

    /// A node that names the same leader for ever.
    struct Names(u64);

    impl Handler for Names {
        fn call(&self, _: &CallContext, _: Bytes) -> Result<Bytes, Status> {
            let (kind, leader_id) = (Kind::NotLeader.into(), self.0);
            let error = Some(ExecuteError { kind, leader_id, ..ExecuteError::default() });
            Ok(proto::encode(&ExecuteResponse { error, ..ExecuteResponse::default() }))
        }

        fn notify(&self, _: &CallContext, _: Bytes) {}
    }

    #[test]
    fn node_that_has_named_a_silent_leader_does_not_get_the_next_request() {
        let mut config = ClusterConfig::default_cluster(3, 1).unwrap();
        let silent = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let cluster_id = config.settings.handshake_id();
        let identity = LocalIdentity { cluster_id, node_id: 1, feature_level: 1 };
        let (any_port, names) = ("127.0.0.1:0".parse().unwrap(), Arc::new(Names(3)));
        let stale = Server::bind(any_port, ServerConfig::default(), identity, names).unwrap();
        config.nodes[0].rpc_port = stale.local_addr().port();
        for (node, listener) in config.nodes[1..].iter_mut().zip(&silent) {
            node.rpc_port = listener.local_addr().unwrap().port();
        }
        let mut router = Router::new(&config).unwrap();
        let mut request = Request::of(None, Vec::new());
        assert!(router.execute(&mut request, Duration::from_millis(300)).is_err());
        assert_eq!(router.target, 1);
    }

    #[test]
    fn timeout_reports_a_wrong_password_rather_than_a_stopped_node() {
        let failure = ExecuteFailure::Unreachable("wrong password".into());
        let mut failures = Failures::default();
        let attempt = FailedAttempt { failure: failure.clone(), is_auth_failure: true };
        failures.record(&attempt).unwrap();
        let timeout = failures.into_timeout(ExecuteFailure::Stopped, Duration::ZERO);
        assert!(matches!(timeout, KvClientError::NoLeader { last, .. } if last == failure));
    }
}
