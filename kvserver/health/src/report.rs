//! One node's report: its status, and a part of its recent history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use squall_api::partitions::{NodeReport, Overview};
use squall_api::status::NodeStatus;

use crate::certificates::Certificate;
use crate::{InspectError, Record, Workload};

/// How far back a node's history reaches.
pub const HISTORY_MS: u64 = 3_600_000;

/// The part of its history that a node reports.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Window {
    pub length_ms: u64,
    /// `None` for the present.
    pub end_ms: Option<u64>,
    /// Includes the samples after this time, also those outside the window.
    pub samples_after_ms: Option<u64>,
}

/// A field that an earlier release does not send has its default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The page `/status`. It stays JSON, so that the console gets it as its node wrote it.
    pub status: Value,
    pub now_ms: u64,
    pub resident_bytes: u64,
    /// For the node's own replicas; 0 without a limit, or if the store evicts.
    pub memory_bytes_max: u64,
    pub disk_free_bytes: Option<u64>,
    pub workload: Workload,
    pub samples: Vec<Sample>,
    /// `None` from an earlier release.
    pub record: Option<Record>,
    /// Empty without TLS.
    pub certificates: Vec<Certificate>,
    /// The keys of the node's file that make it less strict while its credentials change.
    pub transitional_keys: Vec<String>,
    /// As [`NodeReport::settings`].
    pub settings: BTreeMap<String, u64>,
    /// The file's password changes, but the user `default` does not have it.
    pub has_own_password: bool,
    /// `None` if the cluster was never split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<PartitionsReport>,
    /// Only from the root's leader, in a cluster with a layout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overview: Option<Overview>,
    /// For how long the node has known that the balancer is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionsReport {
    pub node: NodeReport,
    /// Those that the process may use.
    pub cores: usize,
    /// For how long the split in progress has been at its stage.
    pub split_stage_ms: Option<u64>,
    /// For the sum of all partitions; 0 without a limit, or if the store evicts.
    pub maxmemory_bytes: u64,
}

impl Report {
    /// A page that cannot be read counts as an empty one.
    pub fn node_status(&self) -> NodeStatus {
        NodeStatus::deserialize(&self.status).unwrap_or_default()
    }
}

/// The report of each member by id, or why there is none.
pub type Reports = BTreeMap<u64, Result<Report, InspectError>>;

/// One interval of a node's history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    pub end_ms: u64,
    pub commands_per_second: f64,
    /// The median, the 99th percentile and the maximum.
    pub latency_us: [u64; 3],
    /// The mean of each stage of a write, in the order of `squall_client::latency::Stage`.
    pub stages_us: Vec<u64>,
    pub connections: u64,
    pub resident_bytes: u64,
    pub disk_bytes: u64,
}
