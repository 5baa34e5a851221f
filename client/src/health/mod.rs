//! What nodes report about their health, and the conclusions from it.
//!
//! Nodes fill in these types. `kvctl doctor`, `kvctl status --since` and the console read them.
//! Times named `*_ms` are the cluster's time, in milliseconds since the Unix epoch.

mod advice;
mod availability;
pub mod certificates;
mod replicas;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use squall_rpc::{Client, Method};

pub use advice::{Finding, Kind, Language, Severity, examine, examine_own_certificates};
pub use availability::{Availability, Record, Service, Span, Totals};
pub use workload::{SlowRequests, Tally, Workload};

/// How far back a node's history reaches.
pub const HISTORY_MS: u64 = 3_600_000;

/// The request of the RPC `KV_INSPECT`. Request and response are JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Inquiry {
    /// Returns a [`Report`].
    Report(Window),
    /// Returns the [`Span`]s that reach into this many last milliseconds.
    Availability(u64),
    /// Returns the text of a page of the admin port.
    Page(String),
    /// Returns what `/trace` does, for each id.
    Traces(Vec<std::num::NonZeroU64>),
}

impl Inquiry {
    /// Sends the inquiry to the nodes in parallel, and blocks for up to `timeout`.
    pub fn send_to_all<R: DeserializeOwned + Send + 'static>(
        &self,
        nodes: impl Iterator<Item = (u64, Option<Arc<Client>>)>,
        timeout: Duration,
    ) -> BTreeMap<u64, Result<R, String>> {
        let (sender, results) = std::sync::mpsc::channel();
        for (id, client) in nodes {
            let (body, sender) = (json!(self).to_string(), sender.clone());
            let call = move || {
                let client = client.ok_or("its address is not known")?;
                let response = client.call(Method::KV_INSPECT, body.into(), timeout, 0);
                let response = response.map_err(|error| error.to_string())?;
                serde_json::from_slice(&response).map_err(|error| error.to_string())
            };
            squall_hook::spawn_named(format!("inspect-{id}"), move || {
                _ = sender.send((id, call()))
            });
        }
        drop(sender);
        results.iter().collect()
    }
}

/// The part of its history that a node reports.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Window {
    pub length_ms: u64,
    /// `None` for the present.
    pub end_ms: Option<u64>,
    /// Includes the samples after this time, also those outside the window.
    pub samples_after_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// As on `/status`.
    pub status: Value,
    pub now_ms: u64,
    pub resident_bytes: u64,
    /// 0 without a limit, or if the store evicts.
    pub memory_bytes_max: u64,
    pub disk_free_bytes: Option<u64>,
    pub workload: Workload,
    pub samples: Vec<Sample>,
    /// `None` from an earlier release.
    pub record: Option<Record>,
    pub certificates: Vec<certificates::Certificate>,
}

/// The report of each member by id, or why there is none.
pub type Reports = BTreeMap<u64, Result<Report, String>>;

/// One interval of a node's history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    pub end_ms: u64,
    pub commands_per_second: f64,
    /// The median, the 99th percentile and the maximum.
    pub latency_us: [u64; 3],
    /// The mean of each [`Stage`](crate::latency::Stage).
    pub stages_us: Vec<u64>,
    pub connections: u64,
    pub resident_bytes: u64,
    pub disk_bytes: u64,
}
