//! The operator's client: who belongs to the cluster, changes of that, and what nodes do with their data. Finds the leader by itself.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CompactRequest, CompactResponse};
use squall_rpc::proto::kv::{MembersRequest, MembersResponse};
use squall_rpc::tls::Tls;
use squall_rpc::{Client, ClientConfig, LocalIdentity, Method, RpcError, proto};

use crate::config::{ClusterConfig, MemberAddress, NodeConfig};

/// The pause before all nodes are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long one node may take to say who leads.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that is to be added may take to say which disk it has.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node may take to write a snapshot of all it has.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a piece of a backup is asked for again after an error that may pass.
const PIECE_ATTEMPTS: u32 = 5;

/// Why nothing was changed, or nobody knows.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// Nothing was changed: no leader could be reached within the time given.
    #[error("no leader was found within {waited:.1?}; the last node asked said: {last}")]
    NoLeader {
        /// How long the search took.
        waited: Duration,
        /// What the last node said.
        last: String,
    },
    /// Nothing was changed: it makes no sense.
    #[error("{0}")]
    Refused(String),
    /// Nothing was changed within the time given: the cluster was not ready for it.
    #[error("{0}")]
    NotNow(String),
    /// It may have been changed.
    #[error("{0}")]
    Uncertain(String),
    /// Nothing was changed: a node does not do what it was asked for.
    #[error("node {id}: {source}")]
    Node {
        /// The node.
        id: u64,
        /// What it says, or why it does not answer.
        source: RpcError,
    },
    /// What a node has sent cannot be written down here.
    #[error("cannot write the backup: {0}")]
    Output(#[from] io::Error),
    /// The settings do not fit the RPC layer.
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// What came of [`Operator::compact`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// Everything up to this entry is in the node's snapshot.
    pub snapshot_index: u64,
    /// The size of that.
    pub snapshot_bytes: u64,
    /// The size of the log on disk before.
    pub log_bytes_before: u64,
    /// The size of the log on disk now.
    pub log_bytes: u64,
}

/// How far a backup is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupProgress {
    /// The node that it is of.
    pub node: u64,
    /// Everything up to this entry is in it.
    pub index: u64,
    /// What has arrived.
    pub bytes: u64,
    /// What there is.
    pub total_bytes: u64,
}

/// A member as the cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its id.
    pub id: u64,
    /// `voter`, `learner`, and while voters change `incoming` or `outgoing`.
    pub part: String,
    /// Whether it leads.
    pub leads: bool,
    /// Which disk it has; 0 until the leader has heard from it.
    pub incarnation: u64,
    /// Where it is reached; `None` if the cluster was told nonsense.
    pub node: Option<NodeConfig>,
    /// How far its log is known to be; 0 when no leader could be asked.
    pub matched: u64,
    /// Whether the leader has heard from it lately.
    pub recently_active: bool,
}

/// A client for operators.
pub struct AdminClient {
    nodes: BTreeMap<u64, MemberAddress>,
    clients: BTreeMap<u64, Client>,
    local: LocalIdentity,
    tls: Option<Tls>,
    timeout: Duration,
}

impl AdminClient {
    /// An operator of the cluster; nothing is connected yet.
    #[must_use]
    pub fn new(config: &ClusterConfig, timeout: Duration) -> Self {
        let cluster_id = config.settings.handshake_id();
        let local = LocalIdentity { cluster_id, node_id: 0, feature_level: 0 };
        let nodes = config.nodes.iter().map(|node| (node.id, config.address(node))).collect();
        Self { nodes, clients: BTreeMap::new(), local, tls: config.settings.tls.clone(), timeout }
    }

    /// The members: as the leader knows them, or, if there is none, as any node does.
    ///
    /// # Errors
    /// [`OperatorError::NoLeader`] when no node answers at all.
    ///
    /// # Blocking
    /// Until then, or the timeout.
    pub fn members(&mut self) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = String::from("nothing was asked");
        let mut known = None;
        let mut ask = self.nodes.keys().copied().collect::<Vec<_>>();
        // Each node once; then whoever they say leads.
        while let Some(id) = ask.pop() {
            match self.ask(id, &MembersRequest::default(), LOOK_TIMEOUT) {
                Ok(MembersResponse { error: Some(error), .. }) => last = error.message,
                Ok(response) if response.leader_id == id => return Ok(infos(&response)),
                Ok(response) => {
                    self.learn(&response);
                    if started.elapsed() < self.timeout
                        && known.is_none()
                        && response.leader_id != 0
                    {
                        ask.retain(|other| *other != response.leader_id);
                        ask.push(response.leader_id);
                    }
                    known = Some(response);
                }
                Err(error) => last = error.to_string(),
            }
        }
        known
            .map(|response| infos(&response))
            .ok_or(AdminError::NoLeader { waited: started.elapsed(), last })
    }

    /// Adds a node as a learner.
    ///
    /// # Errors
    /// [`OperatorError`].
    ///
    /// # Blocking
    /// Until the cluster has agreed, or the timeout.
    pub fn add(&mut self, node: &NodeConfig) -> Result<Vec<MemberInfo>, AdminError> {
        let known = self.nodes.get(&node.id).filter(|known| known.node.ip == node.ip);
        self.add_named(node, known.and_then(|known| known.name.clone()))
    }

    /// Adds a node as a learner. If it has a host name, the members reach it by that.
    ///
    /// # Errors
    /// [`OperatorError`].
    ///
    /// # Blocking
    /// Until the cluster has agreed, or the timeout.
    pub fn add_named(
        &mut self,
        node: &NodeConfig,
        name: Option<String>,
    ) -> Result<Vec<MemberInfo>, AdminError> {
        let member = MemberAddress { node: node.clone(), name };
        let address = Some(member.to_wire());
        self.nodes.insert(node.id, member);
        // If it does not run yet, the first disk that is heard under its id will be taken for its own.
        let asked = self.ask(node.id, &MembersRequest::default(), JOIN_TIMEOUT);
        let incarnation = asked.map_or(0, |response| response.incarnation);
        self.change(&MembersRequest {
            action: Action::Add.into(),
            node_id: node.id,
            address,
            incarnation,
        })
    }

    /// Makes a learner a voter, once it has caught up.
    ///
    /// # Errors
    /// [`OperatorError`].
    ///
    /// # Blocking
    /// Until the cluster has agreed, or the timeout.
    pub fn promote(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        self.change(&request(Action::Promote, id))
    }

    /// Removes a member. The leader, too: it hands leadership over.
    ///
    /// # Errors
    /// [`OperatorError`].
    ///
    /// # Blocking
    /// Until the cluster has agreed, or the timeout.
    pub fn remove(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        self.change(&request(Action::Remove, id))
    }

    /// Has leadership handed over to a voter, or to the one that is furthest.
    ///
    /// # Errors
    /// [`OperatorError`].
    ///
    /// # Blocking
    /// Until it is, or the timeout.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut members = self.change(&request(Action::Transfer, to.unwrap_or(0)))?;
        // The old leader has answered, and no longer knows how far the others are.
        while started.elapsed() < self.timeout
            && !members.iter().any(|member| member.leads && member.matched > 0)
        {
            std::thread::sleep(RETRY_PAUSE);
            members = self.members()?;
        }
        Ok(members)
    }

    /// Has a node take a snapshot of its state now, and cut its log.
    ///
    /// # Errors
    /// [`OperatorError::Node`].
    ///
    /// # Blocking
    /// Until the snapshot is durable.
    pub fn compact(&mut self, id: u64) -> Result<Compaction, AdminError> {
        let answer: CompactResponse = self
            .call(id, Method::KV_COMPACT, &CompactRequest {}, SNAPSHOT_TIMEOUT)
            .map_err(|source| AdminError::Node { id, source })?;
        let CompactResponse { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes } =
            answer;
        Ok(Compaction { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes })
    }

    /// Writes a snapshot of the cluster's state to `out`. Of the leader's, unless a node is named: then everything that was acknowledged
    /// before this call is in it. `progress` is called as it arrives, and ends it by returning false.
    ///
    /// # Errors
    /// [`OperatorError::NoLeader`], [`OperatorError::Node`], [`OperatorError::Output`]. The bytes are not verified: see
    /// [`crate::backup`].
    ///
    /// # Blocking
    /// Until it is there.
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
                    Err(error) if attempt == PIECE_ATTEMPTS => return Err(of_node(error)),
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

    /// Asks the leader, wherever it is. What certainly had no effect is tried again.
    fn change(&mut self, request: &MembersRequest) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = String::from("nothing was asked");
        let mut not_now = None;
        loop {
            let asked = match self.find_leader() {
                Ok(leader) => self.ask(leader, request, self.timeout),
                Err(error) => {
                    last = error;
                    Err(RpcError::Closed)
                }
            };
            match asked {
                Ok(response) => {
                    self.learn(&response);
                    let Some(error) = &response.error else {
                        // A leader that has removed itself has nothing more to say.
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

    /// Who leads, as the first node says that knows. The error is what the last one said.
    fn find_leader(&mut self) -> Result<u64, String> {
        let mut last = String::from("nothing was asked");
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            match self.ask(id, &MembersRequest::default(), LOOK_TIMEOUT) {
                Ok(MembersResponse { error: Some(error), .. }) => last = error.message,
                Ok(response) => {
                    self.learn(&response);
                    if self.nodes.contains_key(&response.leader_id) {
                        return Ok(response.leader_id);
                    }
                    last = format!("node {id} knows no leader");
                }
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    }

    fn ask(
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
        let Some(node) = self.nodes.get(&id) else { return Err(RpcError::Closed) };
        if !self.clients.contains_key(&id) {
            let rpc = ClientConfig {
                expected_node_id: Some(id),
                connect_timeout: Duration::from_secs(1),
                tls: self.tls.clone(),
                backoff_max: Duration::from_millis(200),
                ..ClientConfig::default()
            };
            self.clients.insert(id, Client::to(node.rpc_endpoint(), rpc, self.local)?);
        }
        let answer = self.clients[&id].call(method, proto::encode(request), timeout, 0)?;
        proto::decode(answer).map_err(RpcError::Remote)
    }

    /// Members that the configuration file does not know.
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
        self.clients.values().for_each(Client::close);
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
