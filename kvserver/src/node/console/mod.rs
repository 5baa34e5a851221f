//! The console: its page, which `page/` has in parts, and the requests that the page sends.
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
use squall_resp::Frame;
use squall_rpc::tls::Stream;

use super::admin::Admin;
use super::http::{self, Response};
use crate::frontend::{Addresses, ConsoleRequest, Permission};

const TIMEOUT: Duration = Duration::from_secs(30);
/// What the key browser sends. Other commands could block, or change the connection.
const COMMANDS: &str = "SCAN TYPE TTL EXPIRE PERSIST DEL GETRANGE SET CAS HSCAN HSET HDEL LRANGE \
    LSET RPUSH LREM SSCAN SADD SREM ZRANGE ZADD ZREM XRANGE XADD XDEL";
const SCRIPT: &str = concat!(
    include_str!("page/chinese.js"),
    include_str!("page/elements.js"),
    include_str!("page/chart.js"),
    include_str!("page/cluster.js"),
    include_str!("page/keys.js"),
    include_str!("page/fibers.js"),
    include_str!("page/main.js"),
);

#[derive(Deserialize)]
struct Request {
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
        node: u64,
        path: String,
    },
    Add {
        node: u64,
        address: String,
        redis_port: Option<u16>,
        admin_port: Option<u16>,
    },
    Promote(u64),
    Remove(u64),
    Transfer(u64),
    Backup,
}

pub(super) fn page() -> Response {
    let (Ok(high), Ok(low)) = (getrandom::u64(), getrandom::u64()) else {
        return failed("the system has no random numbers");
    };
    let body = include_str!("page/index.html")
        .replace("NONCE", &format!("{high:016x}{low:016x}"))
        .replace("STYLE", include_str!("page/style.css"))
        .replace("SCRIPT", SCRIPT);
    Response { status: "200 OK", content_type: "text/html; charset=utf-8", body }
}

/// Serves one request of the page. `None`: the response has been written to `stream`.
pub(super) fn serve(
    admin: &Admin,
    stream: &Stream,
    peer: SocketAddr,
    body: &[u8],
) -> Result<Option<Response>, Response> {
    let Request { user, password, action } = &serde_json::from_slice(body)
        .map_err(|error| Response::text("400 Bad Request", error.to_string()))?;
    let request = ConsoleRequest {
        front: &admin.front_end,
        addresses: Addresses { peer, local: admin.node.admin_address() },
        user,
        password,
    };
    let needed = match action {
        Action::SignIn | Action::Command { .. } => Permission::Keys,
        Action::Report { .. } | Action::Page { .. } => Permission::Observe,
        _ => Permission::Operate,
    };
    let permission = request.permission(needed).map_err(refused)?;
    if permission < needed {
        return Err(Response::text("403 Forbidden", "NOPERM this user may not do that"));
    }
    let operator = |what: String| {
        log::info!("user \"{}\" at {peer} requests in the console: {what}", user.escape_debug());
        AdminClient::new(&admin.config, TIMEOUT)
    };
    let done = |result: Result<_, AdminError>| result.map(|_| Value::Null).map_err(failed);
    let value = match action {
        Action::SignIn => json!({ "right": permission, "node_id": admin.node.id }),
        Action::Command { database, arguments, string_bytes_max } => {
            run(&request, *database, arguments, *string_bytes_max)?
        }
        Action::Report { window, language } => {
            let may_be_revoked = request.may_be_revoked();
            let mut nodes: Reports = admin.inspect_all(&InspectRequest::Report(*window));
            if may_be_revoked {
                nodes.values_mut().flatten().for_each(|report| hide_keys(&mut report.workload));
            }
            let mut workload = Workload::default();
            nodes.values().flatten().for_each(|report| workload.merge(&report.workload));
            json!({ "nodes": nodes, "workload": workload, "findings": examine(&nodes, *language) })
        }
        Action::Page { node, path } => {
            let pages =
                admin.inspect_nodes(vec![*node], &InspectRequest::Page(path.clone()), 2 * TIMEOUT);
            pages.into_values().next().transpose().map_err(failed)?.unwrap_or_default()
        }
        Action::Add { node, address, redis_port, admin_port } => done(
            operator(format!("add node {node}")).add_at(*node, address, *redis_port, *admin_port),
        )?,
        Action::Promote(node) => done(operator(format!("promote node {node}")).promote(*node))?,
        Action::Remove(node) => done(operator(format!("remove node {node}")).remove(*node))?,
        Action::Transfer(node) => {
            done(operator(format!("make node {node} the leader")).transfer(Some(*node)))?
        }
        Action::Backup => return send_backup(operator("a backup".into()), stream).map(|()| None),
    };
    Ok(Some(Response {
        status: "200 OK",
        content_type: "application/json",
        body: value.to_string(),
    }))
}

fn hide_keys(workload: &mut Workload) {
    workload.by_key = Default::default();
    workload.slow.iter_mut().for_each(|slow| slow.key.clear());
}

fn run(
    request: &ConsoleRequest,
    database: u8,
    arguments: &[String],
    string_bytes_max: Option<usize>,
) -> Result<Value, Response> {
    if !arguments.first().is_some_and(|name| COMMANDS.split(' ').any(|known| known == name)) {
        return Err(failed(format!("the console runs only {COMMANDS}")));
    }
    let bytes = |text: &String| text.chars().map(u8::try_from).collect();
    let command: Vec<_> = arguments.iter().map(bytes).collect::<Result<_, _>>().map_err(failed)?;
    request.run(database, &command, string_bytes_max).map(to_json).map_err(refused)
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
fn send_backup(mut operator: AdminClient, mut stream: &Stream) -> Result<(), Response> {
    stream.socket().set_write_timeout(Some(TIMEOUT)).map_err(failed)?;
    let (mut body, mut has_begun) = (stream, false);
    let result = operator.backup(None, &mut body, |progress| {
        let head = http::head("200 OK", "application/octet-stream", progress.total_bytes);
        std::mem::replace(&mut has_begun, true) || stream.write_all(head.as_bytes()).is_ok()
    });
    if has_begun { Ok(()) } else { result.map(drop).map_err(failed) }
}

fn refused(error: Frame) -> Response {
    let Frame::Error(text) = error else { return failed("refused") };
    match text.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => Response::text("401 Unauthorized", text),
        _ => failed(text),
    }
}

fn failed(error: impl ToString) -> Response {
    Response::text("409 Conflict", error.to_string())
}
