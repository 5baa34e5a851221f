//! Who gives a write its session and its number, so that it runs once. For a Redis client the node
//! does that, with the sessions of `request/sessions.rs`.

use squall_kvserver_core::command::Batch;
use squall_kvserver_frontend::ClientSession;
use squall_raft::core::types::NodeId;

use super::retry::Repeatable;
use super::table::RoutingTable;
use crate::node::request::{Attempt, GroupHandle, Request, discard_session, group_of_session};

pub(super) enum Numbering<'a> {
    /// This connection borrows a session of the group for each write.
    Pooled(&'a mut ClientSession),
    /// The request has the number of a connection's earlier write, which is blocked or in doubt.
    Earlier,
    /// The request stays as it is: a `KvClient` has numbered it, or it needs no number.
    AsGiven,
}

/// Where a connection has got the session of its write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionSource {
    /// From the group's pool, for this write or for an earlier one that has failed.
    Pool,
    /// The group has opened it for this write.
    Opened,
}

impl Numbering<'_> {
    pub fn repeatable(&self, request: &Request) -> Repeatable {
        match self {
            Numbering::Pooled(_) | Numbering::Earlier => Repeatable::AlsoInChildren,
            Numbering::AsGiven if request.session.is_none() || request.opens_session() => {
                Repeatable::Nowhere
            }
            Numbering::AsGiven => Repeatable::InGroup,
        }
    }

    /// Drops a borrowed session that its group has forgotten.
    pub fn discard_session(&mut self) {
        if let Numbering::Pooled(connection) = self {
            discard_session(connection);
        }
    }
}

impl RoutingTable {
    /// Gives the connection a session of `group` for `write`; see [`GroupHandle::open_session`].
    #[inline]
    pub(super) fn lend_session(
        &self,
        group: &GroupHandle,
        connection: &mut ClientSession,
        write: &Batch,
        hint: Option<NodeId>,
    ) -> Result<SessionSource, Attempt> {
        if group_of_session(connection).is_some_and(|own| own != group.group_id()) {
            self.reserve_session(connection);
        }
        if group.sessions.lend(connection) {
            return Ok(SessionSource::Pool);
        }
        group.open_session(connection, write, hint).map(|()| SessionSource::Opened)
    }

    /// Returns the connection's session to the pool that it came from.
    #[inline]
    pub fn release_session(&self, connection: &mut ClientSession) {
        if let Some(group) = group_of_session(connection).and_then(|group| self.handle(group)) {
            group.sessions.release(connection);
        }
    }

    /// Keeps the session of a failed write for this connection, which goes to another group.
    pub(super) fn reserve_session(&self, connection: &mut ClientSession) {
        if let Some(group) = group_of_session(connection).and_then(|group| self.handle(group)) {
            group.sessions.reserve(connection);
        }
    }
}
