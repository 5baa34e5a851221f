//! The current IP addresses of the members' host names, for status pages and member lists.
//!
//! The address that a node has found for itself at startup may be missing or stale: a pod starts
//! before its name is published. Connections do not use this table, and resolve the name each time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::executor::Executor;
use crate::config::MemberAddress;

/// How soon a name without an address is resolved again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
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
    pub fn update(&self, mut member: MemberAddress) -> MemberAddress {
        if let Some(resolved) = member.name.as_ref().and_then(|name| self.get(name)) {
            member.node.ip = resolved.ip;
        }
        member
    }

    fn refresh(&self, member: &MemberAddress) {
        let Some(name) = &member.name else { return };
        if self.get(name).is_some_and(|resolved| resolved.at.elapsed() < REFRESH_INTERVAL) {
            return;
        }
        if let Some(found) = member.rpc_endpoint().resolve().unwrap_or_default().first() {
            self.table().insert(name.clone(), Resolved { ip: found.ip(), at: Instant::now() });
        }
    }

    fn get(&self, name: &str) -> Option<Resolved> {
        self.table().get(name).copied()
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<String, Resolved>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs until the group stops. It has its own task, because a resolver can take many seconds.
pub(super) fn run(Executor { group, peers, .. }: &Executor) {
    while let Some(status) = group.status() {
        let members = status.raft.membership.ids().chain([group.id()]);
        members.filter_map(|id| peers.address(id)).for_each(|member| peers.names.refresh(&member));
        std::thread::sleep(RETRY_INTERVAL);
    }
}
