//! The current IP addresses of the members' host names, for status pages and member lists.
//!
//! The address that a node has found for itself at startup may be missing or stale: a pod starts
//! before its name is published. Connections do not use this table, and resolve the name each time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_client::config::MemberAddress;

/// How long an address is used before its name is resolved again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Names(Mutex<BTreeMap<String, Resolved>>);

#[derive(Clone, Copy)]
struct Resolved {
    ip: IpAddr,
    at: Instant,
}

impl Names {
    /// Replaces the IP address by the latest that the member's name had.
    pub fn with_current_ip(&self, mut member: MemberAddress) -> MemberAddress {
        if let Some(resolved) = member.name.as_ref().and_then(|name| self.get(name)) {
            member.node.ip = resolved.ip;
        }
        member
    }

    /// Resolves the member's name, unless its address is recent. Blocks for the resolver.
    pub fn refresh(&self, member: &MemberAddress) {
        let Some(name) = &member.name else { return };
        if self.get(name).is_some_and(|resolved| resolved.at.elapsed() < REFRESH_INTERVAL) {
            return;
        }
        if let Some(found) = member.rpc_endpoint().resolve().unwrap_or_default().first() {
            self.0.lock().insert(name.clone(), Resolved { ip: found.ip(), at: Instant::now() });
        }
    }

    fn get(&self, name: &str) -> Option<Resolved> {
        self.0.lock().get(name).copied()
    }
}
