//! The subcommands of `CLIENT` that show, name and end the connections of this node.
//!
//! `pause.rs` and `tracking.rs` have the others.

use std::net::Shutdown;
use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Options, Outcome, Parsed, SYNTAX_ERROR, ensure, integer, is, keyword, text,
};
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, error};

use super::client_filter::{self, Purpose};
use crate::Connection;
use crate::clients::Client;
use crate::connection::Replies;
use crate::trace_parent::TraceParent;

/// `CLIENT REPLY ON | OFF | SKIP`
pub fn reply(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.replies = match (&*keyword(&args[2]), &connection.replies) {
        ("ON", _) => Replies::On,
        ("OFF", _) | ("SKIP", Replies::Off) => Replies::Off,
        // This command's reply, and the next one's.
        ("SKIP", _) => Replies::Skip(2),
        _ => return Err(SYNTAX_ERROR),
    };
    Ok(Frame::OK)
}

/// Refuses a text that would break the lines of `CLIENT LIST`.
pub fn printable(what: &str, text: &[u8]) -> Parsed<String> {
    ensure!(
        text.iter().all(u8::is_ascii_graphic),
        "ERR {what} cannot contain spaces, newlines or special characters."
    );
    Ok(String::from_utf8_lossy(text).into_owned())
}

/// `CLIENT ID`
pub fn id(connection: &mut Connection) -> Outcome {
    connection.caching.may_be_target = true;
    Ok(connection.client.id.into())
}

/// `CLIENT GETNAME`
pub fn getname(connection: &mut Connection) -> Outcome {
    let name = connection.client.state().name.clone();
    Ok(if name.is_empty() { Frame::Nil } else { name.into() })
}

/// `CLIENT SETNAME name`
pub fn setname(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.client.state().name = printable("Client names", &args[2])?;
    Ok(Frame::OK)
}

/// `CLIENT SETINFO LIB-NAME name | LIB-VER version | TRACEPARENT header`
pub fn setinfo(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let value = printable(&text(&args[2]), &args[3]);
    match &*keyword(&args[2]) {
        "LIB-NAME" => connection.client.state().library_name = value?,
        "LIB-VER" => connection.client.state().library_version = value?,
        "TRACEPARENT" => {
            let malformed = Frame::error("ERR a traceparent is 00-TRACEID-PARENTID-FLAGS, in hex");
            let (parent, is_sampled) = TraceParent::parse(&value?).ok_or(malformed)?;
            connection.trace_parent = is_sampled.then_some(parent);
        }
        _ => return Err(error!("ERR Unrecognized option '{}'", text(&args[2]))),
    }
    Ok(Frame::OK)
}

/// `CLIENT CAPA capability...`. As in Valkey, unknown ones are ignored.
pub fn capa(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    if args[2..].iter().any(|capability| is(capability, "REDIRECT")) {
        connection.client.state().follows_redirects = true;
    }
    Ok(Frame::OK)
}

/// `CLIENT IMPORT-SOURCE ON | OFF`
pub fn import_source(args: &[Bytes]) -> Outcome {
    ensure!(
        is(&args[2], "OFF"),
        "ERR Server is not in import mode; `kvctl import` keeps keys from expiring by itself"
    );
    Ok(Frame::OK)
}

/// `CLIENT NO-EVICT ON | OFF`
pub fn no_evict(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.client.state().is_unevictable = is_on(&args[2])?;
    Ok(Frame::OK)
}

/// `CLIENT NO-TOUCH ON | OFF`
pub fn no_touch(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.touches_keys = !is_on(&args[2])?;
    Ok(Frame::OK)
}

/// Parses `ON` or `OFF`.
pub(super) fn is_on(switch: &[u8]) -> Parsed<bool> {
    match &*keyword(switch) {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(SYNTAX_ERROR),
    }
}

/// `CLIENT INFO`
pub fn info(connection: &mut Connection) -> Outcome {
    Ok(Frame::text(&connection.client.describe()))
}

/// `CLIENT LIST [filter value]...`
pub fn list(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let clients = client_filter::select(connection, Options(&args[2..]), Purpose::List)?;
    let lines: String = paced(clients).map(|client| client.describe()).collect();
    Ok(Frame::text(&lines))
}

/// `CLIENT KILL address`, or `CLIENT KILL filter value [filter value]...`
pub fn kill(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    if let [address] = &args[2..] {
        let mut clients = connection.front.clients().all();
        clients.retain(|client| client.show(client.peer) == *address);
        ensure!(!clients.is_empty(), "ERR No such client");
        disconnect(connection, &clients);
        return Ok(Frame::OK);
    }
    let clients = client_filter::select(connection, Options(&args[2..]), Purpose::Kill)?;
    disconnect(connection, &clients);
    Ok(clients.len().into())
}

fn disconnect(connection: &mut Connection, clients: &[Arc<Client>]) {
    for client in clients {
        // At once, so that the next `CLIENT LIST` lacks it even if its fiber has not run yet.
        connection.front.clients().unregister(client);
        if client.id == connection.client.id {
            // The reply still goes out.
            connection.is_closing = true;
        } else {
            client.shut_down(Shutdown::Both);
        }
    }
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
pub fn unblock(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let reply = match &args[3..] {
        [] => Frame::NilArray,
        [reason] if is(reason, "TIMEOUT") => Frame::NilArray,
        [reason] if is(reason, "ERROR") => {
            Frame::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
        }
        [_] => return Err(Frame::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(super::too_many_arguments(args)),
    };
    let id = integer(&args[2])? as u64;
    Ok(connection.front.shared.blocked.unblock(id, reply).into())
}
