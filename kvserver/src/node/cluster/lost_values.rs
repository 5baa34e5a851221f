//! Both sides of the request for a value that a node's disk has damaged.
//!
//! Any replica that has the key at the same version has the same bytes. It needs no read index,
//! and does not pass the request on.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use squall_api::partitions::{Scope, key_slot};
use squall_kvserver_core::store::LostValue;
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, Status, UNTRACED, proto};

use super::{Members, Peers};
use crate::node::replica::{OtherReplicas, RaftGroup, visit};

/// The timeout of a request, which grows with the value: the peer reads all of it.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND: u64 = 16 << 20;

/// The fields of [`LostValue`], and the first byte that the sender lacks.
#[derive(prost::Message)]
struct Request {
    #[prost(bytes = "bytes", tag = 1)]
    key: Bytes,
    #[prost(uint64, tag = 2)]
    version: u64,
    #[prost(uint64, tag = 3)]
    length: u64,
    #[prost(uint32, tag = 4)]
    checksum: u32,
    #[prost(uint64, tag = 5)]
    offset: u64,
}

#[derive(prost::Message)]
struct Response {
    /// Absent if the node lacks the value.
    #[prost(bytes = "bytes", optional, tag = 1)]
    part: Option<Bytes>,
    #[prost(bool, tag = 2)]
    is_last: bool,
}

/// Requests values from all nodes in turn: the children of a split share files, so a file does not
/// show which group has a key.
pub(crate) struct ValueRequests {
    members: Arc<Members>,
    peers: Arc<Peers>,
    /// The node that had the last value gets the first request.
    last_source: AtomicU64,
}

impl ValueRequests {
    pub fn new(members: Arc<Members>, peers: Arc<Peers>) -> Self {
        Self { members, peers, last_source: AtomicU64::new(0) }
    }

    fn request(&self, node: NodeId, value: &LostValue<'_>) -> Option<Vec<u8>> {
        let (client, length) = (self.peers.client(node)?, value.length as u64);
        let timeout = TIMEOUT_MIN + Duration::from_secs(length / BYTES_PER_SECOND);
        let (key, mut encoded) = (Bytes::copy_from_slice(value.key), Vec::new());
        let LostValue { version, checksum, .. } = *value;
        loop {
            let request = Request {
                key: key.clone(),
                version,
                length,
                checksum,
                offset: encoded.len() as u64,
            };
            let body = client.call(Method::KV_VALUE, proto::encode(&request), timeout, UNTRACED);
            let Response { part, is_last } = proto::decode(body.ok()?).ok()?;
            encoded.extend_from_slice(&part.filter(|part| is_last || !part.is_empty())?);
            if is_last || encoded.len() >= value.length {
                return Some(encoded);
            }
        }
    }
}

impl OtherReplicas for ValueRequests {
    fn get(&self, value: &LostValue<'_>) -> Option<Vec<u8>> {
        let (mut nodes, last) =
            (Vec::from_iter(self.members.get().ids()), self.last_source.load(Relaxed));
        nodes.sort_by_key(|node| *node != last);
        nodes.into_iter().find_map(|node| {
            self.request(node, value).inspect(|_| self.last_source.store(node, Relaxed))
        })
    }
}

/// Responds with up to `bytes_max` of a value, if any of the node's `groups` has it.
///
/// # Blocking
/// For their appliers, and for the disk.
pub(crate) fn serve_lost_value(
    groups: impl Iterator<Item = (Scope, RaftGroup)>,
    body: Bytes,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let Request { key, version, length, checksum, offset } = proto::decode(body)?;
    let value = LostValue { key: &key, version, length: length as usize, checksum };
    let has_slot = |(first, last)| (first..=last).contains(&key_slot(&key));
    let encoded = groups.filter(|(scope, _)| has_slot(scope.slots())).find_map(|(_, group)| {
        let key = key.clone();
        let record = visit(&group, move |it| it.store().record_at_version(&key, version))??;
        record.encode_for_peer().ok().filter(|encoded| value.is(encoded))
    });
    let rest = encoded.as_ref().and_then(|encoded| encoded.get(offset as usize..));
    Ok(proto::encode(&Response {
        part: rest.map(|rest| Bytes::copy_from_slice(&rest[..rest.len().min(bytes_max)])),
        is_last: rest.is_some_and(|rest| rest.len() <= bytes_max),
    }))
}
