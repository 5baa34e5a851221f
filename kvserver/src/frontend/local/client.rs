//! `CLIENT`. A pause holds on all nodes; the rest concerns the connections of this node.

use std::net::Shutdown;

use super::prelude::*;
use crate::frontend::clients::Client;
use crate::frontend::shared::PauseMode;
use crate::trace_parent::TraceParent;

/// The state of `CLIENT REPLY`.
pub(crate) enum Replies {
    On,
    Off,
    /// Skips this many replies.
    Skip(u8),
}

impl Replies {
    pub fn admits_next(&mut self) -> bool {
        match self {
            Replies::On | Replies::Skip(0) => return true,
            Replies::Skip(left) => *left -= 1,
            Replies::Off => {}
        }
        false
    }
}

pub fn reply(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.replies = match (&*keyword(&args[2]), &connection.replies) {
        ("ON", _) => Replies::On,
        ("OFF", _) | ("SKIP", Replies::Off) => Replies::Off,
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

pub fn id(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.caching.may_be_target = true;
    Ok(connection.client.id.into())
}

pub fn getname(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(Some(connection.client.state().name.clone()).filter(|name| !name.is_empty()).into())
}

pub fn setname(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.client.state().name = printable("Client names", &args[2])?;
    Ok(Frame::OK)
}

pub fn setinfo(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let value = printable("lib-name and lib-ver", &args[3])?;
    match &*keyword(&args[2]) {
        "LIB-NAME" => connection.client.state().library_name = value,
        "LIB-VER" => connection.client.state().library_version = value,
        "TRACEPARENT" => {
            let malformed = Frame::error("ERR a traceparent is 00-TRACEID-PARENTID-FLAGS, in hex");
            let (parent, is_sampled) = TraceParent::parse(&value).ok_or(malformed)?;
            connection.trace_parent = is_sampled.then_some(parent);
        }
        _ => return Err(error!("ERR Unrecognized option '{}'", text(&args[2]))),
    }
    Ok(Frame::OK)
}

pub fn no_evict(_: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(is(&args[2], "ON") || is(&args[2], "OFF"), SYNTAX_ERROR);
    Ok(Frame::OK)
}

pub fn no_touch(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    no_evict(connection, args).inspect(|_| connection.touches_keys = is(&args[2], "OFF"))
}

pub fn info(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(Frame::text(&connection.client.describe()))
}

fn of_type(name: &[u8]) -> Parsed<fn(&Client) -> bool> {
    Ok(match &*keyword(name) {
        "NORMAL" => |client| client.state().subscriptions.is_empty(),
        "PUBSUB" => |client| !client.state().subscriptions.is_empty(),
        "MASTER" | "REPLICA" | "SLAVE" => |_| false,
        _ => return Err(error!("ERR Unknown client type '{}'", text(name))),
    })
}

pub fn list(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut clients = connection.front.clients().all();
    match &args[2..] {
        [] => {}
        [option, name] if is(option, "TYPE") => {
            of_type(name).map(|has_type| clients.retain(|client| has_type(client)))?
        }
        [option, ids @ ..] if is(option, "ID") && !ids.is_empty() => {
            let ids: Option<std::collections::BTreeSet<i64>> =
                ids.iter().map(|id| parse_integer(id)).collect();
            let ids = ids.ok_or(Frame::error("ERR Invalid client ID"))?;
            clients.retain(|client| ids.contains(&(client.id as i64)));
        }
        _ => return Err(SYNTAX_ERROR),
    }
    Ok(Frame::text(&paced(clients).map(|client| client.describe()).collect::<String>()))
}

pub fn kill(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (mut clients, is_by_address) = (connection.front.clients().all(), args.len() == 3);
    let by_address = [Bytes::from("ADDR"), args[2].clone()];
    let mut options = Options(if is_by_address { &by_address } else { &args[2..] });
    let mut skips_me = !is_by_address;
    while let Some(option) = options.keyword() {
        let value = options.value()?;
        match &*option {
            "ID" => at_least(1, value, "ERR client-id should be greater than 0")
                .map(|id| clients.retain(|client| client.id == id as u64))?,
            "TYPE" => of_type(value).map(|has_type| clients.retain(|client| has_type(client)))?,
            "ADDR" => clients.retain(|client| client.peer.to_string() == *value),
            "LADDR" => clients.retain(|client| client.local.to_string() == *value),
            "USER" => {
                let is_known = connection.front.shared.access.users().get(value).is_some();
                ensure!(is_known, error!("ERR No such user '{}'", text(value)));
                clients.retain(|client| client.state().user() == value)
            }
            "SKIPME" if is(value, "YES") || is(value, "NO") => skips_me = is(value, "YES"),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    clients.retain(|client| !skips_me || client.id != connection.client.id);
    for client in &clients {
        connection.front.clients().unregister(client);
        if client.id == connection.client.id {
            connection.is_closing = true
        } else {
            client.shut_down(Shutdown::Both)
        }
    }
    ensure!(!is_by_address || !clients.is_empty(), "ERR No such client");
    Ok(if is_by_address { Frame::OK } else { clients.len().into() })
}

pub fn unblock(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 4, SYNTAX_ERROR);
    let reply = match args.get(3).map(|reason| keyword(reason)).as_deref() {
        None | Some("TIMEOUT") => Frame::NilArray,
        Some("ERROR") => Frame::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        _ => return Err(Frame::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    Ok(connection.front.shared.blocked.unblock(integer(&args[2])? as u64, reply).into())
}

pub fn pause(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 4, SYNTAX_ERROR);
    let pauses_all = args.get(3).is_none_or(|mode| is(mode, "ALL"));
    ensure!(pauses_all || is(&args[3], "WRITE"), "ERR CLIENT PAUSE mode must be WRITE or ALL");
    let mode = if pauses_all { PauseMode::All } else { PauseMode::Write };
    let duration_ms = timeout_ms(&args[2])?;
    connection.front.broadcast([BroadcastRequest::Pause { mode, duration_ms }]);
    Ok(Frame::OK)
}

pub fn unpause(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.front.broadcast([BroadcastRequest::Unpause]);
    Ok(Frame::OK)
}

/// Delays a call during a pause. Returns false if the client has left.
#[inline]
pub fn wait_while_paused(connection: &mut Connection, call: &Call) -> bool {
    !connection.front.shared.pauses.is_any_held()
        || call.spec.is(Local::ClientUnpause)
        || wait_out(connection, call)
}

#[cold]
fn wait_out(connection: &mut Connection, call: &Call) -> bool {
    const WAIT_MS_MAX: u64 = 60_000;
    connection.drain_pipeline();
    let is_exec = call.spec.is(Local::Exec);
    let calls = if is_exec { connection.transaction.calls().to_vec() } else { vec![call.clone()] };
    let writes = calls.iter().any(|call| may_write(connection, call));
    let pauses = &connection.front.shared.pauses;
    let left_ms = || pauses.all.left_ms().max(if writes { pauses.write.left_ms() } else { 0 });
    while left_ms() > 0 && !connection.is_closing {
        connection
            .wait_until(Instant::now() + Duration::from_millis(left_ms().min(WAIT_MS_MAX)), |_| {
                left_ms() == 0
            });
    }
    !connection.is_closing
}

fn may_write(connection: &mut Connection, call: &Call) -> bool {
    call.spec.has(flag::WRITE)
        || call.spec.has(flag::MAY_REPLICATE)
            && (!call.spec.has(flag::LUA)
                || connection.execute_call(Call::of("script|writes", &call.args[..2]))
                    != Ok(false.into()))
}
