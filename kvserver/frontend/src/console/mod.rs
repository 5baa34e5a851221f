//! Runs a request of the web console as a short connection, so that the user's rules and limits
//! apply to it.

mod clip;
mod facts;
mod shell;

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::ensure;
use squall_kvserver_core::store::users::User;
use squall_resp::{Frame, Protocol, error};

use self::clip::Clip;
pub use self::shell::{Consent, LineOutcome};
use super::clients::Proof;
use super::local::session;
use super::serve::serve;
use super::shared::DenialContext;
use super::{Addresses, Connection, FrontEnd};

const REPLY_BYTES_MAX: usize = 4 << 20;
/// These commands show what the console's reports do: other users' keys and connections.
const OBSERVER_COMMANDS: [[&str; 2]; 2] = [["slowlog", "get"], ["client", "list"]];

/// The sender of one request. Every request carries its credentials.
pub struct ConsoleRequest<'a> {
    pub front: &'a FrontEnd,
    pub addresses: Addresses,
    pub user: &'a str,
    /// Empty if the user has entered none.
    pub password: &'a str,
}

/// What a user may do in the console. Each includes the ones before it.
#[derive(Clone, Copy, PartialEq, PartialOrd, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    /// Browse keys, as far as the user's rules allow.
    Keys,
    /// See the state of the cluster.
    Observe,
    /// Change the members, and download backups.
    Operate,
}

impl Permission {
    fn of(user: &User) -> Self {
        let may_run = |words: &[&'static str; 2]| {
            Call::find(words.map(Bytes::from).into()).is_ok_and(|call| user.permit(&call).is_ok())
        };
        if user.is_unrestricted() {
            Permission::Operate
        } else if OBSERVER_COMMANDS.iter().all(may_run) {
            Permission::Observe
        } else {
            Permission::Keys
        }
    }
}

impl ConsoleRequest<'_> {
    /// Signs in, and returns what the user may do. If the request `needs` to operate, the leader
    /// must confirm the users first.
    pub fn permission(&self, needs: Permission) -> Result<Permission, Frame> {
        let mut replies = std::io::sink();
        let mut connection =
            Connection::without_socket(self.front, &mut replies, self.addresses.clone());
        if needs == Permission::Operate {
            connection.fetch_users(connection.identity.users_version)?;
        }
        self.sign_in(&mut connection)?;
        Ok(Permission::of(&connection.identity.user))
    }

    /// Whether the user may have been deleted in a change that this node lacks.
    pub fn may_be_revoked(&self) -> bool {
        self.front.shared.access.may_be_revoked(self.user.as_bytes(), Instant::now())
    }

    /// Runs a command of the key browser, which must not block. A read does not count as a use of
    /// its key. Of each string in the reply, only `string_part` is returned.
    pub fn browse(
        &self,
        database: u8,
        command: &[Bytes],
        string_part: Option<Range<usize>>,
    ) -> Result<Frame, Frame> {
        let output = self.exchange(database, [command], string_part, |connection| {
            connection.touches_keys = false;
        })?;
        let reply = first_reply(output)?;
        if reply.is_error() { Err(reply) } else { Ok(reply) }
    }

    /// Signs in, and returns the user.
    fn authenticate(&self) -> Result<Arc<User>, Frame> {
        let mut replies = std::io::sink();
        let mut connection =
            Connection::without_socket(self.front, &mut replies, self.addresses.clone());
        self.sign_in(&mut connection)?;
        Ok(Arc::clone(&connection.identity.user))
    }

    /// Runs commands on one connection, after `prepare`, and returns their encoded replies.
    fn exchange<'c>(
        &self,
        database: u8,
        commands: impl IntoIterator<Item = &'c [Bytes]>,
        string_part: Option<Range<usize>>,
        prepare: impl FnOnce(&mut Connection),
    ) -> Result<Bytes, Frame> {
        let mut request = Vec::new();
        for command in commands {
            Frame::bulks(command).encode(Protocol::Resp2, &mut request);
        }
        // A write beyond the end fails, which ends the connection.
        let mut replies = vec![0; REPLY_BYTES_MAX];
        let mut output: Box<dyn Write> = match string_part {
            Some(part) => Box::new(Clip::new(&mut replies[..], part)),
            None => Box::new(&mut replies[..]),
        };
        let mut connection =
            Connection::without_socket(self.front, &mut output, self.addresses.clone());
        self.sign_in(&mut connection)?;
        if database != 0 {
            let select = Call::of("select", &[database.to_string().into()]);
            connection.permit(&select, DenialContext::TopLevel)?;
            session::select(&mut connection, &select.args)?;
        }
        connection.client.state().name = "console".into();
        prepare(&mut connection);
        let is_whole = serve(&mut connection, &mut &request[..]).is_ok();
        drop(connection);
        drop(output);
        ensure!(
            is_whole,
            "ERR the command has run, but its reply exceeds the console's 4 MiB; use a Redis client"
        );
        Ok(replies.into())
    }

    fn sign_in(&self, connection: &mut Connection) -> Result<(), Frame> {
        if self.password.is_empty() {
            // The page tries this first, so a failure is not logged as a wrong password.
            if !self.front.shared.access.is_confirmed(connection.session.received) {
                connection.try_fetch_users();
            }
            connection.log_in(self.user.as_bytes(), Proof::Nothing)?;
        } else {
            session::log_in(connection, self.user.as_bytes(), self.password.as_bytes())?;
        }
        ensure!(
            connection.identity.user.needs_password() || connection.client.is_on_this_host(),
            "NOAUTH from another machine only a user with a password may sign in"
        );
        Ok(())
    }
}

fn first_reply(mut output: Bytes) -> Result<Frame, Frame> {
    Frame::decode(&mut output).map_err(|error| error!("ERR cannot read the reply: {error}"))
}
