//! Serves the requests that the console's page sends.
//!
//! Every request carries a user and a password. There are no cookies, so a browser has nothing that
//! it could send for another site.

mod audit;
mod backup;
mod commands;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use squall_client::{AdminClient, AdminError};
use squall_health::{
    InspectError, InspectRequest, Language, Report, Reports, Span, Summary, Window, Workload,
    examine, latest_archives, newest_overview,
};
use squall_kvserver_frontend::{Addresses, ConsoleRequest, Permission, Port};
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::tls::Stream;

use self::commands::{Command, Facts, Line};
use super::history::{Week, step_ms};
use super::http::{Outcome, Response, Status};
use super::inspect::{inspect_all, inspect_nodes};
use super::parts::Admin;

/// The timeout of an operator's action.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for fetching a page of another node, which may be a profile.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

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
    Command(Command),
    Facts(Facts),
    Line(Line),
    Syntax,
    History { period_ms: u64 },
    Availability { period_ms: u64 },
    Report { window: Window, language: Language },
    Page { node: NodeId, path: String },
    Add { node: NodeId, address: String, redis_port: Option<u16>, admin_port: Option<u16> },
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
    Backup,
}

impl Action {
    fn needs(&self) -> Permission {
        match self {
            Self::SignIn | Self::Command(_) | Self::Facts(_) | Self::Line(_) | Self::Syntax => {
                Permission::Keys
            }
            Self::Report { .. }
            | Self::History { .. }
            | Self::Availability { .. }
            | Self::Page { .. } => Permission::Observe,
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
        addresses: Addresses {
            peer,
            local: admin.own_config.admin_address(),
            port: Port::Redis,
            socket_path: None,
        },
        user,
        password,
    };
    let permission = request.permission(action.needs()).map_err(refused)?;
    let result = act(admin, stream, &request, permission, action);
    if let Some(log) = &admin.node.front_state.audit {
        audit::add(log, (user, peer), action, result.as_ref().err());
    }
    result
}

/// Serves the action of a user that has signed in.
fn act(
    admin: &Admin,
    stream: &Stream,
    request: &ConsoleRequest,
    permission: Permission,
    action: &Action,
) -> Result<Outcome, Response> {
    let (user, peer) = (request.user, request.addresses.peer);
    if permission < action.needs() {
        return Err(Response::text(Status::Forbidden, "NOPERM this user may not do that"));
    }
    let client_for = |what: &str| {
        log::info!("user \"{}\" at {peer} requests in the console: {what}", user.escape_debug());
        AdminClient::new(&admin.config, TIMEOUT)
    };
    let value = match action {
        Action::SignIn => json!({ "right": permission, "node_id": admin.node.id }),
        Action::Command(command) => command.run(request)?,
        Action::Facts(facts) => facts.read(request)?,
        Action::Line(line) => line.run(request)?,
        Action::Syntax => commands::syntax(),
        Action::History { period_ms } => history(admin, *period_ms),
        Action::Availability { period_ms } => availability(admin, *period_ms),
        Action::Report { window, language } => report(admin, request, *window, *language),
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
        Action::Backup => return backup::send(client_for("a backup"), stream),
    };
    Ok(Outcome::Respond(Response::ok("application/json", value.to_string())))
}

/// Returns the reports of all nodes, their merged workload and archives, the findings, and the
/// balancer's overview.
fn report(admin: &Admin, request: &ConsoleRequest, window: Window, language: Language) -> Value {
    // A user that may have been deleted sees the cluster's health, but no data.
    let hides_keys = request.may_be_revoked();
    let mut nodes: Reports = inspect_all(admin, &InspectRequest::Report(window));
    let mut workload = Workload::default();
    for report in nodes.values_mut().flatten() {
        if hides_keys {
            hide_keys(&mut report.workload);
            for replica in report.partitions.iter_mut().flat_map(|it| &mut it.node.replicas) {
                replica.contended = None;
                replica.stranded.iter_mut().for_each(|lock| lock.keys = vec!["…".into()]);
            }
        }
        workload.merge(&report.workload);
    }
    let statuses = Vec::from_iter(nodes.values().flatten().map(Report::node_status));
    let is_split = admin.partitions.table.routes().is_split();
    // No report has one while the root has no leader.
    let overview =
        newest_overview(&nodes).cloned().or_else(|| is_split.then(|| admin.partitions.overview()));
    json!({
        "nodes": nodes,
        "overview": overview,
        "workload": workload,
        "findings": examine(&nodes, language),
        "archives": latest_archives(&statuses),
    })
}

fn hide_keys(workload: &mut Workload) {
    workload.large_busy_key = None;
    workload.by_key = Default::default();
    for slow in &mut workload.slow {
        slow.key.clear();
    }
}

/// Returns what each node has stored of the period.
fn history(admin: &Admin, period_ms: u64) -> Value {
    let nodes = inspect_all::<Week>(admin, &InspectRequest::History(period_ms));
    json!({ "nodes": nodes, "step_ms": step_ms(period_ms) })
}

/// Returns the figures of `kvctl status --since`, and the spans behind them.
fn availability(admin: &Admin, period_ms: u64) -> Value {
    let nodes: BTreeMap<_, Result<Vec<Span>, InspectError>> =
        inspect_all(admin, &InspectRequest::Availability(period_ms));
    let records = nodes.iter().filter_map(|(id, spans)| Some((*id, spans.as_deref().ok()?)));
    json!({ "summary": Summary::of(&records.collect(), period_ms), "nodes": nodes })
}

fn page_of(admin: &Admin, node: NodeId, path: &str) -> Result<Value, Response> {
    let mut pages = inspect_nodes(admin, &[node], &InspectRequest::Page(path.into()), PAGE_TIMEOUT);
    pages.remove(&node).unwrap_or(Ok(Value::Null)).map_err(failed)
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
