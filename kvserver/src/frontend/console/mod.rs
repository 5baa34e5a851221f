//! One request of the console, as a short connection: the user's rules and limits apply to it.

use std::net::SocketAddr;

use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::*;

use super::FrontEnd;
use super::clip::Clip;
use super::local::session;

const REPLY_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Visit<'a> {
    pub front: &'a FrontEnd,
    /// The peer's and the node's.
    pub addresses: [SocketAddr; 2],
    pub user: &'a str,
    pub password: &'a str,
}

/// What a user may do in the console. Each includes the ones before it.
#[derive(Clone, Copy, PartialEq, PartialOrd, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Right {
    Keys,
    Observe,
    Operate,
}

impl Visit<'_> {
    /// Signs in. An operator's request `confirms` the users with the leader first.
    pub fn right(&self, confirms: bool) -> Parsed<Right> {
        let mut replies = std::io::sink();
        let mut connection = self.front.connect(&mut replies, self.addresses);
        if confirms {
            connection.fetch_users(connection.users_version)?;
        }
        self.sign_in(&mut connection)?;
        // These commands show the same: other users' keys and connections.
        let may_observe = [["slowlog", "get"], ["client", "list"]].iter().all(|words| {
            Call::find(words.map(Bytes::from).into())
                .is_ok_and(|call| connection.user.permit(&call).is_ok())
        });
        Ok(match connection.user.is_unrestricted() {
            true => Right::Operate,
            false if may_observe => Right::Observe,
            false => Right::Keys,
        })
    }

    /// Whether the user may have been deleted without this node knowing.
    pub fn is_user_in_doubt(&self) -> bool {
        self.front.hub.is_in_doubt(self.user.as_bytes(), std::time::Instant::now())
    }

    /// Runs one command, which must not block. Longer strings in the reply are cut to the limit.
    pub fn run(
        &self,
        database: u8,
        command: &[Vec<u8>],
        string_bytes_max: Option<usize>,
    ) -> Outcome {
        let (mut request, mut reply) = (Vec::new(), vec![0; REPLY_BYTES_MAX]);
        Frame::bulks(command).encode(Protocol::Resp2, &mut request);
        let mut output = Clip::new(&mut reply[..], string_bytes_max.unwrap_or(usize::MAX));
        let mut connection = self.front.connect(&mut output, self.addresses);
        self.sign_in(&mut connection)?;
        if database != 0 {
            let select = Call::of("select", &[database.to_string().into()]);
            connection.permit(&select, "toplevel")?;
            session::select(&mut connection, &select.args)?;
        }
        connection.client.state().name = "console".into();
        let is_whole = connection.run(&mut &request[..]).is_ok();
        drop(connection);
        ensure!(is_whole, "ERR the reply exceeds the console's 4 MiB; use a Redis client");
        let reply = Frame::decode(&mut reply.into()).map_err(|error| error!("ERR {error}"))?;
        if reply.is_error() { Err(reply) } else { Ok(reply) }
    }

    fn sign_in(&self, connection: &mut super::Connection) -> Parsed<()> {
        if self.password.is_empty() {
            // The page tries this first, so a failure is not logged as a wrong password.
            if !self.front.hub.access.is_confirmed(connection.session.received) {
                connection.try_fetch_users();
            }
            connection.log_in(self.user.as_bytes(), None)?;
        } else {
            session::log_in(connection, self.user.as_bytes(), self.password.as_bytes())?;
        }
        ensure!(
            connection.user.needs_password() || self.addresses[0].ip().to_canonical().is_loopback(),
            "NOAUTH from another machine only a user with a password may sign in"
        );
        Ok(())
    }
}
