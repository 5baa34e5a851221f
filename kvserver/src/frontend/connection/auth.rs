//! What a node does while it cannot confirm its users with a leader: after a start, or when it is
//! cut off. `access.rs` has the confirmation, which every request for the store needs.
//!
//! The node refuses nothing for good, because it may lack a new password or permission. And it
//! shows nothing of other clients to a user that may have been deleted. `INFO`, `PING` and the like
//! work, so that the node stays diagnosable.

use std::time::Instant;

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Call, Local, flag};
use squall_kvserver_core::store::users::{DEFAULT_USER, Users};

use super::{Connection, Hub};

/// Client libraries retry after this code.
const LOADING: Frame =
    Frame::error("LOADING this node needs a leader to load the current users; try again");

/// Whether `user` has its access from `ACL SETUSER`, and not from the configuration file.
fn is_revocable(users: &Users, user: &[u8]) -> bool {
    user != DEFAULT_USER || !users.resolve(DEFAULT_USER).inherits_password
}

impl Hub {
    /// Whether `user` may have lost its access by `time` without this node knowing.
    pub(super) fn is_in_doubt(&self, user: &[u8], time: Instant) -> bool {
        !self.access.is_confirmed(time) && is_revocable(&self.access.users(), user)
    }

    /// Disconnects the subscribers and monitors that may have lost their access.
    pub fn expel_unconfirmed_listeners(&self) {
        let users = self.access.users();
        for client in paced(self.clients.all()) {
            let state = client.state();
            let listens = state.is_monitor || state.subscriptions != [0; 3];
            let must_leave = listens && is_revocable(&users, state.user());
            drop(state);
            if must_leave {
                log::warn!(
                    "{} is disconnected: it receives messages, and no leader confirms its user",
                    client.identity()
                );
                self.expel(&client);
            }
        }
    }
}

impl Connection<'_> {
    /// Confirms the users before a refusal that newer ones might not cause.
    pub(super) fn load_users(&mut self) -> Parsed<()> {
        self.confirm_users().map_err(|_| LOADING)
    }

    /// Precedes a command of the connection.
    pub(super) fn confirm_local(&mut self, call: &Call) -> Parsed<()> {
        let is_in_doubt = || self.front.hub.is_in_doubt(&self.user.name, self.session.received);
        if call.spec.is(Local::Changes) || (call.spec.has(flag::REVEALS) && is_in_doubt()) {
            self.confirm_access(std::slice::from_ref(call))?;
        }
        Ok(())
    }
}
