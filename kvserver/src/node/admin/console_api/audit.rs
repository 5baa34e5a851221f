//! Reports to the audit log what a user does in the console, other than commands: those run as a
//! connection, which reports them.

use std::net::SocketAddr;

use serde_json::json;
use squall_kvserver_frontend::audit::{Actor, AuditLog, Entrance, Event, Line, Outcome, printable};

use super::Action;
use crate::node::admin::http::{Response, Status};

/// Adds the line of an action of a user that has signed in. `failure` is the error response.
pub(super) fn add(
    audit: &AuditLog,
    (user, peer): (&str, SocketAddr),
    action: &Action,
    failure: Option<&Response>,
) {
    let change = |command, node| (Event::Admin, Some(command), Some(json!({ "node": node })));
    let is_forbidden = failure.is_some_and(|response| response.status == Status::Forbidden);
    let (event, command, details) = match action {
        Action::SignIn => (Event::Login, None, None),
        Action::Add { node, .. } => change("node|add", node),
        Action::Promote(node) => change("node|promote", node),
        Action::Remove(node) => change("node|remove", node),
        Action::Transfer(node) => change("transfer", node),
        Action::Backup => (Event::Export, Some("snapshot"), None),
        _ if is_forbidden => (Event::Refusal, Some("report"), None),
        _ => return,
    };
    let (event, outcome) = match failure {
        None => (event, Outcome::Ok),
        Some(_) if is_forbidden => (Event::Refusal, Outcome::Refused("NOPERM".into())),
        Some(response) => (event, Outcome::Failed(printable(response.body.as_bytes()))),
    };
    let actor = Actor::at(peer, Entrance::Console).named(Some(user.as_bytes()));
    audit.add(Line { command, details, ..Line::new(event, actor, outcome) });
}
