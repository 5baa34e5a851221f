//! The addresses of all peers, and the connections to each: the nodes of the configuration file,
//! the cluster's members, and nodes that have sent messages.
//!
//! Each group has its own addresses. `peer.rs` says which connections the groups share.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_client::config::{ClusterConfig, MemberAddress, NodeConfig};
use squall_raft::core::types::NodeId;
use squall_raft::core::{Membership, Message};
use squall_raft::group::Sent;
use squall_rpc::proto::raft::MessageBatch;
use squall_rpc::{Client, ClientConfig, Endpoint, LocalIdentity, Method, RpcError, UNTRACED};

use super::names::Names;
use super::peer::Peer;

pub(crate) enum PeersOwner {
    Root,
    Partition { group: GroupId, of_root: Arc<Peers> },
}

pub(crate) struct Peers {
    owner: PeersOwner,
    is_closed: AtomicBool,
    own: MemberAddress,
    /// `own`, as messages carry it.
    own_encoded: Bytes,
    local: LocalIdentity,
    rpc: ClientConfig,
    /// Never has this node. Removed members stay: an unused client costs nothing. It is std's
    /// lock, because a writer logs and redirects connections.
    known: RwLock<BTreeMap<NodeId, Known>>,
    names: Names,
}

/// Where an address was learned. Connections try the addresses in this order, and the handshake
/// shows which is right.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The peer's own messages.
    Announced,
    File,
    /// The members in the log, as of the peer's joining.
    Log,
}

struct Known {
    peer: Arc<Peer>,
    addresses: BTreeMap<Source, MemberAddress>,
    /// The latest announcement, so that an equal one is not parsed.
    announced: Vec<u8>,
}

impl Peers {
    /// Starts with the nodes of the configuration file.
    pub fn new(
        config: &ClusterConfig,
        owner: PeersOwner,
        own: MemberAddress,
        local: LocalIdentity,
        rpc: ClientConfig,
    ) -> Result<Self, RpcError> {
        let peers = Self {
            owner,
            is_closed: AtomicBool::new(false),
            own_encoded: own.encode(),
            own,
            local,
            rpc,
            known: RwLock::default(),
            names: Names::default(),
        };
        for node in &config.nodes {
            peers.learn(Source::File, config.address(node))?;
        }
        Ok(peers)
    }

    /// Returns `None` for this node, for an unknown one, and after [`Self::close`].
    pub fn client(&self, id: NodeId) -> Option<Arc<Client>> {
        self.read(id, |known| known.peer.client.clone())
    }

    /// As [`Self::client`], for the requests of clients to `group`. The root's peers also take
    /// those to the partitions that this node lacks.
    pub fn request_client(&self, id: NodeId, group: GroupId) -> Option<Arc<Client>> {
        if group == self.group() {
            return self.client(id);
        }
        self.read(id, |known| known.peer.forwarding.clone())
    }

    /// Makes a call whose request and response are small, as `Client::call_while` does. Returns
    /// `None` where [`Self::client`] does.
    pub fn call_briefly(
        &self,
        id: NodeId,
        (method, body): (Method, Bytes),
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<Result<Bytes, RpcError>> {
        // A shared connection outlasts the group.
        let is_wanted = &|| !self.is_closed.load(Relaxed) && is_wanted();
        let call = |client: &Client| client.call_while(method, body, timeout, UNTRACED, is_wanted);
        Some(match self.peer_of_root(id) {
            Some(of_root) => self.peer(id)?.call_briefly(&of_root, call),
            None => call(&*self.request_client(id, GroupId::new(method.group())?)?),
        })
    }

    /// Sends Raft's messages in batches that have the other fields of `header`.
    pub(super) fn send(&self, to: NodeId, header: &MessageBatch, messages: Vec<Message>) -> Sent {
        let Some(peer) = self.peer(to) else { return Sent::Dropped };
        peer.send(self.peer_of_root(to).as_ref().unwrap_or(&peer), header, messages)
    }

    /// As [`Self::client`], for the watchers of a partition that this node lacks.
    pub fn watching_client(&self, id: NodeId) -> Option<Arc<Client>> {
        self.read(id, |known| known.peer.watching.clone())
    }

    /// As [`Self::client`], for the requests that wait for a lock.
    pub fn queueing_client(&self, id: NodeId) -> Option<Arc<Client>> {
        self.read(id, |known| known.peer.queueing.clone())
    }

    fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.read(id, |known| known.peer.clone())
    }

    /// Returns `None` in the root itself, and while the root does not know the node.
    fn peer_of_root(&self, id: NodeId) -> Option<Arc<Peer>> {
        match &self.owner {
            PeersOwner::Root => None,
            PeersOwner::Partition { of_root, .. } => of_root.peer(id),
        }
    }

    fn group(&self) -> GroupId {
        match self.owner {
            PeersOwner::Root => GroupId::ROOT,
            PeersOwner::Partition { group, .. } => group,
        }
    }

    pub(super) fn own_encoded_address(&self) -> Bytes {
        self.own_encoded.clone()
    }

    /// Returns where a node is most likely reached.
    pub fn address(&self, id: NodeId) -> Option<MemberAddress> {
        let address = if id == self.own.node.id {
            self.own.clone()
        } else {
            self.read(id, Known::best_address).flatten()?
        };
        Some(self.names.with_current_ip(address))
    }

    /// Names a node for an operator; see [`MemberAddress::describe`].
    pub fn describe(&self, id: NodeId) -> String {
        self.address(id).map_or_else(|| format!("node {id}"), |address| address.describe())
    }

    /// Resolves a node's host name again if that is due. Blocks for the resolver.
    pub fn refresh_name(&self, id: NodeId) {
        if let Some(address) = self.address(id) {
            self.names.refresh(&address);
        }
    }

    /// Records the address in a peer's message.
    pub(super) fn learn_announced(&self, id: NodeId, address: &[u8]) {
        if self.read(id, |known| known.announced == address) == Some(true) {
            return;
        }
        self.learn_encoded(Source::Announced, id, address);
        if let PeersOwner::Partition { of_root, .. } = &self.owner {
            // The replies take its connection, also while the root has no leader.
            of_root.learn_announced(id, address);
        }
        if let Some(known) = self.write().get_mut(&id) {
            known.announced = address.to_vec();
        }
    }

    /// Records the addresses in the log.
    pub(super) fn learn_members(&self, members: &Membership) {
        for (id, member, _) in members.iter() {
            self.learn_encoded(Source::Log, id, &member.address);
        }
    }

    fn learn_encoded(&self, source: Source, id: NodeId, address: &[u8]) {
        let Some(address) = MemberAddress::decode(id, address) else {
            log::warn!("an address of node {id} is malformed");
            return;
        };
        if let Err(error) = self.learn(source, address) {
            log::warn!("node {id} cannot be reached: {error}");
        }
    }

    fn learn(&self, source: Source, address: MemberAddress) -> Result<(), RpcError> {
        let id = address.node.id;
        if id == self.own.node.id {
            return Ok(());
        }
        let mut all = self.write();
        let known = match all.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let peer = Arc::new(Peer::new(
                    id,
                    self.group(),
                    address.rpc_endpoint(),
                    &self.rpc,
                    self.local,
                )?);
                place.insert(Known { peer, addresses: BTreeMap::new(), announced: Vec::new() })
            }
        };
        let before = known.endpoints();
        known.addresses.insert(source, address);
        let endpoints = known.endpoints();
        if endpoints != before && !before.is_empty() {
            let list: Vec<_> = endpoints.iter().map(Endpoint::to_string).collect();
            log::info!(
                "node {id} has changed its address; connections try {}",
                list.join(", then ")
            );
            known.peer.set_endpoints(endpoints);
        }
        Ok(())
    }

    /// Closes the connections, which fails the calls in progress, and forgets the peers.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        let all = std::mem::take(&mut *self.write());
        for known in all.values() {
            known.peer.close();
        }
    }

    fn read<R>(&self, id: NodeId, read: impl FnOnce(&Known) -> R) -> Option<R> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(&id).map(read)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<NodeId, Known>> {
        self.known.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn best_address(&self) -> Option<MemberAddress> {
        let best = self.addresses.values().next()?;
        // A peer that started before its name resolved announces only the name.
        let is_resolved =
            |other: &&MemberAddress| other.name == best.name && !other.node.ip.is_unspecified();
        let ip = self.addresses.values().find(is_resolved).unwrap_or(best).node.ip;
        Some(MemberAddress {
            node: NodeConfig { ip, ..best.node.clone() },
            name: best.name.clone(),
        })
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        let mut endpoints: Vec<_> =
            self.addresses.values().map(MemberAddress::rpc_endpoint).collect();
        endpoints.dedup();
        endpoints
    }
}
