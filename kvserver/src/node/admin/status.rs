//! Collects the `/status` page.

use squall_api::partitions::GroupId;
use squall_api::status::{
    Addresses, MemberStatus, NodeStatus, PartitionStatus, PeerProgress, RaftStatus,
};
use squall_client::config::NodeConfig;
use squall_raft::core::types::NodeId;
use squall_raft::core::{Member, PeerRole, PeerStatus, ProgressState};
use squall_raft::group::GroupStatus;

use super::parts::Admin;
use super::totals::{self, Groups};
use crate::node::cluster::{Lag, is_clock_off, reported_peer_role};
use crate::node::context::NodeContext;
use crate::node::request::Replica;
use crate::node::shared::{Shared, reported_role};

pub(super) fn collect(admin: &Admin) -> NodeStatus {
    let shared = &*admin.root;
    let NodeContext { id, peers, origins, clock, .. } = &*admin.node;
    let gauges = &shared.gauges;
    let table = &*admin.partitions.table;
    let settings = &admin.config.settings;
    let machine = table.machine_stats();
    let clock_offset_ms = shared.clock_offset_ms();
    // By now the node's host name may resolve to another address than the configuration has.
    let own = peers.address(*id).map_or_else(|| admin.own_config.clone(), |own| own.node);
    let derived_cluster_id =
        settings.cluster_id_is_derived.then(|| format!("{:032x}", settings.cluster_id));
    let status = NodeStatus {
        cluster_id: settings.cluster_id_short(),
        derived_cluster_id,
        node_id: *id,
        version: env!("CARGO_PKG_VERSION").into(),
        process_id: std::process::id(),
        uptime_seconds: admin.started.elapsed().as_secs(),
        addresses: Some(Addresses {
            rpc: own.rpc_address(),
            redis: own.redis_address(),
            admin: own.admin_address(),
        }),
        site: shared.node.sites.of(*id),
        clients: admin.front_end.clients().connected() as u64,
        keys: machine.keys,
        expiring_keys: machine.expiring_keys,
        store_bytes: machine.store_bytes,
        sessions: machine.sessions,
        read_only: gauges.is_read_only(),
        feature_level: gauges.level(),
        feature_level_max: settings.feature_level_max,
        clock_offset_ms,
        clock_is_off: is_clock_off(clock_offset_ms),
        clock_jumps: clock.jumps(),
        scrubs: totals::sum(table, totals::scrubs),
        damaged_files: totals::sum(table, totals::damaged_files),
        check: gauges.checks.requested(),
        comparison: admin.partitions.comparisons(GroupId::ROOT).latest(),
        repaired: totals::was_repaired(table),
        origin: origins.own().map(|origin| origin.to_string()),
        takeovers: shared.node.origins.takeovers(),
        refused_nodes: origins.refused(),
        archives: admin.history.archives(shared.cluster_time_ms()),
        tiers: shared.node.gauges.tiers.status(),
        ..NodeStatus::default()
    };
    // This waits for the Raft loops.
    let groups = Groups::read(table);
    let root = groups.status_of(table.root());
    let partitions = table.root_and_partitions().skip(1);
    let describe = |own: &Replica| Some(partition_status(admin, own, groups.status_of(own)?));
    NodeStatus {
        role: reported_role(root),
        raft: root.map(|status| raft_status(shared, status, &groups)),
        partitions: partitions.filter_map(|replica| describe(&replica)).collect(),
        ..status
    }
}

fn partition_status(admin: &Admin, replica: &Replica, status: &GroupStatus) -> PartitionStatus {
    let Shared { partition, group, gauges, .. } = &*replica.shared;
    let machine = gauges.stats();
    PartitionStatus {
        group: partition.group.into(),
        scope: partition.scope.to_string(),
        term: status.raft.term,
        leader: replica.shared.unless_lost(status.raft.leader),
        commit: status.raft.committed,
        applied: status.raft.applied,
        keys: machine.keys,
        store_bytes: machine.store_bytes,
        log_bytes: status.log_disk_bytes,
        snapshot_bytes: group.snapshot_disk_bytes(),
        check: gauges.checks.requested(),
        comparison: admin.partitions.comparisons(partition.group).latest(),
    }
}

fn raft_status(shared: &Shared, status: &GroupStatus, groups: &Groups) -> RaftStatus {
    let raft = &status.raft;
    let member = |(id, member, role)| member_status(shared, id, member, role);
    RaftStatus {
        term: raft.term,
        leader: shared.unless_lost(raft.leader),
        commit: raft.committed,
        applied: raft.applied,
        persisted: raft.persisted,
        first_index: raft.first_index,
        last_index: raft.last_index,
        snapshot_index: raft.snapshot.index,
        snapshot_running: groups.is_snapshot_running(),
        log_bytes: groups.log_bytes(),
        snapshot_bytes: groups.snapshot_bytes(),
        disk_full: groups.is_disk_full(),
        proposal_bytes: groups.proposal_bytes(),
        peers: raft.peers.iter().map(peer_progress).collect(),
        members: raft.membership.iter().map(member).collect(),
        transfer_to: raft.transfer,
    }
}

fn peer_progress(peer: &PeerStatus) -> PeerProgress {
    PeerProgress {
        node_id: peer.id,
        matched: peer.matched,
        next: peer.next,
        state: match peer.state {
            ProgressState::Probe => "probe".into(),
            ProgressState::Replicate => "replicate".into(),
            ProgressState::Snapshot { index } => format!("snapshot {{ index: {index} }}"),
        },
        recently_active: peer.recent_active,
    }
}

fn member_status(shared: &Shared, id: NodeId, member: &Member, role: PeerRole) -> MemberStatus {
    let address = shared.peers.address(id);
    let node = address.as_ref().map(|address| &address.node);
    let lag = shared.reported_lag(id);
    MemberStatus {
        node_id: id,
        peer_role: reported_peer_role(role),
        part: reported_peer_role(role),
        incarnation: format!("{:016x}", member.incarnation),
        rpc: node.map(NodeConfig::rpc_address),
        redis: node.map(NodeConfig::redis_address),
        admin: node.map(NodeConfig::admin_address),
        host: address.and_then(|address| address.name),
        site: shared.node.sites.of(id),
        standby: shared.node.sites.is_standby(id),
        lag_ms: lag.and_then(Lag::bound).map(|lag| lag.as_millis() as u64),
        is_lag_unbounded: lag == Some(Lag::Unbounded),
    }
}
