//! Who gives a write its session and its number, so that it runs once. For a Redis client the node
//! does that, with the sessions of `request/sessions.rs`.

use squall_kvserver_frontend::ClientSession;

use super::retry::Repeatable;
use super::table::RoutingTable;
use crate::node::request::{GroupHandle, Request, discard_session, group_of_session};

pub(super) enum Numbering<'a> {
    /// This connection borrows a session of the group for each write.
    Pooled(&'a mut ClientSession),
    /// The request has its number from an earlier call: a blocking command, or its settlement.
    Earlier,
    /// The request stays as it is: a `KvClient` has numbered it, or it needs no number.
    AsGiven,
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
    /// Gives the connection a session of `group`. Returns false if the group's pool has none.
    #[inline]
    pub(super) fn lend_session(&self, group: &GroupHandle, connection: &mut ClientSession) -> bool {
        if group_of_session(connection).is_some_and(|own| own != group.group_id()) {
            self.reserve_session(connection);
        }
        group.sessions.lend(connection)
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
