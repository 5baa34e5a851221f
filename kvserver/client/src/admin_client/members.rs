//! Lists and changes the members, and transfers leadership.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use squall_api::partitions::NodeReport;
use squall_api::status::PeerRole;
use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersRequest, MembersResponse};
use squall_rpc::{Method, RpcError, StatusCode};

use super::nodes::LastError;
use super::{AdminClient, AdminError, RETRY_PAUSE};
use crate::config::{ADMIN_PORT_OFFSET, MemberAddress, NodeConfig, REDIS_PORT_OFFSET};

/// The timeout for the incarnation of a node that is being added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The node id that stands for none on the wire.
const NO_NODE: u64 = 0;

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

/// The outcome of one attempt at a change that did not fail for good.
pub(super) enum Attempt {
    Done(MembersResponse),
    /// No leader received the request, for this reason if there is one to report.
    NoLeader(Option<String>),
    /// The leader may accept the request later.
    NotNow(String),
}

impl AdminClient {
    /// Returns the members as the leader knows them or, without a leader, as any node does.
    ///
    /// # Errors
    /// [`AdminError::NoLeader`] if no node responds.
    pub fn members(&mut self) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = LastError::default();
        let mut from_follower = None;
        let mut untried = self.nodes.ids();
        while let Some(id) = untried.pop() {
            let Some(response) = self.nodes.list_members(id, &mut last) else {
                // Its neighbours in the file may be at the same site, and cut off too.
                untried.reverse();
                continue;
            };
            self.nodes.learn(&response);
            let leader = response.leader_id;
            if leader == id {
                return Ok(member_infos(&response));
            }
            // Only the first response moves its leader to the front: stale hints can form a cycle.
            if started.elapsed() < self.timeout && from_follower.is_none() && leader != NO_NODE {
                untried.retain(|other| *other != leader);
                untried.push(leader);
            }
            from_follower = Some(response);
        }
        let no_leader = AdminError::NoLeader { waited: started.elapsed(), last: last.message };
        from_follower.as_ref().map(member_infos).ok_or(no_leader)
    }

    /// Adds a node as a learner. In a store with partitions, the balancer then gives it replicas.
    pub fn add(&mut self, node: &NodeConfig) -> Result<Vec<MemberInfo>, AdminError> {
        let known = self.nodes.address(node.id).filter(|known| known.node.ip == node.ip);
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
        self.nodes.insert(member);
        // If the node is not running yet, the leader accepts the first incarnation that it sees.
        let list = MembersRequest::default();
        let response = self.nodes.call(node.id, Method::KV_MEMBERS, &list, JOIN_TIMEOUT);
        let incarnation = response.map_or(0, |response: MembersResponse| response.incarnation);
        self.grow(&MembersRequest { address, incarnation, ..request(Action::Add, node.id) })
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
        let MemberAddress { node, name } = self.address_at(id, address, redis_port, admin_port)?;
        self.add_named(&node, name)
    }

    /// Returns the report of a node that need not be a member yet.
    #[doc(hidden)]
    pub fn probe(&mut self, node: MemberAddress) -> Result<NodeReport, AdminError> {
        let id = node.node.id;
        self.nodes.insert(node);
        self.partition_report(id)
    }

    /// Returns the addresses that [`Self::add_at`] gives a node.
    #[doc(hidden)]
    pub fn address_at(
        &self,
        id: u64,
        address: &str,
        redis_port: Option<u16>,
        admin_port: Option<u16>,
    ) -> Result<MemberAddress, AdminError> {
        let resolved = resolve(address).map_err(|error| {
            AdminError::Refused(format!("cannot resolve {address} as HOST:PORT: {error}"))
        })?;
        let rpc_port = resolved.port();
        let known = self.nodes.address(id).map(|known| &known.node);
        let known = known.filter(|known| known.rpc_port == rpc_port);
        let redis_port = match redis_port.or(known.map(|known| known.redis_port)) {
            Some(port) => port,
            None => default_port(rpc_port, REDIS_PORT_OFFSET, "--redis-port")?,
        };
        let admin_port = match admin_port.or(known.map(|known| known.admin_port)) {
            Some(port) => port,
            None => default_port(rpc_port, ADMIN_PORT_OFFSET, "--admin-port")?,
        };
        let node = NodeConfig { id, ip: resolved.ip(), rpc_port, redis_port, admin_port };
        Ok(MemberAddress { node, name: host_name(address).map(str::to_owned) })
    }

    /// Makes a learner a voter, once it has caught up. Where the balancer chooses the voters, it
    /// is no error if the node is one already.
    pub fn promote(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        match self.grow(&request(Action::Promote, id)) {
            Err(refusal @ AdminError::Refused(_)) if self.has_layout() => {
                let members = self.members()?;
                let votes = |member: &MemberInfo| {
                    member.id == id
                        && [PeerRole::Voter.name(), PeerRole::Incoming.name()]
                            .contains(&member.part.as_str())
                };
                if members.iter().any(votes) { Ok(members) } else { Err(refusal) }
            }
            result => result,
        }
    }

    /// Removes a member, unless no majority of the other voters responds. A leader that is removed
    /// transfers leadership.
    pub fn remove(&mut self, id: u64) -> Result<Vec<MemberInfo>, AdminError> {
        let members = self.change(&request(Action::Remove, id))?;
        self.wait_for_partitions(leader_of(&members))?;
        Ok(members)
    }

    /// Transfers leadership to a voter, by default to the most up-to-date one. In a store with
    /// partitions this concerns only the root.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut members = self.change(&request(Action::Transfer, to.unwrap_or(NO_NODE)))?;
        // The response came from the old leader, which no longer tracks progress.
        while started.elapsed() < self.timeout
            && !members.iter().any(|member| member.leads && member.matched > 0)
        {
            std::thread::sleep(RETRY_PAUSE);
            members = self.members()?;
        }
        Ok(members)
    }

    /// Adds or promotes a node. With a layout, the partitions do not repeat that.
    fn grow(&mut self, request: &MembersRequest) -> Result<Vec<MemberInfo>, AdminError> {
        let members = self.change(request)?;
        let leader = leader_of(&members);
        let report = leader.and_then(|id| self.partition_report(id).ok());
        if !report.is_some_and(|report| report.layout.exists() || report.map.splits.is_empty()) {
            self.wait_for_partitions(leader)?;
        }
        Ok(members)
    }

    /// Sends `request` to the leader, and retries attempts that certainly had no effect.
    fn change(&mut self, request: &MembersRequest) -> Result<Vec<MemberInfo>, AdminError> {
        let started = Instant::now();
        let mut last = LastError::default().message;
        let mut not_now = None;
        loop {
            match self.attempt_change(request)? {
                // A leader that has removed itself lists no members.
                Attempt::Done(response) if response.members.is_empty() => return self.members(),
                Attempt::Done(response) => return Ok(member_infos(&response)),
                Attempt::NoLeader(reason) => last = reason.unwrap_or(last),
                Attempt::NotNow(reason) => not_now = Some(reason),
            }
            if started.elapsed() >= self.timeout {
                let no_leader = AdminError::NoLeader { waited: started.elapsed(), last };
                return Err(not_now.map_or(no_leader, AdminError::NotNow));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn attempt_change(&mut self, request: &MembersRequest) -> Result<Attempt, AdminError> {
        let leader = match self.nodes.find_leader() {
            Ok(leader) => leader,
            Err(last) => return Ok(Attempt::NoLeader(Some(last.message))),
        };
        let response = self.send_change(leader, request);
        self.classify(response)
    }

    pub(super) fn classify(
        &mut self,
        response: Result<MembersResponse, RpcError>,
    ) -> Result<Attempt, AdminError> {
        let response = match response {
            Ok(response) => response,
            Err(RpcError::Closed) => return Ok(Attempt::NoLeader(None)),
            Err(error) if error.definitely_not_executed() => {
                return Ok(Attempt::NoLeader(Some(error.to_string())));
            }
            Err(error) => return Err(AdminError::Uncertain(error.to_string())),
        };
        self.nodes.learn(&response);
        let Some(error) = response.error else { return Ok(Attempt::Done(response)) };
        match Kind::try_from(error.kind).unwrap_or(Kind::Unspecified) {
            Kind::NotLeader => Ok(Attempt::NoLeader(Some(error.message))),
            Kind::NotNow => Ok(Attempt::NotNow(error.message)),
            Kind::Refused => Err(AdminError::Refused(error.message)),
            // An unknown error from a newer release leaves the outcome open.
            Kind::Indefinite | Kind::Unspecified => Err(AdminError::Uncertain(error.message)),
        }
    }

    fn send_change(
        &mut self,
        leader: u64,
        request: &MembersRequest,
    ) -> Result<MembersResponse, RpcError> {
        if self.is_forced {
            match self.nodes.call(leader, Method::KV_MEMBERS_FORCED, request, self.timeout) {
                // A release without the method has no check either.
                Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {}
                result => return result,
            }
        }
        self.nodes.call(leader, Method::KV_MEMBERS, request, self.timeout)
    }
}

fn request(action: Action, node_id: u64) -> MembersRequest {
    MembersRequest { action: action.into(), node_id, ..MembersRequest::default() }
}

fn leader_of(members: &[MemberInfo]) -> Option<u64> {
    members.iter().find(|member| member.leads).map(|member| member.id)
}

fn member_infos(response: &MembersResponse) -> Vec<MemberInfo> {
    let info = |member: &Member| MemberInfo {
        id: member.node_id,
        part: member.part.clone(),
        leads: member.node_id == response.leader_id,
        incarnation: member.incarnation,
        node: MemberAddress::of_member(member).map(|address| address.node),
        matched: member.matched,
        recently_active: member.recently_active,
    };
    response.members.iter().map(info).collect()
}

/// Resolves `HOST:PORT`, and prefers IPv4 as the nodes do.
fn resolve(address: &str) -> io::Result<SocketAddr> {
    let preferred = address.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
    preferred.ok_or(io::ErrorKind::NotFound.into())
}

/// Returns the host of `HOST:PORT`, unless it is an IP address.
fn host_name(address: &str) -> Option<&str> {
    if address.parse::<SocketAddr>().is_ok() {
        return None;
    }
    address.rsplit_once(':').map(|(host, _port)| host)
}

fn default_port(rpc_port: u16, offset: u16, flag: &str) -> Result<u16, AdminError> {
    rpc_port.checked_add(offset).ok_or_else(|| {
        AdminError::Refused(format!("give {flag}: {rpc_port} + {offset} is above 65535"))
    })
}
