//! Raft's transport: one RPC client per peer for messages, snapshots and forwarded requests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;
use squall_raft::core::{Membership, Message};
use squall_raft::group::{Sent, SnapshotTransfer, Transport};
use squall_rpc::proto::raft::{MessageBatch, SnapshotChunkRequest, SnapshotChunkResponse};
use squall_rpc::{Client, ClientConfig, Endpoint, LocalIdentity, Method, RpcError, proto};

use super::clock::Clock;
use super::disk_admission::DiskAdmission;
use super::names::Names;
use super::origin::{Origin, Origins};
use super::peer::Peer;
use super::wire;
use crate::config::{ClusterConfig, MemberAddress, NodeConfig};

/// Bytes of a snapshot in one request, at most.
const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// The timeout per chunk. For the last one the peer verifies and syncs the whole file.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// The bounds of the backoff before a failed transfer resumes.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this long without progress the leader starts again with its latest snapshot.
const STALL_MAX: Duration = Duration::from_secs(120);

/// After this many refusals the leader begins again, and verifies its latest snapshot for that.
const REFUSALS_MAX: u32 = 5;

/// All peers: the nodes of the configuration file, and the cluster's members.
pub(super) struct Peers {
    pub origins: Origins,
    own: MemberAddress,
    /// `own`, as messages carry it.
    own_encoded: Bytes,
    rpc: ClientConfig,
    local: LocalIdentity,
    disk_admission: Arc<DiskAdmission>,
    clock: Arc<Clock>,
    chunk_bytes: usize,
    /// Removed members stay: an unused client costs nothing.
    known: RwLock<BTreeMap<NodeId, Known>>,
    pub names: Names,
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
    pub fn new(
        config: &ClusterConfig,
        own: MemberAddress,
        local: LocalIdentity,
        rpc: &ClientConfig,
        disk_admission: Arc<DiskAdmission>,
        clock: Arc<Clock>,
    ) -> Result<Self, RpcError> {
        // Small snapshots get small chunks.
        let chunk_bytes =
            (config.settings.snapshot_log_bytes / 4).clamp(1, CHUNK_BYTES_MAX) as usize;
        let (own_encoded, rpc, known) = (own.encode(), rpc.clone(), RwLock::default());
        let origins = Origins::default();
        let peers = Self {
            origins,
            names: Names::default(),
            own,
            own_encoded,
            rpc,
            local,
            disk_admission,
            clock,
            chunk_bytes,
            known,
        };
        config.nodes.iter().try_for_each(|node| peers.learn(Source::File, config.address(node)))?;
        Ok(peers)
    }

    fn with<R>(&self, id: NodeId, read: impl FnOnce(&Known) -> R) -> Option<R> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(&id).map(read)
    }

    pub fn get(&self, id: NodeId) -> Option<Arc<Client>> {
        self.with(id, |known| known.peer.client.clone())
    }

    /// Returns where a node is most likely reached.
    pub fn address(&self, id: NodeId) -> Option<MemberAddress> {
        let address = match id == self.own.node.id {
            true => self.own.clone(),
            false => self.with(id, Known::best_address)??,
        };
        Some(self.names.update(address))
    }

    /// Names a node for an operator; see [`MemberAddress::describe`].
    pub fn describe(&self, id: NodeId) -> String {
        self.address(id).map_or_else(|| format!("node {id}"), |address| address.describe())
    }

    /// Sends this node's address to the members.
    pub fn announce(&self, members: &Membership) {
        members.ids().for_each(|id| _ = self.send(id, Vec::new()));
    }

    /// Notes the address in a peer's message.
    pub fn introduce(&self, id: NodeId, address: &[u8]) {
        if self.with(id, |known| known.announced == address) != Some(true) {
            self.learn_encoded(Source::Announced, id, address);
            if let Some(known) =
                self.known.write().unwrap_or_else(PoisonError::into_inner).get_mut(&id)
            {
                known.announced = address.to_vec();
            }
        }
    }

    fn learn_encoded(&self, source: Source, id: NodeId, address: &[u8]) {
        match MemberAddress::decode(id, address).map(|address| self.learn(source, address)) {
            Some(Ok(())) => {}
            Some(Err(error)) => log::warn!("node {id} cannot be reached: {error}"),
            None => log::warn!("an address of node {id} is malformed"),
        }
    }

    fn learn(&self, source: Source, address: MemberAddress) -> Result<(), RpcError> {
        let (id, endpoint) = (address.node.id, address.rpc_endpoint());
        if id == self.own.node.id {
            return Ok(());
        }
        let mut all = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let known = match all.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let peer = Arc::new(Peer::new(id, endpoint.clone(), &self.rpc, self.local)?);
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

    pub fn close(&self) {
        let known =
            std::mem::take(&mut *self.known.write().unwrap_or_else(PoisonError::into_inner));
        known.values().for_each(|known| known.peer.close());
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

impl Transport for Peers {
    fn members_changed(&self, members: &Membership) {
        self.disk_admission.members_changed(members);
        members
            .iter()
            .for_each(|(id, member, _)| self.learn_encoded(Source::Log, id, &member.address));
    }

    fn is_disk_full(&self, peer: NodeId) -> bool {
        self.disk_admission.is_short(peer)
    }

    fn send(&self, to: NodeId, messages: Vec<Message>) -> Sent {
        let Some(peer) = self.with(to, |known| known.peer.clone()) else { return Sent::Dropped };
        let (disk_full, sender_address) =
            (self.disk_admission.is_own_short(), self.own_encoded.clone());
        let (wall_ms, log_time_ms) = self.clock.readings();
        peer.send(
            MessageBatch {
                group: Origin::to_wire(self.origins.own()),
                disk_full,
                sender_address,
                wall_ms,
                log_time_ms,
                ..MessageBatch::default()
            },
            messages,
        )
    }

    fn send_snapshot(&self, to: NodeId, transfer: SnapshotTransfer) {
        let Some(client) = self.get(to) else { return };
        let chunk_bytes = self.chunk_bytes;
        spawn_named(format!("snapshot-to-{to}"), move || {
            let index = transfer.header.snapshot.index;
            log::info!("sending the snapshot at {index} to node {to}");
            match send_file(&client, transfer, chunk_bytes) {
                Ok(bytes) => log::info!("node {to} has the snapshot at {index} ({bytes} bytes)"),
                Err(error) => {
                    log::warn!("the snapshot at {index} did not reach node {to}: {error}")
                }
            }
        });
    }
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("cannot read the snapshot file: {0}")]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("the peer is in term {0}: this node is no longer the leader")]
    Superseded(u64),
    #[error("the peer wants byte {wanted} of {total}")]
    OutOfRange { wanted: u64, total: u64 },
    #[error("the peer's response is malformed")]
    Undecodable,
}

/// Sends the file from the offset that the peer requests, and returns its length. One chunk is in
/// flight at a time, so a slow disk on the peer uses no extra memory on either side.
fn send_file(
    client: &Client,
    transfer: SnapshotTransfer,
    chunk_bytes: usize,
) -> Result<u64, SendError> {
    let header = transfer.header;
    let total = header.total_bytes;
    let mut refusals = 0;
    // An empty chunk requests the offset.
    let (mut offset, mut data) = (0, Bytes::new());
    let (mut stored, mut progress_at, mut pause) = (0, Instant::now(), RETRY_PAUSE_MIN);
    loop {
        let chunk = SnapshotChunkRequest {
            group: 0,
            from: header.from,
            term: header.term,
            meta: Some(wire::meta_to_wire(header.snapshot)),
            total_bytes: total,
            offset,
            data_crc: crc32c::crc32c(&data),
            done: !data.is_empty() && offset + data.len() as u64 == total,
            data,
        };
        let response =
            client.call(Method::RAFT_SNAPSHOT_CHUNK, proto::encode(&chunk), CHUNK_TIMEOUT, 0);
        refusals += u32::from(matches!(response, Err(RpcError::Remote(_))));
        let response: SnapshotChunkResponse = match response {
            Ok(response) => proto::decode(response).map_err(|_| SendError::Undecodable)?,
            Err(error)
                if error == RpcError::Closed
                    || refusals == REFUSALS_MAX
                    || progress_at.elapsed() > STALL_MAX =>
            {
                return Err(error.into());
            }
            Err(error) => {
                log::debug!("the snapshot at {} is paused: {error}", header.snapshot.index);
                std::thread::sleep(pause);
                pause = (2 * pause).min(RETRY_PAUSE_MAX);
                // Request the offset again: the peer may have restarted or found damage.
                (offset, data) = (0, Bytes::new());
                continue;
            }
        };
        if response.term > header.term {
            return Err(SendError::Superseded(response.term));
        }
        if response.accepted {
            transfer.finish();
            return Ok(total);
        }
        offset = response.next_offset;
        if offset >= total {
            return Err(SendError::OutOfRange { wanted: offset, total });
        }
        if offset > stored {
            (stored, progress_at, pause) = (offset, Instant::now(), RETRY_PAUSE_MIN);
        }
        let mut next = BytesMut::zeroed(chunk_bytes.min((total - offset) as usize));
        transfer.file.read_exact_at(&mut next, offset)?;
        data = next.freeze();
    }
}
