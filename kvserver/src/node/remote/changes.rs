//! Both sides of the RPC `KV_CHANGES`, by which a watcher reads another node's change feed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::store::{Change, ChangeKind};
use squall_kvserver_frontend::change_feed::{Compacted, Filter, Page, Selection};
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, Status, UNTRACED, proto};

use super::view::Remote;

/// A longer wait takes several calls, so that it follows the replicas and notices a frozen one.
const WAIT_MAX: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A watcher that is behind a replica's feed tries this many others.
const REPLICAS_TRIED_MAX: usize = 3;

#[derive(prost::Message)]
struct Request {
    #[prost(uint32, tag = 1)]
    database: u32,
    #[prost(uint32, tag = 2)]
    first_slot: u32,
    #[prost(uint32, tag = 3)]
    last_slot: u32,
    #[prost(bytes = "vec", optional, tag = 4)]
    key: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = 5)]
    prefix: Option<Vec<u8>>,
    #[prost(uint64, tag = 6)]
    count_max: u64,
    #[prost(uint64, tag = 7)]
    seen: u64,
    #[prost(uint64, tag = 8)]
    wait_ms: u64,
}

#[derive(prost::Message)]
struct Response {
    #[prost(uint64, tag = 1)]
    seen: u64,
    #[prost(message, repeated, tag = 2)]
    changes: Vec<WireChange>,
    /// Set instead of the other fields; see [`Compacted`].
    #[prost(uint64, optional, tag = 3)]
    first_after: Option<u64>,
}

#[derive(prost::Message)]
struct WireChange {
    #[prost(uint64, tag = 1)]
    revision: u64,
    #[prost(enumeration = "Kind", tag = 2)]
    kind: i32,
    #[prost(bytes = "vec", tag = 3)]
    key: Vec<u8>,
    /// The value, the suffix, or the name of the event.
    #[prost(bytes = "bytes", tag = 4)]
    value: Bytes,
    #[prost(uint64, optional, tag = 5)]
    expires_at_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Cleared = 0,
    Swapped = 1,
    Set = 2,
    Appended = 3,
    Expiry = 4,
    Removed = 5,
    Expired = 6,
    Modified = 7,
}

impl From<Change> for WireChange {
    fn from(Change { revision, kind }: Change) -> Self {
        let wire = |kind: Kind, key: &[u8], value, expires_at_ms| Self {
            revision,
            kind: kind.into(),
            key: key.to_vec(),
            value,
            expires_at_ms,
        };
        let nothing = Bytes::new();
        match kind {
            ChangeKind::Cleared => wire(Kind::Cleared, &[], nothing, None),
            ChangeKind::Swapped => wire(Kind::Swapped, &[], nothing, None),
            ChangeKind::Set { key, value, expires_at_ms } => {
                wire(Kind::Set, &key, value, expires_at_ms)
            }
            ChangeKind::Appended { key, suffix } => wire(Kind::Appended, &key, suffix, None),
            ChangeKind::Expiry { key, expires_at_ms } => {
                wire(Kind::Expiry, &key, nothing, expires_at_ms)
            }
            ChangeKind::Removed { key } => wire(Kind::Removed, &key, nothing, None),
            ChangeKind::Expired { key } => wire(Kind::Expired, &key, nothing, None),
            ChangeKind::Modified { key, event } => wire(Kind::Modified, &key, event.into(), None),
            // A page has the changes of one database.
            ChangeKind::InDatabase(_, kind) => Change { revision, kind: *kind }.into(),
        }
    }
}

impl From<WireChange> for Change {
    fn from(wire: WireChange) -> Self {
        let kind = wire.kind();
        let WireChange { revision, key, value, expires_at_ms, .. } = wire;
        let key = key.into();
        let kind = match kind {
            Kind::Cleared => ChangeKind::Cleared,
            Kind::Swapped => ChangeKind::Swapped,
            Kind::Set => ChangeKind::Set { key, value, expires_at_ms },
            Kind::Appended => ChangeKind::Appended { key, suffix: value },
            Kind::Expiry => ChangeKind::Expiry { key, expires_at_ms },
            Kind::Removed => ChangeKind::Removed { key },
            Kind::Expired => ChangeKind::Expired { key },
            Kind::Modified => {
                ChangeKind::Modified { key, event: String::from_utf8_lossy(&value).into() }
            }
        };
        Self { revision, kind }
    }
}

impl Remote {
    /// Reads the feed of another node's replica. The wait may end early, with an empty page.
    pub fn changes(
        &self,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        let (started, wait) = (Instant::now(), wait.min(WAIT_MAX));
        let mut compacted = Vec::new();
        for id in self.candidates() {
            match self.read_feed(id, selection, seen, wait.saturating_sub(started.elapsed())) {
                // A feed that is closed does not wait, and the caller would repeat at once.
                Some(Ok(page)) if page.seen == seen => {
                    std::thread::sleep(RETRY_PAUSE.min(wait.saturating_sub(started.elapsed())));
                    return Ok(page);
                }
                Some(Ok(page)) => return Ok(page),
                // A replica that has just joined lacks the earlier changes.
                Some(Err(behind)) => compacted.push(behind),
                None => {}
            }
            if compacted.len() == REPLICAS_TRIED_MAX {
                break;
            }
        }
        compacted.pop().map_or(Ok(()), Err)?;
        std::thread::sleep(RETRY_PAUSE.min(wait));
        Ok(Page { seen, changes: Vec::new() })
    }

    /// Returns `None` if the node does not respond, or has no replica.
    fn read_feed(
        &self,
        id: NodeId,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Option<Result<Page, Compacted>> {
        let mut request = Request {
            database: selection.database.into(),
            first_slot: (*selection.slots.start()).into(),
            last_slot: (*selection.slots.end()).into(),
            count_max: selection.count_max as u64,
            seen,
            wait_ms: wait.as_millis() as u64,
            ..Request::default()
        };
        match selection.filter {
            Filter::Key(key) => request.key = Some(key.clone()),
            Filter::Prefix(prefix) => request.prefix = Some(prefix.clone()),
            Filter::Everything => {}
        }
        let method = Method::KV_CHANGES.of_group(self.partition.group.into());
        let client = self.node.peers.watching_client(id)?;
        let body = client.call(method, proto::encode(&request), TIMEOUT, UNTRACED).ok()?;
        let response: Response = proto::decode(body).ok()?;
        Some(match response.first_after {
            Some(first_after) => Err(Compacted { seen, first_after }),
            None => {
                let changes = response.changes.into_iter().map(Change::from).collect();
                Ok(Page { seen: response.seen, changes })
            }
        })
    }
}

/// Responds with what `read` returns for a selection, a revision and a wait.
pub(crate) fn serve_changes(
    request: Bytes,
    read: impl FnOnce(&Selection, u64, Duration) -> Result<Page, Compacted>,
) -> Result<Bytes, Status> {
    let request: Request = proto::decode(request)?;
    let filter = match (request.key, request.prefix) {
        (Some(key), _) => Filter::Key(key),
        (None, Some(prefix)) => Filter::Prefix(prefix),
        (None, None) => Filter::Everything,
    };
    let selection = Selection {
        database: request.database as u8,
        slots: request.first_slot as u16..=request.last_slot as u16,
        filter: &filter,
        count_max: request.count_max as usize,
    };
    let wait = Duration::from_millis(request.wait_ms).min(WAIT_MAX);
    Ok(proto::encode(&match read(&selection, request.seen, wait) {
        Ok(Page { seen, changes }) => {
            let changes = changes.into_iter().map(WireChange::from).collect();
            Response { seen, changes, first_after: None }
        }
        Err(Compacted { first_after, .. }) => {
            Response { first_after: Some(first_after), ..Response::default() }
        }
    }))
}
