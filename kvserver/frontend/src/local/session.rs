//! The commands that set up a connection: authentication, protocol and database.

use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    LONG_BYTES, Outcome, Parsed, SYNTAX_ERROR, database_index, ensure, keyword, text, wrong_arity,
};
use squall_kvserver_core::host::offload_if;
use squall_kvserver_core::store::users::{DEFAULT_USER, hash_password};
use squall_resp::{Frame, Protocol, array, error, parse_integer};

use super::client::printable;
use super::role::Role;
use super::sentinel;
use crate::Port;
use crate::clients::Proof;
use crate::connection::{Connection, Replies, Transaction};
use crate::shared::WRONG_PASSWORD;

/// `PING [message]`
///
/// Load balancers and pools use it as their health check.
pub fn ping(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 2, wrong_arity("ping"));
    connection.check_availability()?;
    let message = args.get(1).cloned();
    if connection.is_in_subscriber_mode() {
        // In the form of a message, which is all that such a client expects.
        return Ok(array!["pong", message.unwrap_or_default()]);
    }
    Ok(message.map_or(Frame::status("PONG"), Frame::Bulk))
}

/// `ECHO message`
pub fn echo(args: &[Bytes]) -> Outcome {
    Ok(args[1].clone().into())
}

/// `SELECT index`
pub fn select(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.database = database_index(&args[1])? as u8;
    Ok(Frame::OK)
}

/// `QUIT`
pub fn quit(connection: &mut Connection) -> Outcome {
    connection.is_closing = true;
    connection.client.mailbox.lock().is_closed = true;
    connection.deliver_earlier_messages();
    Ok(Frame::OK)
}

/// `RESET`
pub fn reset(connection: &mut Connection) -> Outcome {
    connection.finish_listening();
    connection.transaction = Transaction::default();
    connection.replies = Replies::On;
    connection.protocol = Protocol::Resp2;
    connection.database = 0;
    connection.touches_keys = true;
    connection.is_read_only = false;
    connection.stop_tracking();
    // The next user must see neither invalidations nor the lines of a monitor.
    connection.client.mailbox.take_messages();
    connection.log_out();
    connection.trace_parent = None;
    connection.client.state().name.clear();
    connection.client.state().is_unevictable = false;
    Ok(Frame::status("RESET"))
}

/// `AUTH [username] password`
pub fn auth(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    match &args[1..] {
        [password] => {
            ensure!(
                default_user_needs_password(connection)?,
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?"
            );
            log_in(connection, DEFAULT_USER, password)
        }
        [username, password] => log_in(connection, username, password),
        _ => Err(SYNTAX_ERROR),
    }
}

/// This node's copy of the users may lack a password that was just set, so a "no" needs the
/// cluster's confirmation.
fn default_user_needs_password(connection: &mut Connection) -> Parsed<bool> {
    let access = &connection.front.shared.access;
    if !access.default_user().needs_password() {
        connection.try_fetch_users();
    }
    if !access.default_user().needs_password() {
        connection.load_users()?;
    }
    Ok(access.default_user().needs_password())
}

/// Authenticates the connection, and logs a wrong password.
pub fn log_in(connection: &mut Connection, username: &[u8], password: &[u8]) -> Outcome {
    let result = check_password(connection, username, password);
    connection.audit_login(username, &result);
    result.map(|()| Frame::OK)
}

fn check_password(connection: &mut Connection, username: &[u8], password: &[u8]) -> Parsed<()> {
    let hash = offload_if(password.len() >= LONG_BYTES, || hash_password(password));
    let access = &connection.front.shared.access;
    let users = access.users();
    let is_accepted_here = users.get(username).is_some_and(|user| user.accepts(Some(&hash)));
    // This node's copy may lack a new password, or still have a revoked one.
    if !is_accepted_here {
        connection.load_users()?;
    } else if users.version > 0 && !access.is_confirmed(Instant::now()) {
        connection.try_fetch_users();
    }
    let result = connection.log_in(username, Proof::Password(hash));
    if result == Err(WRONG_PASSWORD) {
        let peer = connection.client.show(connection.client.peer);
        log::warn!("Redis client {peer} failed to authenticate");
        access.log_failed_login(&connection.client, username);
    }
    result
}

/// `HELLO [protover [AUTH username password] [SETNAME name]]`
pub fn hello(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    if connection.client.port == Port::Sentinel {
        sentinel::refuse_without_master(connection)?;
    }
    let protocol = match args.get(1) {
        Some(version) => parse_protocol(version)?,
        None => connection.protocol,
    };
    // `AUTH` takes effect even if a later option is wrong.
    let mut name = None;
    let mut options = args.get(2..).unwrap_or_default();
    while let Some((option, values)) = options.split_first() {
        options = match (&*keyword(option), values) {
            ("AUTH", [username, password, rest @ ..]) => {
                log_in(connection, username, password)?;
                rest
            }
            ("SETNAME", [new_name, rest @ ..]) => {
                name = Some(printable("Client names", new_name)?);
                rest
            }
            _ => return Err(error!("ERR Syntax error in HELLO option '{}'", text(option))),
        };
    }
    connection.log_in_by_certificate()?;
    ensure!(
        connection.is_authenticated(),
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
         <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
         RESP protocol version at the same time"
    );
    if let Some(name) = name {
        connection.client.state().name = name;
    }
    connection.protocol = protocol;
    let version: i64 = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let port = connection.client.port;
    let role = match Role::of(connection.front, port) {
        Role::Master => "master",
        Role::Replica { .. } | Role::CutOff => "replica",
    };
    Ok(Frame::fields([
        ("server", "redis".into()),
        ("version", connection.front.cluster.status.redis_version().into()),
        ("proto", version.into()),
        ("id", connection.client.id.into()),
        ("mode", port.mode().into()),
        ("role", role.into()),
        ("modules", super::modules::list(connection.front)),
    ]))
}

fn parse_protocol(version: &[u8]) -> Parsed<Protocol> {
    match parse_integer(version) {
        Some(2) => Ok(Protocol::Resp2),
        Some(3) => Ok(Protocol::Resp3),
        Some(_) => Err(Frame::error("NOPROTO unsupported protocol version")),
        None => Err(Frame::error("ERR Protocol version is not an integer or out of range")),
    }
}
