//! The admin port's `/status` page: one node, and its view of the cluster.
//!
//! Nodes write it; `kvctl`, `kvserver` and the console read it. The field names are the JSON's
//! keys, on which scripts depend. A reader may meet an earlier or a later release, so a missing
//! field gets its default, and unknown fields and names are accepted.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The whole page.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The part of the cluster's id that clients may know.
    pub cluster_id: String,
    /// The whole id in hexadecimal, if the configuration names none and it is thus no secret.
    pub derived_cluster_id: Option<String>,
    pub node_id: u64,
    /// The release.
    pub version: String,
    pub process_id: u32,
    pub uptime_seconds: u64,
    pub addresses: Option<Addresses>,
    pub role: Role,
    pub site: Option<String>,
    /// The connections of the Redis port.
    pub clients: u64,
    pub keys: u64,
    pub expiring_keys: u64,
    pub store_bytes: u64,
    pub sessions: u64,
    /// The setting `read-only`, with which every write fails.
    pub read_only: bool,
    /// The level that the cluster uses.
    pub feature_level: u32,
    /// The highest level that this node supports.
    pub feature_level_max: u64,
    /// By how much the host's wall clock is ahead of the cluster's time.
    pub clock_offset_ms: i64,
    /// Whether that offset needs an operator's attention.
    pub clock_is_off: bool,
    /// Since the start, as are `scrubs` and `damaged_files`.
    pub clock_jumps: u64,
    pub scrubs: u64,
    pub damaged_files: u64,
    /// The latest completed check that a client has requested.
    pub check: Option<Check>,
    /// The latest comparison of the replicas.
    pub comparison: Option<Comparison>,
    /// This run of the node began by discarding a wrong state.
    pub repaired: bool,
    /// Describes the state from which the log starts, if that is known.
    pub origin: Option<String>,
    /// The number of the last takeover in which the node has taken part; 0 without one.
    pub takeovers: u16,
    /// The nodes whose messages this one refuses, because they have another origin.
    pub refused_nodes: Vec<u64>,
    /// The archives about which a backup process has reported to this node.
    pub archives: Vec<ArchiveStatus>,
    /// Empty if the cluster was never split. With partitions, the page's sizes and counts are sums,
    /// and its role, indexes, members, check and comparison are the root's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<PartitionStatus>,
    /// `None` if the node keeps all values in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tiers: Option<TierStatus>,
    /// `None` once the node has stopped.
    #[serde(flatten)]
    pub raft: Option<RaftStatus>,
}

impl NodeStatus {
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the leader that the node knows.
    pub fn leader(&self) -> Option<u64> {
        self.raft.as_ref()?.leader
    }

    /// Returns no members if the node has stopped, or waits to be added.
    pub fn members(&self) -> &[MemberStatus] {
        self.raft.as_ref().map_or(&[], |raft| &raft.members)
    }

    pub fn member(&self, id: u64) -> Option<&MemberStatus> {
        self.members().iter().find(|member| member.node_id == id)
    }

    pub fn partition(&self, group: u8) -> Option<&PartitionStatus> {
        self.partitions.iter().find(|partition| partition.group == group)
    }

    /// Returns the partitions that this node leads.
    pub fn led_partitions(&self) -> impl Iterator<Item = &PartitionStatus> {
        self.partitions.iter().filter(|partition| partition.leader == Some(self.node_id))
    }

    pub fn is_standby(&self) -> bool {
        self.member(self.node_id).is_some_and(|own| own.standby)
    }
}

/// A node's replica of a partition. The fields are as those of the whole page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    pub group: u8,
    /// Describes its databases or slots.
    pub scope: String,
    pub term: u64,
    pub leader: Option<u64>,
    pub commit: u64,
    pub applied: u64,
    pub keys: u64,
    pub store_bytes: u64,
    pub log_bytes: u64,
    pub snapshot_bytes: u64,
    pub check: Option<Check>,
    pub comparison: Option<Comparison>,
}

/// The hot and cold values of a node with `hot_bytes_max`, summed over its replicas.
///
/// Counts, ratios and quantiles cover the time since the node's start. The latter two are `None`
/// without a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierStatus {
    pub hot_bytes_max: u64,
    /// Values in memory that can become cold, and the log entries that wait to be applied.
    pub hot_bytes: u64,
    /// The part of `hot_bytes` that needs a spill before it can leave memory.
    pub unsaved_bytes: u64,
    /// Large values that stay in memory outside the limit, because they keep changing.
    pub busy_bytes: u64,
    /// The part of `store_bytes` of the keys whose value is only on disk.
    pub cold_bytes: u64,
    #[serde(flatten)]
    pub counts: TierCounts,
    /// See [`TierCounts::hit_rate`].
    pub hit_rate: Option<f64>,
    /// See [`TierCounts::write_amplification`].
    pub write_amplification: Option<f64>,
    /// The median duration of a read from disk.
    pub read_p50_us: Option<u64>,
    pub read_p99_us: Option<u64>,
}

/// What a node with `hot_bytes_max` has counted in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierCounts {
    /// Uses of a value that can be cold, and was in memory.
    pub hits: u64,
    /// Uses of a value that was read from disk.
    pub misses: u64,
    /// Bytes of committed log entries.
    pub changed_bytes: u64,
    /// Bytes of the snapshots that the node has written.
    pub snapshot_bytes: u64,
    /// Bytes that it has written to spill files.
    pub spilled_bytes: u64,
    /// Writes that were slowed because spills or snapshots lag.
    pub delayed_writes: u64,
    /// The sum of their delays.
    pub write_delay_us: u64,
    /// Reads of a cold value that was damaged or unreadable.
    pub failed_reads: u64,
    /// Those of them for which a peer has sent the value.
    pub recovered_values: u64,
}

impl TierCounts {
    /// Returns the share of the uses that found their value in memory, from 0 to 1.
    pub fn hit_rate(&self) -> Option<f64> {
        let uses = self.hits as f64 + self.misses as f64;
        (uses > 0.0).then(|| self.hits as f64 / uses)
    }

    /// Returns the bytes of log and snapshots that were written for each byte changed.
    pub fn write_amplification(&self) -> Option<f64> {
        (self.changed_bytes > 0).then(|| {
            1.0 + (self.snapshot_bytes as f64 + self.spilled_bytes as f64)
                / self.changed_bytes as f64
        })
    }

    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    pub fn plus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Returns what was counted after `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(&self, other: &Self, each: fn(u64, u64) -> u64) -> Self {
        Self {
            hits: each(self.hits, other.hits),
            misses: each(self.misses, other.misses),
            changed_bytes: each(self.changed_bytes, other.changed_bytes),
            snapshot_bytes: each(self.snapshot_bytes, other.snapshot_bytes),
            delayed_writes: each(self.delayed_writes, other.delayed_writes),
            spilled_bytes: each(self.spilled_bytes, other.spilled_bytes),
            write_delay_us: each(self.write_delay_us, other.write_delay_us),
            failed_reads: each(self.failed_reads, other.failed_reads),
            recovered_values: each(self.recovered_values, other.recovered_values),
        }
    }
}

/// The three ports of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    pub rpc: SocketAddr,
    pub redis: SocketAddr,
    pub admin: SocketAddr,
}

/// A node's role in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    Stopped,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Role {
    /// Returns the name in the JSON and in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

/// The fields that only a running node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    /// It has no default: its absence shows that the node has stopped.
    pub term: u64,
    pub leader: Option<u64>,
    /// The last committed entry. A follower's is at most the last of its own log.
    #[serde(default)]
    pub commit: u64,
    #[serde(default)]
    pub applied: u64,
    /// The last entry that is durable on this node.
    #[serde(default)]
    pub persisted: u64,
    /// The first entry in memory.
    #[serde(default)]
    pub first_index: u64,
    #[serde(default)]
    pub last_index: u64,
    #[serde(default)]
    pub snapshot_index: u64,
    #[serde(default)]
    pub snapshot_running: bool,
    /// On disk, as is `snapshot_bytes`.
    #[serde(default)]
    pub log_bytes: u64,
    #[serde(default)]
    pub snapshot_bytes: u64,
    #[serde(default)]
    pub disk_full: bool,
    /// The size of the proposals in flight.
    #[serde(default)]
    pub proposal_bytes: u64,
    /// Empty unless this node is the leader.
    #[serde(default)]
    pub peers: Vec<PeerProgress>,
    #[serde(default)]
    pub members: Vec<MemberStatus>,
    /// The target of a leadership transfer in progress.
    pub transfer_to: Option<u64>,
}

/// The leader's view of a peer's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerProgress {
    pub node_id: u64,
    /// The last entry that the peer is known to have.
    pub matched: u64,
    /// The next entry to send.
    pub next: u64,
    /// `probe`, `replicate` or `snapshot { index: N }`.
    pub state: String,
    pub recently_active: bool,
}

/// A member of the cluster. The addresses are `None` if the reporting node knows none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub node_id: u64,
    /// Readers call [`Self::role`].
    pub peer_role: PeerRole,
    /// The old name of `peer_role`, and the only one that earlier releases send.
    pub part: PeerRole,
    /// In hexadecimal; readers call [`Self::incarnation`].
    pub incarnation: String,
    pub host: Option<String>,
    pub rpc: Option<SocketAddr>,
    pub redis: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
    pub site: Option<String>,
    /// It is a learner of the standby site, and is meant to stay one.
    pub standby: bool,
    /// How far a standby node is behind. Only the leader and that node know it.
    pub lag_ms: Option<u64>,
    /// A standby node that may lack writes of any age, so it has no `lag_ms`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lag_unbounded: bool,
}

impl MemberStatus {
    pub fn role(&self) -> PeerRole {
        if self.peer_role == PeerRole::Unknown { self.part } else { self.peer_role }
    }

    /// Returns the number of the member's disk, which is 0 until a leader has bound it.
    pub fn incarnation(&self) -> Option<u64> {
        u64::from_str_radix(&self.incarnation, 16).ok()
    }
}

/// Whether a member votes. `Incoming` and `Outgoing` are voters during joint consensus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRole {
    Voter,
    Learner,
    Incoming,
    Outgoing,
    #[default]
    #[serde(other)]
    Unknown,
}

impl PeerRole {
    /// Returns the name in the JSON and in the RPC that lists the members.
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Incoming => "incoming",
            Self::Outgoing => "outgoing",
            Self::Unknown => "unknown",
        }
    }
}

/// The checksum of a node's whole state at one log entry. `/checks` is a list of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// The argument of the `CHECK` command.
    pub number: u64,
    pub index: u64,
    /// The CRC-32C that ends a snapshot of the state, in hexadecimal.
    pub checksum: String,
    /// The size of that snapshot.
    pub bytes: u64,
}

/// A comparison of the members' checksums at one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub index: u64,
    pub result: ComparisonResult,
    /// Empty unless the result is `MinorityDiffers`.
    pub differing_nodes: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComparisonResult {
    Equal,
    MinorityDiffers,
    /// Nodes differ, and nothing shows which are right.
    NoMajority,
    #[default]
    #[serde(other)]
    Unknown,
}

/// An archive, as the last report of its backup process describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveStatus {
    pub location: String,
    pub state: ArchiveState,
    /// The time up to which it can restore; `None` before the first snapshot is complete.
    pub newest_unix_ms: Option<u64>,
    /// The time since `newest_unix_ms` or, without one, since the first report.
    pub age_ms: u64,
    /// A higher age needs an operator's attention.
    pub age_ms_max: u64,
    /// The time since the last report.
    pub report_age_ms: u64,
    pub failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveState {
    Current,
    /// The first snapshot is in progress.
    Starting,
    /// The archive is too old, though the process reports no failure.
    Behind,
    Failing,
    /// The reports have ended.
    Silent,
    #[default]
    #[serde(other)]
    Unknown,
}

impl ArchiveState {
    /// Returns the name in the JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Starting => "starting",
            Self::Behind => "behind",
            Self::Failing => "failing",
            Self::Silent => "silent",
            Self::Unknown => "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn stopped_node_has_no_raft_fields() {
        let stopped = NodeStatus { role: Role::Stopped, ..NodeStatus::default() };
        let page = json!(stopped);
        assert_eq!(page.get("term"), None);
        assert_eq!(from_value::<NodeStatus>(page).unwrap(), stopped);
    }

    #[test]
    fn pages_of_other_releases_are_read() {
        let page = json!({
            "node_id": 2,
            "role": "observer",
            "term": 7,
            "leader": 1,
            "later_field": [1],
            "members": [{ "node_id": 1, "part": "learner", "admin": "127.0.0.1:8001" }],
        });
        let status: NodeStatus = from_value(page).unwrap();
        assert_eq!(status.role, Role::Unknown);
        assert_eq!(status.leader(), Some(1));
        assert_eq!(status.member(1).unwrap().role(), PeerRole::Learner);
    }

    #[test]
    fn names_are_those_of_the_json() {
        use {ArchiveState::*, PeerRole::*, Role::*};
        for role in [Follower, PreCandidate, Candidate, Leader, Stopped] {
            assert_eq!(json!(role), role.name());
        }
        for state in [Current, Starting, Behind, Failing, Silent] {
            assert_eq!(json!(state), state.name());
        }
        for role in [Voter, Learner, Incoming, Outgoing] {
            assert_eq!(json!(role), role.name());
        }
    }
}
