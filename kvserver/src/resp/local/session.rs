//! The commands that set up a connection: authentication, protocol and database.

use super::prelude::*;
use super::{client, info, multi, pubsub};

pub fn ping(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 2, wrong_arity("ping"));
    Ok(match args.get(1).cloned() {
        message if connection.is_restricted() => array!["pong", message.unwrap_or_default()],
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
    connection.set_authenticated(connection.front.options().password.is_none());
    connection.client.state().name.clear();
    Ok(Frame::status("RESET"))
}

pub fn whoami(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok("default".into())
}

pub fn auth(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    match args {
        [_, _] if connection.front.options().password.is_none() => Err(Frame::error(
            "ERR AUTH <password> called without any password configured for the default user. Are \
             you sure your configuration is correct?",
        )),
        [_, password] => log_in(connection, b"default", password),
        [_, user, password] => log_in(connection, user, password),
        _ => Err(SYNTAX_ERROR),
    }
}

/// Authenticates the client, or leaves it as it was.
fn log_in(connection: &mut Connection, user: &[u8], password: &[u8]) -> Outcome {
    let expected = connection.front.options().password.as_ref();
    let is_right = expected.is_none_or(|expected| expected.matches(password));
    if !is_right || user != b"default" {
        log::warn!("Redis client {} failed to authenticate", connection.session.peer);
        return Err(Frame::error("WRONGPASS invalid username-password pair or user is disabled."));
    }
    connection.set_authenticated(true);
    Ok(Frame::OK)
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
        connection.is_authenticated,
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
