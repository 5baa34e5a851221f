//! Receives snapshots in chunks, on the transport's tasks so that the Raft loop never waits.

use std::fs::File;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::core::types::{NodeId, SnapshotMeta, Term};
use crate::core::{Body, Message};
use crate::snapshot::{SnapshotError, SnapshotReceiver, SnapshotStore};

/// Announces a snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct SnapshotHeader {
    pub from: NodeId,
    pub to: NodeId,
    /// The leader's term.
    pub term: Term,
    pub snapshot: SnapshotMeta,
    pub total_bytes: u64,
}

/// The reason why a snapshot or chunk was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum IncomingError {
    #[error("snapshot from node {} for node {} arrived at node {id}", header.from, header.to)]
    Misdelivered { header: SnapshotHeader, id: NodeId },
    /// The sender must start again.
    #[error("no such snapshot transfer is in progress")]
    NotBegun,
    #[error("the chunk at {offset} is damaged")]
    Damaged { offset: u64 },
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("there is no snapshot yet")]
    NoSnapshot,
    #[error("the raft group has stopped")]
    Stopped,
}

struct Transfer {
    header: SnapshotHeader,
    receiver: SnapshotReceiver,
}

/// Holds at most one transfer.
pub(super) struct Incoming {
    id: NodeId,
    /// Held across disk I/O, so it is std's: a contended parking_lot lock is not deterministic.
    state: Mutex<State>,
}

struct State {
    /// `None` after the group has stopped, which releases the directory.
    snapshots: Option<Arc<SnapshotStore>>,
    transfer: Option<Transfer>,
}

impl Incoming {
    pub fn new(id: NodeId, snapshots: Arc<SnapshotStore>) -> Incoming {
        Incoming { id, state: Mutex::new(State { snapshots: Some(snapshots), transfer: None }) }
    }

    /// Starts or resumes a transfer and returns the next offset. Replaces another transfer, unless
    /// that has a later term or a newer snapshot.
    pub fn begin(&self, header: SnapshotHeader) -> Result<u64, IncomingError> {
        if header.to != self.id || header.from == self.id {
            return Err(IncomingError::Misdelivered { header, id: self.id });
        }
        let mut state = self.lock();
        match &state.transfer {
            Some(transfer) if transfer.header == header => {
                return Ok(transfer.receiver.next_offset());
            }
            // Two transfers of one leader would otherwise restart each other for ever.
            Some(Transfer { header: current, .. })
                if (current.term, current.snapshot.index)
                    > (header.term, header.snapshot.index) =>
            {
                return Err(IncomingError::NotBegun);
            }
            _ => {}
        }
        state.transfer = None;
        let snapshots = state.snapshots.as_ref().ok_or(IncomingError::Stopped)?;
        let receiver = snapshots.receive(header.snapshot, header.total_bytes)?;
        state.transfer = Some(Transfer { header, receiver });
        Ok(0)
    }

    pub fn sync_often(&self) {
        self.lock().transfer.iter_mut().for_each(|transfer| transfer.receiver.sync_often());
    }

    /// Returns the next expected offset.
    pub fn chunk(
        &self,
        header: &SnapshotHeader,
        offset: u64,
        bytes: &[u8],
        crc: u32,
    ) -> Result<u64, IncomingError> {
        if crc32c::crc32c(bytes) != crc {
            return Err(IncomingError::Damaged { offset });
        }
        let slot = &mut self.lock().transfer;
        let transfer =
            slot.as_mut().filter(|t| t.header == *header).ok_or(IncomingError::NotBegun)?;
        let result = transfer.receiver.chunk(offset, bytes);
        if result.is_err() {
            *slot = None;
        }
        Ok(result?)
    }

    /// Verifies the file and makes it durable. Returns the message with which the core installs it.
    pub fn finish(&self, header: &SnapshotHeader) -> Result<Message, IncomingError> {
        // Hold the lock throughout: the leader may start again while a slow disk still syncs.
        let mut state = self.lock();
        let transfer =
            state.transfer.take_if(|t| t.header == *header).ok_or(IncomingError::NotBegun)?;
        let (snapshot, members, _) = transfer.receiver.finish()?;
        let SnapshotHeader { from, to, term, .. } = *header;
        // Only leaders send snapshots, and their incarnation does not matter.
        let body = Body::InstallSnapshot { snapshot, members };
        Ok(Message { from, to, incarnation: 0, term, body })
    }

    pub fn open_newest(&self) -> Result<(SnapshotMeta, File, u64), IncomingError> {
        let state = self.lock();
        let snapshots = state.snapshots.as_ref().ok_or(IncomingError::Stopped)?;
        loop {
            let newest = snapshots.list()?.first().copied().ok_or(IncomingError::NoSnapshot)?;
            match snapshots.raw_reader(newest) {
                Ok((file, bytes)) => return Ok((newest, file, bytes)),
                // A newer snapshot has just replaced it.
                Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub fn has_durable_snapshot(&self) -> bool {
        self.lock().snapshots.as_ref().is_some_and(|snapshots| snapshots.has_durable())
    }

    /// Aborts the transfer and releases the directory.
    pub fn close(&self) {
        *self.lock() = State { snapshots: None, transfer: None };
    }

    /// Ignores poison: a transfer that a panic interrupted fails verification.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
