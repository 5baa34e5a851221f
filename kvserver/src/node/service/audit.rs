//! Reports the clients of the RPC port to the audit log: `kvctl`, the Rust clients and the backup
//! process. What nodes request of each other gets no line; the node of their client has written it.
//!
//! The port has no users. A client's name is the common name of its certificate, if it has one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use squall_api::ArchiveRequest;
use squall_api::partitions::{Operation, OperationResponse, PartitionsRequest, RecoveryRequest};
use squall_client::execute::{ExecuteFailure, IMPORT_ID_PREFIX};
use squall_kvserver_core::command::{Call, flag};
use squall_kvserver_frontend::audit::{
    Actor, Entrance, Event, Line, Outcome, Requester, printable,
};
use squall_kvserver_frontend::{BackendError, SharedState};
use squall_resp::Frame;
use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{BackupRequest, MembersRequest, MembersResponse};
use squall_rpc::{ConnectionEvent, Method, Status, proto};

use super::backups::NEW_BACKUP;
use crate::node::request::{self, ExecuteResult};

pub(super) struct RpcAudit {
    front_state: Arc<SharedState>,
    /// The open connections of clients. It stays empty while the audit log is off.
    clients: Mutex<BTreeMap<SocketAddr, Client>>,
}

#[derive(Default)]
struct Client {
    name: Option<Vec<u8>>,
    /// The commands of its exports that take many requests. The first of each gets a line.
    exports: BTreeSet<&'static str>,
}

/// A request that gets a line, other than one that executes commands.
struct Request {
    event: Event,
    command: &'static str,
    details: Option<Value>,
}

impl RpcAudit {
    pub fn new(front_state: Arc<SharedState>) -> Self {
        Self { front_state, clients: Mutex::default() }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.front_state.audit.is_some()
    }

    fn actor(&self, peer: SocketAddr) -> Actor {
        let clients = self.clients.lock();
        let name = clients.get(&peer).and_then(|client| client.name.as_deref());
        Actor::at(peer, Entrance::Rpc).named(name)
    }

    pub fn observe(&self, peer: SocketAddr, event: ConnectionEvent) {
        let Some(audit) = &self.front_state.audit else { return };
        let outcome = match event {
            ConnectionEvent::Admitted { peer, .. } if peer.node_id != 0 => return,
            ConnectionEvent::Admitted { name, .. } => {
                self.clients.lock().insert(peer, Client { name, ..Client::default() });
                Outcome::Ok
            }
            ConnectionEvent::Refused(code) => Outcome::Refused(code.as_str_name().into()),
            ConnectionEvent::TlsFailed => Outcome::Refused("TLS".into()),
            ConnectionEvent::Ended => return drop(self.clients.lock().remove(&peer)),
        };
        audit.add(Line::new(Event::Login, self.actor(peer), outcome));
    }

    /// Has `execute` run a client's calls. Unless this node `takes` the request, it will probably
    /// refer the client to the leader, which needs no line.
    #[cold]
    pub fn execute(
        &self,
        peer: SocketAddr,
        request: &request::Request,
        takes: bool,
        execute: impl FnOnce() -> ExecuteResult,
    ) -> ExecuteResult {
        let Some(audit) = &self.front_state.audit else { return execute() };
        let calls = &request.batch.calls;
        let is_import = request.batch.has(flag::IMPORT)
            || request
                .session
                .is_some_and(|(id, _)| id.to_be_bytes().starts_with(IMPORT_ID_PREFIX));
        let actor = &|| self.actor(peer);
        let requester = &Requester {
            user: None,
            actor,
            logs_writes: !is_import,
            database: 0,
            within: None,
            failures: &[],
        };
        if takes {
            audit.announce_flushes(requester, calls);
        }
        let result = execute();
        let mut failures: Vec<Frame> = Vec::new();
        let replies = match &result {
            Ok(executed) => &executed.outcome.replies,
            Err(ExecuteFailure::NotLeader { .. }) if !takes => return result,
            Err(error) => {
                failures.resize(calls.len(), BackendError::from(error.clone()).into());
                &failures
            }
        };
        audit
            .add_calls(&Requester { failures: &failures, ..*requester }, calls.iter().zip(replies));
        let is_data = |call: &&Call| {
            // An undo writes with scripts. Those without keys only read the cluster's figures.
            let is_script = call.spec.has(flag::LUA) && call.keys().next().is_some();
            is_script || (call.spec.has(flag::WRITE) && !call.spec.has(flag::IMPORT))
        };
        if is_import && let count @ 1.. = calls.iter().filter(is_data).count() as u64 {
            let failed = calls.iter().zip(replies).find(|(_, reply)| reply.is_error());
            let outcome = failed
                .map_or(Outcome::Ok, |(call, reply)| Outcome::of_call(call, reply, &failures));
            audit.add(Line { count: Some(count), ..Line::new(Event::Import, actor(), outcome) });
        }
        result
    }

    /// Precedes the replies to any commands, also those of another node's client: that node may
    /// lack the partition, and then has no line for the flush of a script.
    #[inline]
    pub fn write_script_flushes(&self) {
        if let Some(audit) = &self.front_state.audit {
            audit.write_script_flushes();
        }
    }

    /// Has `serve` serve any other request of a client.
    #[cold]
    pub fn serve(
        &self,
        peer: SocketAddr,
        method: Method,
        body: Bytes,
        serve: impl FnOnce(Bytes) -> Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        let request = self.describe(peer, method, &body);
        let result = serve(body);
        if let (Some(audit), Some(Request { event, command, details })) =
            (&self.front_state.audit, request)
            && let Some(outcome) = outcome_of(method, &result)
        {
            let line = Line::new(event, self.actor(peer), outcome);
            audit.add(Line { command: Some(command), details, ..line });
        }
        result
    }

    /// Returns `None` for a request that changes and exports nothing, or is malformed.
    fn describe(&self, peer: SocketAddr, method: Method, body: &Bytes) -> Option<Request> {
        let admin = |command, details| Request { event: Event::Admin, command, details };
        let export = |command| Request { event: Event::Export, command, details: None };
        let first_export = |command| {
            self.clients.lock().get_mut(&peer)?.exports.insert(command).then(|| export(command))
        };
        match method.of_group(0) {
            Method::KV_MEMBERS | Method::KV_MEMBERS_FORCED => describe_member_change(method, body),
            Method::KV_SITE_SWITCH => Some(admin("site|switch", serde_json::from_slice(body).ok())),
            Method::KV_COMPACT => Some(admin("compact", None)),
            Method::KV_PARTITIONS => match serde_json::from_slice(body).ok()? {
                PartitionsRequest::Split(split) => Some(admin("split", Some(json!(split)))),
                PartitionsRequest::Operate(operation) => Some(describe_operation(&operation)),
                _ => None,
            },
            Method::KV_ARCHIVE => match serde_json::from_slice(body).ok()? {
                // A location may be a mistyped URL with a secret.
                ArchiveRequest::Forget(_) => Some(admin("archive|forget", None)),
                ArchiveRequest::Report(_) => None,
            },
            Method::KV_RECOVERY => {
                match serde_json::from_slice(body.split(|byte| *byte == b'\n').next()?).ok()? {
                    RecoveryRequest::Entries { .. } => first_export("log"),
                    RecoveryRequest::LogEnds
                    | RecoveryRequest::Needs { .. }
                    | RecoveryRequest::Stage { offset: 1.., .. }
                    | RecoveryRequest::Unlock { is_forced: false, .. } => None,
                    step => Some(admin("recover", Some(json!(step)))),
                }
            }
            Method::KV_BACKUP => {
                let BackupRequest { backup_id, .. } = proto::decode(body.clone()).ok()?;
                let details = Some(json!({ "group": method.group() }));
                (backup_id == NEW_BACKUP).then(|| Request { details, ..export("snapshot") })
            }
            Method::KV_VIEWS => first_export("snapshot"),
            Method::KV_COMMITTED => first_export("log"),
            _ => None,
        }
    }
}

fn describe_member_change(method: Method, body: &Bytes) -> Option<Request> {
    let MembersRequest { action, node_id, address, .. } = proto::decode(body.clone()).ok()?;
    let command = match Action::try_from(action).ok()? {
        Action::List => return None,
        Action::Add => "node|add",
        Action::Promote => "node|promote",
        Action::Remove => "node|remove",
        Action::Transfer => "transfer",
    };
    let mut details = json!({ "node": node_id, "group": method.group() });
    if let Some(address) = address {
        let host = if address.host.is_empty() { address.ip } else { address.host };
        details["address"] = printable(format!("{host}:{}", address.rpc_port).as_bytes()).into();
    }
    if method.of_group(0) == Method::KV_MEMBERS_FORCED {
        details["forced"] = true.into();
    }
    Some(Request { event: Event::Admin, command, details: Some(details) })
}

fn describe_operation(operation: &Operation) -> Request {
    let (event, command) = match operation {
        Operation::Set { .. }
        | Operation::SetNode { .. }
        | Operation::SetReplicas { .. }
        | Operation::SetSite { .. } => (Event::Settings, "config"),
        _ => (Event::Admin, "placement"),
    };
    Request { event, command, details: Some(json!(operation)) }
}

/// Returns `None` if the response only refers the client to the leader.
fn outcome_of(method: Method, result: &Result<Bytes, Status>) -> Option<Outcome> {
    let failed = |reason: &str| Some(Outcome::Failed(printable(reason.as_bytes())));
    let response = match result {
        Ok(response) => response,
        Err(status) => return failed(&status.message),
    };
    match method.of_group(0) {
        Method::KV_MEMBERS | Method::KV_MEMBERS_FORCED | Method::KV_SITE_SWITCH => {
            let MembersResponse { error, .. } = proto::decode(response.clone()).ok()?;
            match error.map(|error| (error.kind(), error.message)) {
                None => Some(Outcome::Ok),
                Some((Kind::NotLeader, _)) => None,
                Some((Kind::Indefinite, _)) => Some(Outcome::Uncertain),
                Some((_, reason)) => failed(&reason),
            }
        }
        // The refusal of a split has the same encoding.
        Method::KV_PARTITIONS => match serde_json::from_slice(response) {
            Ok(OperationResponse::NotNow(reason) | OperationResponse::Refused(reason)) => {
                failed(&reason)
            }
            _ => Some(Outcome::Ok),
        },
        _ => Some(Outcome::Ok),
    }
}
