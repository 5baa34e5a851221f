//! Knows where clients reach each member, and which members are up. The Sentinel port and the
//! cluster port report it.
//!
//! Only a node's own file is sure to have its announced addresses: members may join later. So
//! nodes exchange a [`Report`] in a probe, outside the log. A node with neither those ports nor a
//! site probes only while a partition has no leader.
//!
//! | file | job |
//! |---|---|
//! | `health.rs` | Decides whether another node would serve the clients better. |
//! | `sentinel_events.rs` | Publishes failures and new masters at the Sentinel port. |

mod health;
mod sentinel_events;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use squall_api::partitions::GroupId;
use squall_client::config::{ConfigFile, FollowerRole, MemberAddress, NodeSettings};
use squall_hook::spawn_named;
use squall_kvserver_frontend::{
    Claim, ClientAddresses, Leaders, LedSlots, Member, OwnSlots, Topology,
};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, RpcError, StatusCode, UNTRACED};

use self::sentinel_events::Announced;
use super::context::NodeContext;
use super::request::GroupHandle;
use super::routing::RoutingTable;
use super::shared::Shared;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a request checks whether the election has ended.
const ELECTION_POLL: Duration = Duration::from_millis(20);
/// For how long the reports say that a client has read the slots: several probes.
const MAP_NOTICE: Duration = Duration::from_secs(2);

/// The request and the response of a probe, as JSON.
#[derive(Clone, Serialize, Deserialize)]
struct Report {
    addresses: ClientAddresses,
    /// With partitions, the sum of their applied indexes.
    applied_index: u64,
    is_stopping: bool,
    /// The number of partitions whose leaders the node does not reach; `None` from an earlier
    /// release.
    #[serde(default)]
    leaderless: Option<usize>,
    /// The applied index of each partition that the node knows.
    #[serde(default)]
    applied: Vec<(GroupId, u64)>,
    #[serde(default)]
    claims: Vec<Claim>,
    /// A client has read the slots within [`MAP_NOTICE`].
    #[serde(default)]
    has_served_map: bool,
}

impl Report {
    fn of_earlier_release(addresses: ClientAddresses) -> Self {
        Self {
            addresses,
            applied_index: 0,
            is_stopping: false,
            leaderless: None,
            applied: Vec::new(),
            claims: Vec::new(),
            has_served_map: false,
        }
    }
}

/// What the probes have shown of a peer.
#[derive(Default)]
struct Peer {
    /// The latest one, which outlasts a failure.
    report: Option<Report>,
    /// When the latest probe began, if it has succeeded.
    up_at: Option<Instant>,
}

impl Peer {
    /// Returns the report of a peer that is up.
    fn current(&self) -> Option<&Report> {
        self.up_at.and(self.report.as_ref())
    }
}

pub(super) struct Directory {
    node: Arc<NodeContext>,
    /// The handles of the root group's replica.
    root: Arc<Shared>,
    table: Arc<RoutingTable>,
    own: ClientAddresses,
    cluster_id: String,
    sentinel_name: String,
    leader_wait: Duration,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    shows_replica_role: bool,
    announced: Mutex<Announced>,
    claims: Mutex<Vec<Claim>>,
    map_served_at: Mutex<Option<Instant>>,
    /// The latest rounds in which another node would have served better.
    outdone_rounds: AtomicU32,
    /// The partitions whose loss was lasting in the latest round.
    long_lost: Mutex<Vec<GroupId>>,
}

impl Directory {
    pub fn new(table: Arc<RoutingTable>, config: &ConfigFile, own: &MemberAddress) -> Self {
        let settings = config.server.nodes.get(&table.node.id).cloned().unwrap_or_default();
        Self {
            own: announced_addresses(own, settings),
            cluster_id: config.cluster.settings.cluster_id_short(),
            sentinel_name: config.server.sentinel_name.clone(),
            leader_wait: Duration::from_millis(config.cluster.settings.no_leader_wait_ms),
            peers: Mutex::default(),
            shows_replica_role: config.server.follower_role == FollowerRole::Replica,
            announced: Mutex::default(),
            claims: Mutex::default(),
            map_served_at: Mutex::default(),
            long_lost: Mutex::default(),
            outdone_rounds: AtomicU32::new(0),
            node: table.node.clone(),
            root: table.root().shared.clone(),
            table,
        }
    }

    /// Returns the view as of the latest probes.
    pub fn topology(&self) -> Topology {
        self.topology_with(|_| true)
    }

    /// As [`Self::topology`], which names only leaders that are `is_fit`.
    fn topology_with(&self, is_fit: impl Fn(NodeId) -> bool) -> Topology {
        let membership = self.node.members.get();
        let members: Vec<_> = membership.ids().filter_map(|id| self.member(id)).collect();
        let is_up = |id: &NodeId| members.iter().any(|member| member.id == *id && member.is_up);
        let is_named = |id: &NodeId| is_up(id) && is_fit(*id);
        let is_cut_off = self.leader_loss().is_some();
        let partitions = self.table.routes().slot_ranges(0).map(|(slots, group)| {
            let handle = self.table.of(group);
            let (term, leader) = handle.leadership();
            let is_lost = !is_cut_off && handle.leader_loss().is_some();
            LedSlots {
                slots,
                term,
                leader_id: leader.filter(|id| !is_lost && is_named(id)),
                is_lost,
            }
        });
        Topology {
            cluster_id: self.cluster_id.clone(),
            sentinel_name: self.sentinel_name.clone(),
            own_id: self.node.id,
            term: self.root.group.soft_state().term,
            leader_id: self.groups().filter_map(GroupHandle::leader).find(is_named),
            partitions: partitions.collect(),
            quorum: membership.ids().filter(|id| membership.is_voter(*id)).count() / 2 + 1,
            members,
        }
    }

    /// Returns the root, and then the partitions.
    fn groups(&self) -> impl Iterator<Item = &GroupHandle> {
        let partitions = self.table.serving().filter(|handle| !handle.group_id().is_root());
        std::iter::once(self.table.root_handle()).chain(partitions)
    }

    /// Returns a view whose leaders have responded after `since`. It lacks some of `leaders` only
    /// if waiting was in vain.
    ///
    /// A client that asks has often just lost its connection. Naming the dead leader again would
    /// send it into its backoff, so this waits for the election.
    ///
    /// # Blocking
    /// For up to `leader_wait_timeout_ms`, but only while a majority is up.
    pub fn confirmed_topology(&self, leaders: Leaders, since: Instant) -> Topology {
        loop {
            let confirmed = self.confirm(leaders, since);
            let topology = self.topology_with(|id| confirmed.contains(&id));
            let is_electing = |led: &&LedSlots| led.leader_id.is_none() && !led.is_lost;
            let mut electing = topology.partitions.iter().filter(is_electing);
            let is_complete = match leaders {
                Leaders::Any => topology.leader_id.is_some(),
                Leaders::OfSlot(slot) => !electing.any(|led| led.slots.contains(&slot)),
                Leaders::OfAllSlots => electing.next().is_none(),
            };
            match leaders {
                Leaders::Any => self.announced.lock().masters.extend(topology.leader_id),
                Leaders::OfAllSlots => *self.map_served_at.lock() = Some(Instant::now()),
                Leaders::OfSlot(_) => {}
            }
            let can_elect = || self.node.members.get().has_quorum(|id| self.is_up(id));
            let is_stopping = self.node.is_stopping();
            if is_complete || !can_elect() || is_stopping || since.elapsed() >= self.leader_wait {
                return topology;
            }
            std::thread::sleep(ELECTION_POLL);
        }
    }

    /// Returns those of `leaders` that have responded after `since`. It probes each at most once.
    /// Only a probe that fails ends the quiescence of a group.
    fn confirm(&self, leaders: Leaders, since: Instant) -> Vec<NodeId> {
        let routes = self.table.routes();
        let of_group = |group| self.table.of(group);
        let groups: Vec<&GroupHandle> = match leaders {
            Leaders::Any => self.groups().collect(),
            Leaders::OfSlot(slot) => vec![of_group(routes.partition(0, slot).group)],
            Leaders::OfAllSlots => {
                routes.slot_ranges(0).map(|(_, group)| of_group(group)).collect()
            }
        };
        let (mut asked, mut confirmed) = (BTreeSet::new(), Vec::new());
        for handle in groups.into_iter().filter(|handle| handle.leader_loss().is_none()) {
            if planted(Bug::TopologyDeposes) {
                handle.unquiesce();
            }
            if let Some(leader) = handle.leader()
                && asked.insert(leader)
                // After a switch it leads only until the new site has taken over.
                && !self.node.sites.is_standby(leader)
                && self.is_up_after(leader, since)
            {
                confirmed.push(leader);
                if let Leaders::Any = leaders {
                    break;
                }
            }
        }
        confirmed
    }

    /// Responds to the probe of another node. Its report makes a node known as soon as it starts.
    pub fn serve_probe(&self, from: NodeId, request: &[u8]) -> Bytes {
        self.record(from, serde_json::from_slice(request).ok(), Instant::now());
        self.encoded_report()
    }

    /// Runs the rounds of probes until the root group has stopped.
    pub fn run(self: &Arc<Self>) {
        // A follower or a standby node may name the leader in `ROLE`.
        let needs_addresses =
            self.own.sentinel_port.or(self.own.cluster_port).is_some() || self.shows_replica_role;
        while self.root.is_running() {
            let has_probed = needs_addresses
                || self.node.sites.of(self.node.id).is_some()
                || self.table.lost().next().is_some();
            if has_probed {
                self.probe_all();
            }
            std::thread::sleep(PROBE_INTERVAL);
            self.check_health(has_probed);
            if self.own.sentinel_port.is_some() {
                self.publish_sentinel_events();
            }
            if self.own.cluster_port.is_some() {
                self.follow_shards();
            }
        }
    }

    fn probe_all(self: &Arc<Self>) {
        for id in self.node.members.get().ids().filter(|id| *id != self.node.id) {
            let directory = Arc::clone(self);
            // In parallel, because a frozen peer takes the whole timeout.
            spawn_named(format!("probe-{id}"), move || directory.probe(id));
        }
    }

    /// Renews this node's claims, and the slots of its subscribers at the cluster port.
    fn follow_shards(&self) {
        let topology = self.topology();
        let is_map_in_use = self.has_served_map_lately()
            || self.peers.lock().values().filter_map(Peer::current).any(|it| it.has_served_map);
        let Some(own) = OwnSlots::of(&topology) else { return };
        let claims = topology.own_claims(is_map_in_use);
        *self.claims.lock() = claims;
        self.node.front_state.follow_slots((topology.partitions.len() > 1).then_some(own));
    }

    fn has_served_map_lately(&self) -> bool {
        self.map_served_at.lock().is_some_and(|at| at.elapsed() < MAP_NOTICE)
    }

    fn member(&self, id: NodeId) -> Option<Member> {
        let Report { addresses, applied_index, claims, .. } = if id == self.node.id {
            self.own_report()
        } else {
            self.peers.lock().get(&id)?.report.clone()?
        };
        Some(Member {
            id,
            addresses,
            is_up: self.is_up(id),
            is_standby: self.node.sites.is_standby(id),
            applied_index,
            claims,
        })
    }

    fn is_up(&self, id: NodeId) -> bool {
        if id == self.node.id {
            return !self.node.is_stopping();
        }
        self.up_at(id).is_some()
    }

    fn up_at(&self, id: NodeId) -> Option<Instant> {
        self.peers.lock().get(&id)?.up_at
    }

    /// Probes a member, unless a probe after `since` has succeeded.
    fn is_up_after(&self, id: NodeId, since: Instant) -> bool {
        if id != self.node.id && self.up_at(id).is_none_or(|at| at < since) {
            self.probe(id);
        }
        self.is_up(id)
    }

    fn probe(&self, id: NodeId) {
        let began = Instant::now();
        let report = self.request_report(id, PROBE_TIMEOUT);
        if report.is_none() {
            let led = self.groups().filter(|handle| handle.leader() == Some(id));
            led.for_each(GroupHandle::unquiesce);
        }
        self.record(id, report, began);
    }

    fn request_report(&self, id: NodeId, timeout: Duration) -> Option<Report> {
        let client = self.node.peers.client(id)?;
        let request = self.encoded_report();
        match client.call_while(Method::KV_PROBE, request, timeout, UNTRACED, &|| true) {
            Ok(response) => serde_json::from_slice(&response).ok(),
            // An earlier release has only the Redis port, at its own address.
            Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {
                let address = self.node.peers.address(id)?;
                let addresses = announced_addresses(&address, NodeSettings::default());
                Some(Report::of_earlier_release(addresses))
            }
            Err(_) => None,
        }
    }

    /// Records the outcome of a probe that `began` then.
    fn record(&self, id: NodeId, report: Option<Report>, began: Instant) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        if peer.up_at.is_some_and(|at| at > began) {
            // A later probe has overtaken it.
            return;
        }
        peer.up_at = report.as_ref().is_some_and(|report| !report.is_stopping).then_some(began);
        if report.is_some() {
            peer.report = report;
        }
    }

    fn own_report(&self) -> Report {
        let state = &self.node.front_state;
        let groups = self.table.routes().groups();
        let applied = Vec::from_iter(groups.map(|group| (group, state.applied_index(group))));
        Report {
            addresses: self.own.clone(),
            applied_index: applied.iter().map(|(_, index)| index).sum(),
            applied,
            is_stopping: state.is_stopping(),
            leaderless: Some(self.table.serving().filter(|it| !it.has_live_leader()).count()),
            claims: self.claims.lock().clone(),
            has_served_map: self.has_served_map_lately(),
        }
    }

    fn encoded_report(&self) -> Bytes {
        serde_json::to_vec(&self.own_report()).expect("a report has no map that could fail").into()
    }
}

/// Prefers a node's name to its IP address, which may change, and which its certificate may lack.
fn announced_addresses(address: &MemberAddress, settings: NodeSettings) -> ClientAddresses {
    let own_host = || address.name.clone().unwrap_or_else(|| address.node.ip.to_string());
    ClientAddresses {
        host: settings.announce_ip.unwrap_or_else(own_host),
        redis_port: settings.announce_redis_port.unwrap_or(address.node.redis_port),
        sentinel_port: settings.announce_sentinel_port.or(settings.sentinel_port),
        cluster_port: settings.announce_cluster_port.or(settings.cluster_port),
    }
}
