//! The RPC port: admits peers and clients, and dispatches their calls.
//!
//! The upper byte of a method names the group. What concerns the whole node goes to the root.

mod audit;
mod backups;
mod committed;
mod compaction;
mod execute;
mod failure;
mod held;
mod views;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_frontend::{MovableTask, TaskKind};
use squall_raft::core::types::NodeId;
use squall_rpc::proto::kv::MembersRequest;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::{
    CallContext, ConnectionEvent, Handler, Method, PeerIdentity, Status, StatusCode, proto,
};

use self::audit::RpcAudit;
use self::backups::Backups;
use self::execute::ExecuteService;
use self::failure::failed;
use self::views::Views;
use super::admin::{self, Admin};
use super::cluster::{
    Carrier, Inbox, MajorityCheck, MemberChanges, receive_snapshot_chunk, serve_lost_value,
};
use super::context::NodeContext;
use super::remote::{serve_changes, serve_poll};
use super::request::{GroupHandle, Replica, serve_read_index};
use super::shared::Shared;
use super::upkeep::{serve_presence, serve_report};

pub(super) struct Service {
    node: Arc<NodeContext>,
    admin: Arc<Admin>,
    execute: ExecuteService,
    audit: Arc<RpcAudit>,
    backups: Arc<Backups>,
    views: Arc<Views>,
    members: MemberChanges,
    inbox: Inbox,
    /// The ids of the other passwords that the node accepts.
    handshake_ids: Vec<[u8; 16]>,
}

/// Returns the id of a peer; `None` for a client.
fn node_id(peer: &PeerIdentity) -> Option<NodeId> {
    (peer.node_id != 0).then_some(peer.node_id)
}

impl Service {
    pub fn new(admin: Arc<Admin>) -> Self {
        let (backups, table) = (Arc::<Backups>::default(), admin.partitions.table.clone());
        let (cluster_id, dir) = (admin.config.settings.cluster_id, admin.partitions.dir());
        let audit = Arc::new(RpcAudit::new(admin.node.front_state.clone()));
        Self {
            execute: ExecuteService::new(&admin, audit.clone()),
            audit,
            views: Arc::new(Views::new(table, backups.clone(), cluster_id, dir.join("views"))),
            backups,
            members: admin.root.new_member_changes().with_partitions(admin.partitions.clone()),
            inbox: Inbox::default(),
            handshake_ids: admin.transition.handshake_ids(&admin.config.settings),
            node: admin.node.clone(),
            admin,
        }
    }

    fn serve(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        let method = context.method.of_group(0);
        let node = node_id(&context.peer);
        // Reports stay available, so that the console can show the conflict.
        if method != Method::KV_INSPECT && node.is_some_and(|node| self.refuses(node)) {
            return Err(failed("the nodes started from different states"));
        }
        if let (Method::KV_POLL, Some(from)) = (method, node) {
            return self.serve_poll(context.method, from, body);
        }
        let Some(replica) = &self.replica_of(context.method) else {
            return self.serve_without_replica(context.method, body);
        };
        let shared = &*replica.shared;
        let (group, front_state) = (&shared.group, &self.node.front_state);
        match (method, node) {
            (Method::KV_EXECUTE, _)
            | (Method::KV_EXECUTE_BATCH | Method::KV_EXECUTE_IN_TURN, Some(_)) => {
                self.execute.serve(replica, context, body)
            }
            (Method::KV_EXECUTE_BUNDLE, Some(_)) => self.execute.serve_bundle(replica, body),
            (Method::KV_BROADCAST, Some(from)) => {
                Ok(self.inbox.receive(front_state, from, Carrier::Call, body))
            }
            (Method::KV_CHANGES, Some(_)) => serve_changes(body, |selection, seen, wait| {
                self.admin.partitions.table.own_changes(replica, selection, seen, wait)
            }),
            (Method::KV_VALUE, Some(_)) => {
                let replicas = self.admin.partitions.table.replicas();
                let groups =
                    replicas.map(|it| (it.shared.partition.scope, it.shared.group.clone()));
                serve_lost_value(
                    groups,
                    body,
                    self.admin.config.settings.limits().command_bytes_max(),
                )
            }
            (Method::KV_PRESENCE, Some(_)) => Ok(serve_presence(front_state.owner, &body)),
            (Method::KV_PROBE, Some(from)) => Ok(self.admin.directory.serve_probe(from, &body)),
            (Method::KV_MEMBERS, _) if !replica.group_id().is_root() => {
                serve_partition_members(shared, &proto::decode(body)?)
            }
            (Method::KV_MEMBERS, _) => self.serve_members(body, MajorityCheck::Required),
            (Method::KV_MEMBERS_FORCED, _) => self.serve_members(body, MajorityCheck::Skipped),
            (Method::KV_SITE_REPORT, Some(from)) => {
                let own = self.admin.partitions.table.progress();
                serve_report(&self.admin.root, &own, from, &body).map_err(failed)
            }
            (Method::KV_SITES, _) => {
                serde_json::to_vec(&self.admin.root.site_status()).map(Bytes::from).map_err(failed)
            }
            (Method::KV_SITE_SWITCH, _) => {
                let request = serde_json::from_slice(&body).map_err(failed)?;
                Ok(proto::encode(&self.members.serve_switch(&request)))
            }
            (Method::KV_READ_INDEX, _) => Ok(proto::encode(&serve_read_index(shared))),
            (Method::KV_COMPACT, _) => {
                Ok(proto::encode(&compaction::compact(&self.admin.partitions.table)?))
            }
            (Method::KV_BACKUP, _) => {
                Ok(proto::encode(&self.backups.serve(group, &proto::decode(body)?)?))
            }
            (Method::KV_VIEWS, _) => self.views.serve(&body),
            (Method::KV_COMMITTED, _) => {
                let (cluster_id, request) =
                    (self.admin.config.settings.cluster_id, proto::decode(body)?);
                Ok(proto::encode(&committed::serve(shared, cluster_id, &request)?))
            }
            (Method::KV_INSPECT, _) => self.serve_inspect(&body),
            (Method::KV_RECOVERY, None) => {
                self.admin.partitions.serve_recovery(&body).map_err(failed)
            }
            (Method::KV_ARCHIVE, _) => self.serve_archive(&body),
            (Method::KV_PARTITIONS, _) => self.admin.partitions.serve(&body, node).map_err(failed),
            (Method::RAFT_SNAPSHOT_CHUNK, _)
                if shared.gauges.has_unsaved_children.load(Relaxed) =>
            {
                Err(Status::new(
                    StatusCode::Overloaded,
                    "the children of a split still need the log",
                ))
            }
            (Method::RAFT_SNAPSHOT_CHUNK, _) => {
                let Shared { partition, members, id, .. } = shared;
                let is_copy = !partition.group.is_root() && !members.get().is_voter(*id);
                let chunk = proto::decode(body)?;
                Ok(proto::encode(&receive_snapshot_chunk(group, node, &chunk, is_copy)?))
            }
            (method, _) => {
                Err(Status::new(StatusCode::Unimplemented, format!("unknown method {method}")))
            }
        }
    }

    /// Whether `node` has started from another state.
    fn refuses(&self, node: NodeId) -> bool {
        self.node.origins.refused().contains(&node)
    }

    fn router_of(&self, method: Method) -> Option<&GroupHandle> {
        self.admin.partitions.table.handle(GroupId::new(method.group())?)
    }

    /// Returns the replica that a method addresses. One that joins takes only Raft's messages.
    fn replica_of(&self, method: Method) -> Option<Arc<Replica>> {
        let handle = self.router_of(method)?;
        match method.of_group(0) {
            Method::RAFT_MESSAGES | Method::RAFT_SNAPSHOT_CHUNK => handle.replica(),
            _ => handle.serving(),
        }
    }

    /// Serves a node that lacks a partition, whether or not this one has it.
    fn serve_poll(&self, method: Method, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        let handle = self.router_of(method).ok_or_else(|| self.lacks_group(method))?;
        let access = handle.access().ok_or_else(|| failed("every node has the root"))?;
        let partitions = self.admin.partitions.table.handles().map(|other| other.partition);
        let children = Vec::from_iter(partitions.filter(|it| it.parent == handle.group_id()));
        let own = access.serving();
        let sources = (own.as_ref().map(|own| &*own.shared), &*access.remote);
        let bytes_max = self.admin.config.settings.limits().command_bytes_max();
        serve_poll(sources, &children, from, body, bytes_max)
    }

    fn serve_without_replica(&self, method: Method, body: Bytes) -> Result<Bytes, Status> {
        match method.of_group(0) {
            kind @ (Method::KV_EXECUTE_BATCH
            | Method::KV_EXECUTE_IN_TURN
            | Method::KV_EXECUTE_BUNDLE) => {
                let leader = self.router_of(method).and_then(GroupHandle::leader);
                self.execute.refer(kind, body, leader.filter(|id| *id != self.node.id))
            }
            _ => Err(self.lacks_group(method)),
        }
    }

    fn lacks_group(&self, method: Method) -> Status {
        let problem = format!("node {} has no group {}", self.node.id, method.group());
        Status::new(StatusCode::Overloaded, problem)
    }

    fn serve_members(&self, body: Bytes, majority: MajorityCheck) -> Result<Bytes, Status> {
        Ok(proto::encode(&self.members.serve(&proto::decode(body)?, majority)))
    }

    fn serve_archive(&self, body: &[u8]) -> Result<Bytes, Status> {
        let request = serde_json::from_slice(body).map_err(failed)?;
        let forgotten =
            self.admin.history.serve_archive(&request, self.admin.root.cluster_time_ms());
        serde_json::to_vec(&forgotten.map_err(failed)?).map(Bytes::from).map_err(failed)
    }

    fn serve_inspect(&self, body: &[u8]) -> Result<Bytes, Status> {
        let request = serde_json::from_slice(body).map_err(failed)?;
        admin::inspect(&self.admin, &request).map(Bytes::from).map_err(failed)
    }
}

/// Lists the members of a partition, or transfers its leadership. They follow the root's layout.
fn serve_partition_members(shared: &Shared, request: &MembersRequest) -> Result<Bytes, Status> {
    if !matches!(Action::try_from(request.action), Ok(Action::List | Action::Transfer)) {
        return Err(failed(
            "the members of a partition follow the layout; see `kvctl partition move`",
        ));
    }
    Ok(proto::encode(&shared.new_member_changes().serve(request, MajorityCheck::Required)))
}

impl Handler for Service {
    fn is_cluster_alias(&self, cluster_id: &[u8; 16]) -> bool {
        self.handshake_ids.contains(cluster_id)
    }

    fn admit(&self, peer: &PeerIdentity) -> Result<(), String> {
        if let Some(id) = node_id(peer) {
            // The handshake has checked the cluster id. Raft checks membership, because the current
            // leader may have joined while this node was down.
            if id == self.node.id {
                return Err(format!("this is node {id} itself"));
            }
            self.node.levels.record(id, peer.feature_level);
            return Ok(());
        }
        let is_local = peer.addr.ip().to_canonical().is_loopback();
        let has_password = self.admin.config.settings.password.is_some();
        if peer.knows_cluster || (is_local && !has_password) {
            return Ok(());
        }
        Err("a client must know the cluster's id and password, which are in its configuration file"
            .into())
    }

    fn observe(&self, addr: SocketAddr, event: ConnectionEvent) {
        self.audit.observe(addr, event);
    }

    fn call(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        if self.audit.is_on() && node_id(&context.peer).is_none() {
            let serve = |body| self.serve(context, body);
            return self.audit.serve(context.peer.addr, context.method, body, serve);
        }
        self.serve(context, body)
    }

    fn placer(&self) -> Box<dyn FnMut(Method) + '_> {
        let mut task = MovableTask::new(TaskKind::Connection);
        Box::new(move |method| {
            // These carry the requests of clients.
            if let Method::KV_EXECUTE | Method::KV_EXECUTE_BATCH | Method::KV_EXECUTE_BUNDLE =
                method.of_group(0)
            {
                self.node.front_state.workers.follow(&mut task);
            } else {
                self.node.front_state.workers.leave_if_unused(&mut task);
            }
        })
    }

    fn notify(&self, context: &CallContext, body: Bytes) {
        // Raft repeats the messages that precede the start of a replica.
        let Some(replica) = self.replica_of(context.method) else { return };
        let Shared { group, transport, .. } = &*replica.shared;
        match (context.method.of_group(0), node_id(&context.peer)) {
            (Method::RAFT_MESSAGES, Some(from)) => match proto::decode(body) {
                Ok(batch) => transport.receive(group, from, batch),
                Err(error) => log::warn!("node {from} sent malformed messages: {error}"),
            },
            (Method::KV_BROADCAST, Some(from)) => {
                if !self.refuses(from) {
                    self.inbox.receive(&self.node.front_state, from, Carrier::OneWay, body);
                }
            }
            (method, _) => log::warn!("{} sent {method}, which it may not", context.peer.addr),
        }
    }
}
