//! The loop that serves one connection. It checks each request, and passes it to what executes it:
//! the open transaction, the pipeline, the wait of a blocking command, or a function of `local/`.
//!
//! The loop reads what is there, takes all whole requests from it, and writes their replies in
//! order, once per burst. Memory is bounded: the parser limits a request, the pipeline limits a
//! batch, and replies go out as they are made.

use std::io::{self, Read};
use std::slice;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, ensure, is};
use squall_kvserver_core::command::{self, Call, Local, Spec, flag};
use squall_resp::{Frame, error};

use super::local::{
    self, changes, cluster, multi, pause, repeated, replication, scripts, sentinel, shard_reads,
};
use super::shared::NO_AUTH;
use super::{Connection, Port, Request};

/// Serves a connection until either side ends it.
pub(super) fn serve(connection: &mut Connection, reader: &mut dyn Read) -> io::Result<()> {
    while connection.begin_burst(reader)? {
        while !connection.is_closing && dispatch_next(connection) {}
        connection.end_burst();
    }
    connection.take_failure()
}

/// Handles one request, and returns whether one had arrived.
#[inline(never)] // Its frame would deepen the stack under `drain_pipeline`.
fn dispatch_next(connection: &mut Connection) -> bool {
    match connection.next_request() {
        Ok(None) => return false,
        Ok(Some(Request::Command(args))) => {
            dispatch(connection, args);
            connection.end_caching_choice();
        }
        Ok(Some(Request::Refused(_))) if !connection.is_authenticated() => {
            connection.refuse(None, NO_AUTH);
        }
        Ok(Some(Request::Refused(refusal))) => {
            let error = command::refusal_reply(&refusal, &connection.front.options().limits);
            connection.refuse(None, error.into());
        }
        Err(error) => {
            log::debug!("Redis client {} violates the protocol: {error}", connection.session.peer);
            connection.refuse(None, error!("ERR {error}"));
            connection.is_closing = true;
        }
    }
    connection.finish_wait_for_starts();
    true
}

fn dispatch(connection: &mut Connection, args: Vec<Bytes>) {
    let spec = match Spec::of(&args) {
        Ok(spec) => spec,
        Err(_) if is(&args[0], "POST") || is(&args[0], "Host:") => return cut_off_http(connection),
        Err(error) => return connection.refuse(None, error),
    };
    connection.last_command = Some(spec);
    let call = match admit(connection, spec, args) {
        Ok(call) => call,
        Err(error) => return connection.refuse(Some(spec), error),
    };
    connection.log_if_large(&call);
    if connection.transaction.is_queueing() && !spec.has(flag::IMMEDIATE) {
        return match multi::queue(connection, call) {
            Ok(()) => connection.send(Frame::status("QUEUED")),
            Err(error) => connection.refuse(Some(spec), error),
        };
    }
    if !pause::wait_while_paused(connection, &call) {
        return;
    }
    // `EXEC` shows itself after its commands.
    if !spec.is(Local::Exec) {
        connection.observe(&call);
    }
    match spec.action.local {
        Some(command) => dispatch_local(connection, command, &call),
        None => dispatch_to_store(connection, call),
    }
}

/// Checks whether the client may run this command in its present state.
fn admit(
    connection: &mut Connection,
    spec: &'static Spec,
    args: Vec<Bytes>,
) -> Result<Call, Frame> {
    let call = Call::new(spec, args)?;
    connection.authorize(&call)?;
    match connection.client.port {
        Port::Redis => cluster::refuse_slot_reads(spec)?,
        Port::Sentinel => sentinel::admit(&call)?,
        Port::Cluster => cluster::admit(connection, &call)?,
    }
    ensure!(
        !spec.has(flag::LOOPBACK) || connection.client.is_on_this_host(),
        "ERR DEBUG command not allowed. Connect from the node's own host."
    );
    let name = spec.name;
    ensure!(
        !connection.is_in_subscriber_mode() || spec.has(flag::SUBSCRIBED),
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    );
    let front = connection.front;
    // A Sentinel is a process of its own, so clients expect no `BUSY` from it.
    if connection.client.port != Port::Sentinel {
        scripts::check_busy(connection, &call)?;
    }
    replication::check_replicas(front, slice::from_ref(&call))?;
    call.check_limits(&front.options().limits)?;
    Ok(call)
}

fn dispatch_to_store(connection: &mut Connection, call: Call) {
    let checked = call.check().and_then(|()| changes::check_revision(connection, &call));
    if checked.is_ok() && shard_reads::is_limited(connection, &call) {
        return dispatch_for_cluster_client(connection, &call, shard_reads::read);
    }
    if checked.is_ok() && repeated::is_sent_to_each_primary(connection, &call) {
        return dispatch_for_cluster_client(connection, &call, repeated::execute);
    }
    if checked.is_ok() && !call.may_block() {
        return connection.add_to_pipeline(call);
    }
    connection.drain_pipeline();
    if connection.has_left() {
        return;
    }
    match checked.and_then(|()| connection.confirm_access(slice::from_ref(&call))) {
        Ok(()) => connection.run_blocking(call),
        Err(error) => {
            let error = connection.recorded(&call, error);
            connection.send(error);
        }
    }
}

/// Runs a checked call that cluster clients send to every primary.
#[inline(never)] // Its frame would deepen the stack of every connection.
fn dispatch_for_cluster_client(
    connection: &mut Connection,
    call: &Call,
    execute: fn(&mut Connection, &Call) -> Outcome,
) {
    connection.drain_pipeline();
    if connection.has_left() {
        return;
    }
    let reply = execute(connection, call).unwrap_or_else(|error| error);
    let reply = connection.recorded(call, reply);
    connection.send_reply_to(call, reply);
}

fn dispatch_local(connection: &mut Connection, command: Local, call: &Call) {
    connection.drain_pipeline();
    if connection.has_left() {
        return;
    }
    let reply = local::dispatch::run(connection, command, call);
    connection.send_reply_to(call, reply);
    connection.send_trailing();
}

/// A web page has made the browser send a request to this port. Its body must not run.
#[cold]
fn cut_off_http(connection: &mut Connection) {
    log::warn!("client {} speaks HTTP to the Redis port; disconnected", connection.session.peer);
    connection.abort();
}
