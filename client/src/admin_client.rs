//! The admin client: membership changes, leadership transfer, compaction and backups.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_hook::Rounded;
use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CompactRequest, CompactResponse};
use squall_rpc::proto::kv::{MembersRequest, MembersResponse};
use squall_rpc::tls::Tls;
use squall_rpc::{Client, ClientConfig, LocalIdentity, Method, RpcError, StatusCode, proto};

use crate::config::{
    ADMIN_PORT_OFFSET, ClusterConfig, MemberAddress, NodeConfig, REDIS_PORT_OFFSET,
};
use crate::health::Inquiry;
use crate::refusal::is_refusal;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for one node's list of members.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the incarnation of a node that is being added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Attempts per backup chunk, for transient errors.
const CHUNK_ATTEMPTS: u32 = 5;

/// Why a request failed. Only after [`AdminError::Uncertain`] may the members have changed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum AdminError {
    #[error("no leader was found within {}; last error: {last}", Rounded(*.waited))]
    NoLeader { waited: Duration, last: String },
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The cluster was not ready for the change within the timeout.
    #[error("{0}")]
    NotNow(String),
    /// The outcome is unknown.
    #[error("{0}")]
    Uncertain(String),
    /// A node refused the request or did not respond.
    #[error("node {id}: {source}")]
    Node { id: u64, source: RpcError },
    #[error("cannot write the backup: {0}")]
    Output(#[from] io::Error),
    /// The RPC layer rejects the settings.
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// The result of [`AdminClient::compact`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// The last log entry that the snapshot includes.
    pub snapshot_index: u64,
    /// The size of the snapshot.
    pub snapshot_bytes: u64,
    /// The log's size on disk before the compaction.
    pub log_bytes_before: u64,
    /// The log's size on disk after it.
    pub log_bytes: u64,
}

/// The progress of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupProgress {
    /// The node that sends the backup.
    pub node: u64,
    /// The last log entry that the backup includes.
    pub index: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The size of the backup.
    pub total_bytes: u64,
}

/// A member as the cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The node id, from 1.
    pub id: u64,
    /// The peer role: `voter`, `learner`, or during a change `incoming` or `outgoing`.
    pub part: String,
    /// Whether this member is the leader.
    pub leads: bool,
    /// Identifies the member's disk; 0 until the leader has received a message from it.
    pub incarnation: u64,
    /// The member's addresses; `None` if they are malformed.
    pub node: Option<NodeConfig>,
    /// The last entry known to be replicated to it; 0 if no leader responded.
    pub matched: u64,
    /// Whether the leader has recently received a message from it.
    pub recently_active: bool,
}

/// A client that administers a cluster. It finds the leader and retries what had no effect.
///
/// # Errors
/// Each request fails with an [`AdminError`], which tells whether it may have taken effect.
///
/// # Blocking
/// Each request suspends the calling fiber or thread until it completes or times out.
pub struct AdminClient {
    nodes: BTreeMap<u64, MemberAddress>,
    clients: BTreeMap<u64, Arc<Client>>,
    local: LocalIdentity,
    tls: Option<Tls>,
    timeout: Duration,
    is_forced: bool,
}

impl AdminClient {
    /// Creates a client, which connects on first use.
    #[must_use]
    pub fn new(config: &ClusterConfig, timeout: Duration) -> Self {
        let cluster_id = config.settings.handshake_id();
        let local = LocalIdentity { cluster_id, node_id: 0, feature_level: 0 };
        let nodes = config.nodes.iter().map(|node| (node.id, config.address(node))).collect();
        let tls = config.settings.tls.clone();
        Self { nodes, clients: BTreeMap::new(), local, tls, timeout, is_forced: false }
    }

    /// Makes [`promote`](Self::promote) and [`remove`](Self::remove) proceed even if no majority of
    /// the new voters responds. The cluster then stops until one does.
    #[must_use]
    pub fn with_force(mut self, is_forced: bool) -> Self {
        self.is_forced = is_forced;
        self
    }

    /// Returns the members as the leader knows them or, without a leader, as any node does.
    ///
    /// # Errors
    /// [`AdminError::NoLeader`] if no node responds.
    pub fn members(&mut self) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = String::from("no request was sent");
        let mut known = None;
        let mut pending = self.nodes.keys().copied().collect::<Vec<_>>();
        // Try each node once, and the leader next as soon as a node names it.
        while let Some(id) = pending.pop() {
            match self.send(id, &MembersRequest::default(), LIST_TIMEOUT) {
                Ok(MembersResponse { error: Some(error), .. }) => last = error.message,
                Ok(response) if response.leader_id == id => return Ok(infos(&response)),
                Ok(response) => {
                    self.learn(&response);
                    if started.elapsed() < self.timeout
                        && known.is_none()
                        && response.leader_id != 0
                    {
                        pending.retain(|other| *other != response.leader_id);
                        pending.push(response.leader_id);
                    }
                    known = Some(response);
                }
                Err(_) if is_refusal(&last) => {}
                Err(error) => last = error.to_string(),
            }
        }
        known
            .map(|response| infos(&response))
            .ok_or(AdminError::NoLeader { waited: started.elapsed(), last })
    }

    /// Adds a node as a learner.
    pub fn add(&mut self, node: &NodeConfig) -> Result<Vec<MemberInfo>, AdminError> {
        let known = self.nodes.get(&node.id).filter(|known| known.node.ip == node.ip);
        self.add_named(node, known.and_then(|known| known.name.clone()))
    }

    /// Adds a node as a learner, which the members reach by host name if it has one.
    pub fn add_named(
        &mut self,
        node: &NodeConfig,
        name: Option<String>,
    ) -> Result<Vec<MemberInfo>, AdminError> {
        let member = MemberAddress { node: node.clone(), name };
        let address = Some(member.to_wire());
        self.nodes.insert(node.id, member);
        // If the node is not running yet, the leader accepts the first incarnation that it sees.
        let result = self.send(node.id, &MembersRequest::default(), JOIN_TIMEOUT);
        let incarnation = result.map_or(0, |response| response.incarnation);
        self.change(&MembersRequest {
            action: Action::Add.into(),
            node_id: node.id,
            address,
            incarnation,
        })
    }

    /// Adds the node at `HOST:PORT` as a learner. Its other ports default to those in the
    /// configuration, or to `PORT` + 1000 and `PORT` + 2000.
    pub fn add_at(
        &mut self,
        id: u64,
        address: &str,
        redis_port: Option<u16>,
        admin_port: Option<u16>,
    ) -> Result<Vec<MemberInfo>, AdminError> {
        let name = address.rsplit_once(':').filter(|_| address.parse::<SocketAddr>().is_err());
        let found = address.to_socket_addrs().and_then(|found| {
            found.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound.into())
        });
        let found = found.map_err(|error| {
            AdminError::Refused(format!("cannot resolve {address} as HOST:PORT: {error}"))
        })?;
        let (ip, rpc_port) = (found.ip(), found.port());
        let known =
            self.nodes.get(&id).map(|known| &known.node).filter(|node| node.rpc_port == rpc_port);
        let port = |given: Option<u16>, offset, flag| {
            given.or(rpc_port.checked_add(offset)).ok_or_else(|| {
                AdminError::Refused(format!("give {flag}: {rpc_port} + {offset} is above 65535"))
            })
        };
        let redis_port = port(
            redis_port.or(known.map(|node| node.redis_port)),
            REDIS_PORT_OFFSET,
            "--redis-port",
        )?;
        let admin_port = port(
            admin_port.or(known.map(|node| node.admin_port)),
            ADMIN_PORT_OFFSET,
            "--admin-port",
        )?;
        let node = NodeConfig { id, ip, rpc_port, redis_port, admin_port };
        self.add_named(&node, name.map(|(name, _)| name.to_owned()))
    }

    /// Makes a learner a voter, once it has caught up.
    pub fn promote(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        self.change(&request(Action::Promote, id))
    }

    /// Removes a member, unless no majority of the other voters responds. A leader that is removed
    /// transfers leadership.
    pub fn remove(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        self.change(&request(Action::Remove, id))
    }

    /// Transfers leadership to a voter, by default to the most up-to-date one.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut members = self.change(&request(Action::Transfer, to.unwrap_or(0)))?;
        // The response came from the old leader, which no longer tracks progress.
        while started.elapsed() < self.timeout
            && !members.iter().any(|member| member.leads && member.matched > 0)
        {
            std::thread::sleep(RETRY_PAUSE);
            members = self.members()?;
        }
        Ok(members)
    }

    /// Makes a node take a snapshot and compact its log. Waits up to an hour for the snapshot.
    pub fn compact(&mut self, id: u64) -> Result<Compaction, AdminError> {
        let response: CompactResponse = self
            .call(id, Method::KV_COMPACT, &CompactRequest {}, SNAPSHOT_TIMEOUT)
            .map_err(|source| AdminError::Node { id, source })?;
        let CompactResponse { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes } =
            response;
        Ok(Compaction { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes })
    }

    /// Writes a snapshot to `out`, without verifying it. Unless `node` is given it comes from the
    /// leader, and includes every write acknowledged before this call. Waits up to an hour for the
    /// snapshot, then calls `progress` for each chunk; `false` cancels.
    pub fn backup(
        &mut self,
        node: Option<u64>,
        out: &mut dyn Write,
        mut progress: impl FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let id = match node {
            Some(id) => id,
            None => self.wait_for_leader()?,
        };
        let begin = BackupRequest { any_node: node.is_some(), ..BackupRequest::default() };
        let of_node = |source| AdminError::Node { id, source };
        let begun: BackupResponse =
            self.call(id, Method::KV_BACKUP, &begin, SNAPSHOT_TIMEOUT).map_err(of_node)?;
        let BackupResponse { backup_id, index, total_bytes, .. } = begun;
        let mut now = BackupProgress { node: id, index, bytes: 0, total_bytes };
        loop {
            if !progress(now) {
                return Err(io::Error::from(io::ErrorKind::Interrupted).into());
            }
            let request = BackupRequest { backup_id, offset: now.bytes, any_node: true };
            let mut attempt = 1;
            let data = loop {
                match self.call::<BackupResponse>(id, Method::KV_BACKUP, &request, self.timeout) {
                    Ok(response) => break response.data,
                    // The node's own refusal is final.
                    Err(error @ RpcError::Remote(_)) => return Err(of_node(error)),
                    Err(error) if attempt == CHUNK_ATTEMPTS => return Err(of_node(error)),
                    Err(_) => std::thread::sleep(RETRY_PAUSE),
                }
                attempt += 1;
            };
            if data.is_empty() {
                return Ok(now);
            }
            out.write_all(&data)?;
            now.bytes += data.len() as u64;
        }
    }

    fn wait_for_leader(&mut self) -> Result<u64, AdminError> {
        let started = Instant::now();
        loop {
            match self.find_leader() {
                Ok(leader) => return Ok(leader),
                Err(last) if started.elapsed() >= self.timeout => {
                    return Err(AdminError::NoLeader { waited: started.elapsed(), last });
                }
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// Sends `request` to the leader, and retries attempts that certainly had no effect.
    fn change(&mut self, request: &MembersRequest) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = String::from("no request was sent");
        let mut not_now = None;
        loop {
            let result = match self.find_leader() {
                Ok(leader) => self.send_change(leader, request),
                Err(error) => {
                    last = error;
                    Err(RpcError::Closed)
                }
            };
            match result {
                Ok(response) => {
                    self.learn(&response);
                    let Some(error) = &response.error else {
                        // A leader that has removed itself lists no members.
                        return if response.members.is_empty() {
                            self.members()
                        } else {
                            Ok(infos(&response))
                        };
                    };
                    last.clone_from(&error.message);
                    match Kind::try_from(error.kind).unwrap_or(Kind::Unspecified) {
                        Kind::NotLeader => {}
                        Kind::NotNow => not_now = Some(error.message.clone()),
                        Kind::Refused => return Err(AdminError::Refused(error.message.clone())),
                        Kind::Indefinite | Kind::Unspecified => {
                            return Err(AdminError::Uncertain(error.message.clone()));
                        }
                    }
                }
                Err(RpcError::Closed) => {}
                Err(error) if error.definitely_not_executed() => last = error.to_string(),
                Err(error) => return Err(AdminError::Uncertain(error.to_string())),
            }
            if started.elapsed() >= self.timeout {
                let waited = started.elapsed();
                return Err(
                    not_now.map_or(AdminError::NoLeader { waited, last }, AdminError::NotNow)
                );
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Returns the first leader that a node names, or the last error.
    fn find_leader(&mut self) -> Result<u64, String> {
        let mut last = String::from("no request was sent");
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            match self.send(id, &MembersRequest::default(), LIST_TIMEOUT) {
                Ok(MembersResponse { error: Some(error), .. }) => last = error.message,
                Ok(response) => {
                    self.learn(&response);
                    if self.nodes.contains_key(&response.leader_id) {
                        return Ok(response.leader_id);
                    }
                    last = format!("node {id} knows no leader");
                }
                Err(_) if is_refusal(&last) => {}
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    }

    fn send_change(
        &mut self,
        id: u64,
        request: &MembersRequest,
    ) -> Result<MembersResponse, RpcError> {
        if self.is_forced {
            match self.call(id, Method::KV_MEMBERS_FORCED, request, self.timeout) {
                // A release without the method has no check either.
                Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {}
                result => return result,
            }
        }
        self.send(id, request, self.timeout)
    }

    fn send(
        &mut self,
        id: u64,
        request: &MembersRequest,
        timeout: Duration,
    ) -> Result<MembersResponse, RpcError> {
        self.call(id, Method::KV_MEMBERS, request, timeout)
    }

    fn call<Response: prost::Message + Default>(
        &mut self,
        id: u64,
        method: Method,
        request: &impl prost::Message,
        timeout: Duration,
    ) -> Result<Response, RpcError> {
        let response = self.client(id)?.call(method, proto::encode(request), timeout, 0)?;
        proto::decode(response).map_err(RpcError::Remote)
    }

    /// Names a node for an operator, by its last known address.
    #[doc(hidden)]
    pub fn describe(&self, id: u64) -> String {
        self.nodes.get(&id).map_or_else(|| format!("node {id}"), MemberAddress::describe)
    }

    /// Sends an inquiry to every member, or to the configured nodes if none responds.
    #[doc(hidden)]
    pub fn inspect<R: serde::de::DeserializeOwned + Send + 'static>(
        &mut self,
        inquiry: &Inquiry,
    ) -> BTreeMap<u64, Result<R, String>> {
        let mut ids: Vec<_> = self.members().iter().flatten().map(|member| member.id).collect();
        if ids.is_empty() {
            ids.extend(self.nodes.keys());
        }
        let timeout = self.timeout;
        inquiry.send_to_all(ids.into_iter().map(|id| (id, self.client(id).ok().cloned())), timeout)
    }

    fn client(&mut self, id: u64) -> Result<&Arc<Client>, RpcError> {
        let Some(node) = self.nodes.get(&id) else { return Err(RpcError::Closed) };
        if !self.clients.contains_key(&id) {
            let rpc = ClientConfig {
                expected_node_id: Some(id),
                connect_timeout: Duration::from_secs(1),
                tls: self.tls.clone(),
                backoff_max: Duration::from_millis(200),
                ..ClientConfig::default()
            };
            self.clients.insert(id, Client::to(node.rpc_endpoint(), rpc, self.local)?.into());
        }
        Ok(&self.clients[&id])
    }

    /// Records the members' addresses, which the configuration file may lack.
    fn learn(&mut self, response: &MembersResponse) {
        for member in &response.members {
            let id = member.node_id;
            let address =
                member.address.as_ref().and_then(|address| MemberAddress::from_wire(id, address));
            if let Some(address) = address
                && self.nodes.insert(id, address.clone()) != Some(address)
            {
                // The node has moved.
                self.clients.remove(&id);
            }
        }
    }
}

impl Drop for AdminClient {
    fn drop(&mut self) {
        self.clients.values().for_each(|client| client.close());
    }
}

fn request(action: Action, node_id: u64) -> MembersRequest {
    MembersRequest { action: action.into(), node_id, ..MembersRequest::default() }
}

fn infos(response: &MembersResponse) -> Vec<MemberInfo> {
    let info = |member: &squall_rpc::proto::kv::Member| MemberInfo {
        id: member.node_id,
        part: member.part.clone(),
        leads: member.node_id == response.leader_id,
        incarnation: member.incarnation,
        node: member
            .address
            .as_ref()
            .and_then(|address| MemberAddress::from_wire(member.node_id, address))
            .map(|address| address.node),
        matched: member.matched,
        recently_active: member.recently_active,
    };
    response.members.iter().map(info).collect()
}
