//! Decides who may use the admin port. The console checks its users itself.

use std::net::IpAddr;

use squall_client::config::{Settings, Transition};
use squall_kvserver_frontend::protected_mode_refusal;
use squall_raft::core::types::NodeId;

use super::http::{Request, Response, Status};

/// Fails with the response that refuses a request to node `id`.
pub(super) fn check(
    settings: &Settings,
    transition: &Transition,
    id: NodeId,
    peer: IpAddr,
    request: &Request,
) -> Result<(), Response> {
    let passwords: Vec<_> = settings.password.iter().chain(&transition.passwords).collect();
    if protected_mode_refusal(peer, !passwords.is_empty()).is_some() {
        let reason = "without a password only this machine may connect\n";
        return Err(Response::text(Status::Forbidden, reason));
    }
    if let Some(presented) = &request.bearer
        && passwords.iter().any(|password| password.matches(presented))
    {
        return Ok(());
    }
    if !peer.to_canonical().is_loopback() {
        // The console's page has no data, and its requests name a user.
        if request.path == "/" || request.body.is_some() {
            return Ok(());
        }
        let remedy = "from another machine send `Authorization: Bearer …` with the password\n";
        return Err(Response::text(Status::Unauthorized, remedy));
    }
    // A web page whose name points at this machine could read the response (DNS rebinding).
    if request.host_name.as_ref().is_some_and(|name| !is_own_name(settings, id, name)) {
        let remedy =
            "Host is not a name of this node; use its address, or add the name to admin_hosts\n";
        return Err(Response::text(Status::Forbidden, remedy));
    }
    Ok(())
}

fn is_own_name(settings: &Settings, id: NodeId, name: &str) -> bool {
    let is_name =
        |own: &str| own.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    let mut configured = settings.admin_hosts.iter().chain(settings.host_names.get(&id));
    is_name("localhost") || configured.any(|own| is_name(own))
}
