//! The commands that set up a connection: authentication, protocol and database.

use squall_kvserver_core::store::users::hash_password;

use super::prelude::*;
use super::{client, info, multi, pubsub};
use crate::frontend::shared::WRONG_PASSWORD;

pub fn ping(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 2, wrong_arity("ping"));
    Ok(match args.get(1).cloned() {
        message if connection.is_in_subscriber_mode() => {
            array!["pong", message.unwrap_or_default()]
        }
        message => message.map_or(Frame::status("PONG"), Frame::Bulk),
    })
}

pub fn echo(_: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(args[1].clone().into())
}

pub fn select(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.database = database_index(&args[1])? as u8;
    Ok(Frame::OK)
}

pub fn quit(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.is_closing = true;
    Ok(Frame::OK)
}

pub fn reset(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    pubsub::leave_all(connection);
    connection.transaction = multi::Transaction::default();
    connection.replies = client::Replies::On;
    (connection.protocol, connection.database, connection.touches_keys) =
        (Protocol::Resp2, 0, true);
    super::tracking::stop(connection);
    connection.log_out();
    connection.trace_parent = None;
    connection.client.state().name.clear();
    Ok(Frame::status("RESET"))
}

pub fn auth(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    match args {
        [_, _] if !needs_password(connection)? => Err(Frame::error(
            "ERR AUTH <password> called without any password configured for the default user. Are \
             you sure your configuration is correct?",
        )),
        [_, password] => log_in(connection, b"default", password),
        [_, user, password] => log_in(connection, user, password),
        _ => Err(SYNTAX_ERROR),
    }
}

fn needs_password(connection: &mut Connection) -> Parsed<bool> {
    let access = &connection.front.shared.access;
    if !access.default_user().needs_password() {
        connection.try_fetch_users();
    }
    if !access.default_user().needs_password() {
        connection.load_users()?;
    }
    Ok(access.default_user().needs_password())
}

pub fn log_in(connection: &mut Connection, user: &[u8], password: &[u8]) -> Outcome {
    let hash = Some(offload_if(password.len() >= LONG_BYTES, || hash_password(password)));
    let shared = &connection.front.shared;
    let users = shared.access.users();
    let is_known = users.get(user).is_some_and(|user| user.accepts(hash.as_ref()));
    // This node may not have the latest passwords yet.
    if !is_known {
        connection.load_users()?;
    } else if users.version > 0 && !shared.access.is_confirmed(Instant::now()) {
        connection.try_fetch_users();
    }
    let result = connection.log_in(user, hash);
    if result == Err(WRONG_PASSWORD) {
        log::warn!("Redis client {} failed to authenticate", connection.session.peer);
        shared.access.log_failed_login(&connection.client, user);
    }
    result.map(|()| Frame::OK)
}

pub fn hello(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (mut options, mut name) = (Options(&args[1..]), None);
    let protocol = match options.value().ok().map(|version| parse_integer(version)) {
        None => connection.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(Frame::error("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Frame::error("ERR Protocol version is not an integer or out of range"));
        }
    };
    while let Ok(option) = options.value() {
        match (&*keyword(option), options.0.len()) {
            ("AUTH", 2..) => _ = log_in(connection, options.value()?, options.value()?)?,
            ("SETNAME", 1..) => name = Some(client::printable("Client names", options.value()?)?),
            _ => return Err(error!("ERR Syntax error in HELLO option '{}'", text(option))),
        }
    }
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
    Ok(Frame::fields([
        ("server", "redis".into()),
        ("version", info::REDIS_VERSION.into()),
        ("proto", (protocol as i64 + 2).into()),
        ("id", connection.client.id.into()),
        ("mode", "standalone".into()),
        ("role", "master".into()),
        ("modules", Frame::EMPTY),
    ]))
}
