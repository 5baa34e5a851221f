//! Serves the requests that the console's page sends.
//!
//! Every request carries a user and a password. There are no cookies, so a browser has nothing that
//! it could send for another site.

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use squall_client::{AdminClient, AdminError};
use squall_health::{InspectRequest, Language, Reports, Window, Workload, examine};
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::tls::Stream;

use super::http::{self, Outcome, Response, Status};
use super::inspect::{inspect_all, inspect_nodes};
use super::parts::Admin;
use crate::frontend::{Addresses, ConsoleRequest, Permission};

/// For an operator's action.
const TIMEOUT: Duration = Duration::from_secs(30);
/// For a page of another node, which may be a profile.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// What the key browser sends. Other commands could block, or change the connection.
const COMMANDS: &str = "SCAN TYPE TTL EXPIRE PERSIST DEL GETRANGE SET CAS HSCAN HSET HDEL LRANGE \
    LSET RPUSH LREM SSCAN SADD SREM ZRANGE ZADD ZREM XRANGE XADD XDEL";

#[derive(Deserialize)]
struct Body {
    user: String,
    password: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    SignIn,
    /// Each character of an argument, and of a string in the reply, is one byte.
    Command {
        database: u8,
        arguments: Vec<String>,
        string_bytes_max: Option<usize>,
    },
    Report {
        window: Window,
        language: Language,
    },
    Page {
        node: NodeId,
        path: String,
    },
    Add {
        node: NodeId,
        address: String,
        redis_port: Option<u16>,
        admin_port: Option<u16>,
    },
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
    Backup,
}

impl Action {
    fn needs(&self) -> Permission {
        match self {
            Self::SignIn | Self::Command { .. } => Permission::Keys,
            Self::Report { .. } | Self::Page { .. } => Permission::Observe,
            Self::Add { .. }
            | Self::Promote(_)
            | Self::Remove(_)
            | Self::Transfer(_)
            | Self::Backup => Permission::Operate,
        }
    }
}

/// Serves one request of the page.
pub(super) fn serve(
    admin: &Admin,
    stream: &Stream,
    peer: SocketAddr,
    body: &[u8],
) -> Result<Outcome, Response> {
    let Body { user, password, action } = &serde_json::from_slice(body)
        .map_err(|error| Response::text(Status::BadRequest, error.to_string()))?;
    let request = ConsoleRequest {
        front: &admin.front_end,
        addresses: Addresses { peer, local: admin.node.admin_address() },
        user,
        password,
    };
    let permission = request.permission(action.needs()).map_err(refused)?;
    if permission < action.needs() {
        return Err(Response::text(Status::Forbidden, "NOPERM this user may not do that"));
    }
    let client_for = |what: &str| {
        log::info!("user \"{}\" at {peer} requests in the console: {what}", user.escape_debug());
        AdminClient::new(&admin.config, TIMEOUT)
    };
    let value = match action {
        Action::SignIn => json!({ "right": permission, "node_id": admin.node.id }),
        Action::Command { database, arguments, string_bytes_max } => {
            let command = parse_command(arguments)?;
            to_json(request.run(*database, &command, *string_bytes_max).map_err(refused)?)
        }
        Action::Report { window, language } => report(admin, &request, *window, *language),
        Action::Page { node, path } => page_of(admin, *node, path)?,
        Action::Add { node, address, redis_port, admin_port } => {
            let mut client = client_for(&format!("add node {node}"));
            done(client.add_at(*node, address, *redis_port, *admin_port))?
        }
        Action::Promote(node) => done(client_for(&format!("promote node {node}")).promote(*node))?,
        Action::Remove(node) => done(client_for(&format!("remove node {node}")).remove(*node))?,
        Action::Transfer(node) => {
            done(client_for(&format!("make node {node} the leader")).transfer(Some(*node)))?
        }
        Action::Backup => return send_backup(client_for("a backup"), stream),
    };
    Ok(Outcome::Respond(Response::ok("application/json", value.to_string())))
}

/// Returns the reports of all nodes, their merged workload, and the findings.
fn report(admin: &Admin, request: &ConsoleRequest, window: Window, language: Language) -> Value {
    // A user that may have been deleted sees the cluster's health, but no data.
    let hides_keys = request.may_be_revoked();
    let mut nodes: Reports = inspect_all(admin, &InspectRequest::Report(window));
    let mut workload = Workload::default();
    for report in nodes.values_mut().flatten() {
        if hides_keys {
            hide_keys(&mut report.workload);
        }
        workload.merge(&report.workload);
    }
    json!({ "nodes": nodes, "workload": workload, "findings": examine(&nodes, language) })
}

fn hide_keys(workload: &mut Workload) {
    workload.by_key = Default::default();
    for slow in &mut workload.slow {
        slow.key.clear();
    }
}

fn page_of(admin: &Admin, node: NodeId, path: &str) -> Result<Value, Response> {
    let mut pages = inspect_nodes(admin, &[node], &InspectRequest::Page(path.into()), PAGE_TIMEOUT);
    pages.remove(&node).unwrap_or(Ok(Value::Null)).map_err(failed)
}

fn parse_command(arguments: &[String]) -> Result<Vec<Vec<u8>>, Response> {
    if !arguments.first().is_some_and(|name| COMMANDS.split(' ').any(|known| known == name)) {
        return Err(failed(format!("the console runs only {COMMANDS}")));
    }
    let to_bytes = |text: &String| text.chars().map(u8::try_from).collect();
    arguments.iter().map(to_bytes).collect::<Result<_, _>>().map_err(failed)
}

fn to_json(reply: Frame) -> Value {
    match reply.expand() {
        Frame::Bulk(bytes) => bytes.iter().copied().map(char::from).collect::<String>().into(),
        Frame::Status(text) => text.into(),
        Frame::Integer(number) => number.into(),
        Frame::Array(items) => items.into_iter().map(to_json).collect(),
        _ => Value::Null,
    }
}

/// Streams a backup. If it fails midway, the browser notices that bytes are missing.
fn send_backup(mut client: AdminClient, mut stream: &Stream) -> Result<Outcome, Response> {
    stream.socket().set_write_timeout(Some(TIMEOUT)).map_err(failed)?;
    let mut body = stream;
    let mut has_begun = false;
    // The first progress comes before the first byte, and has the length.
    let result = client.backup(None, &mut body, |progress| {
        if has_begun {
            return true;
        }
        has_begun = true;
        let head = http::head(Status::Ok, "application/octet-stream", progress.total_bytes);
        stream.write_all(head.as_bytes()).is_ok()
    });
    match result {
        Err(error) if !has_begun => Err(failed(error)),
        _ => Ok(Outcome::Streamed),
    }
}

/// Converts the result of an action that has nothing to show.
fn done<T>(result: Result<T, AdminError>) -> Result<Value, Response> {
    result.map(|_| Value::Null).map_err(failed)
}

/// Converts an error reply by its code, which is its first word.
fn refused(error: Frame) -> Response {
    let Frame::Error(text) = error else { return failed("refused") };
    match text.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => Response::text(Status::Unauthorized, text),
        _ => failed(text),
    }
}

fn failed(error: impl ToString) -> Response {
    Response::text(Status::Conflict, error.to_string())
}
