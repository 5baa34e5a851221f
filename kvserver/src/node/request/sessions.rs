//! The sessions in which the writes of Redis clients run, so that a retry cannot run one twice.
//!
//! A session matters only while a write is in progress, so connections borrow sessions from a pool.
//! The replicated table then grows with concurrent writes, not with clients, and an idle client has
//! nothing that the cluster could forget.
//!
//! Each group has its own pool, and each worker its own part of that. The lowest byte of an id
//! names the group that has opened the session. A split copies the session to each child, for the
//! writes that are in doubt then.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use squall_api::partitions::GroupId;
use squall_kvserver_frontend::{ClientSession, PerWorker};
use squall_raft::group::ProposeError;

/// The `client_id` of a connection that has no session.
pub(crate) const NO_SESSION: u128 = 0;
/// Beyond this many reserved sessions, the pool forgets the oldest connection's session.
const RESERVED_MAX: usize = 4096;

/// Returns the group in which the connection's session was opened, if it has one.
#[inline]
pub(crate) fn group_of_session(connection: &ClientSession) -> Option<GroupId> {
    GroupId::new(connection.client_id as u8).filter(|_| connection.client_id != NO_SESSION)
}

/// Takes the connection's session from it, for good.
pub(crate) fn discard_session(connection: &mut ClientSession) {
    connection.client_id = NO_SESSION;
}

/// Counts a write that waits for a new session, until it is dropped.
pub(crate) struct Waiting<'a> {
    pool: &'a SessionPool,
    bytes: usize,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.pool.waiting_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

pub(crate) struct SessionPool {
    /// The open sessions that any connection may have. The most recently used is last.
    free: PerWorker<Mutex<Vec<Session>>>,
    /// Each reserved session, by the id of the only connection that may have it, on whichever
    /// worker; see [`SessionPool::reserve`].
    reserved: Mutex<BTreeMap<u64, Session>>,
    /// `reserved` is not empty. Set under its lock. A connection needs to see only its own session.
    has_reserved: AtomicBool,
    /// Bytes of the writes that wait for a new session. They count as proposals in flight.
    waiting_bytes: AtomicUsize,
    pub(super) proposal_bytes_max: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Session {
    /// Never [`NO_SESSION`].
    pub id: u128,
    /// The number of its last request.
    pub seq: u64,
}

impl Session {
    pub fn lend_to(self, connection: &mut ClientSession) {
        connection.client_id = self.id;
        connection.seq = self.seq;
    }
}

impl SessionPool {
    pub(super) fn new(proposal_bytes_max: usize) -> Self {
        Self {
            free: PerWorker::default(),
            reserved: Mutex::default(),
            has_reserved: false.into(),
            waiting_bytes: 0.into(),
            proposal_bytes_max,
        }
    }

    /// Counts a write of `bytes` that waits for a new session, beside the group's proposals.
    pub(super) fn add_waiting(
        &self,
        bytes: usize,
        proposal_bytes: usize,
    ) -> Result<Waiting<'_>, ProposeError> {
        let in_flight_bytes = self.waiting_bytes.fetch_add(bytes, Relaxed) + proposal_bytes;
        let (waiting, limit) = (Waiting { pool: self, bytes }, self.proposal_bytes_max);
        if in_flight_bytes + bytes > limit {
            return Err(ProposeError::Overloaded { in_flight_bytes, limit });
        }
        Ok(waiting)
    }

    /// Lends the connection a session, unless it has one. Returns false if the pool has none.
    #[inline]
    pub fn lend(&self, connection: &mut ClientSession) -> bool {
        if connection.client_id != NO_SESSION {
            return true;
        }
        let reserved = self.has_reserved.load(Relaxed).then(|| self.take_reserved(connection.id));
        let session = reserved.flatten().or_else(|| self.free.own().lock().pop());
        let session = session.or_else(|| self.take_of_any_worker());
        session.map(|session| session.lend_to(connection)).is_some()
    }

    #[cold]
    fn take_reserved(&self, connection: u64) -> Option<Session> {
        let mut reserved = self.reserved.lock();
        let session = reserved.remove(&connection);
        self.has_reserved.store(!reserved.is_empty(), Relaxed);
        session
    }

    /// The sessions follow the connections, so that the group's table does not grow when they move.
    #[cold]
    fn take_of_any_worker(&self) -> Option<Session> {
        self.free.iter().find_map(|free| free.lock().pop())
    }

    /// Returns a connection's session to the pool.
    pub fn release(&self, connection: &mut ClientSession) {
        let id = std::mem::replace(&mut connection.client_id, NO_SESSION);
        if id != NO_SESSION {
            self.free.own().lock().push(Session { id, seq: connection.seq });
        }
    }

    /// Keeps the session of a failed write while its connection uses other groups. The next write
    /// of that connection to this group then makes a late attempt stale.
    #[cold]
    pub fn reserve(&self, connection: &mut ClientSession) {
        let id = std::mem::replace(&mut connection.client_id, NO_SESSION);
        if id != NO_SESSION {
            let mut reserved = self.reserved.lock();
            if reserved.len() >= RESERVED_MAX {
                reserved.pop_first();
            }
            reserved.insert(connection.id, Session { id, seq: connection.seq });
            self.has_reserved.store(true, Relaxed);
        }
    }
}
