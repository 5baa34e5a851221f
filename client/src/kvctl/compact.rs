//! Makes nodes take a snapshot and compact their logs.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::output::say;
use super::{Cluster, FAILED};
use crate::explain;

/// Take a snapshot and compact the log now. Nodes do so automatically at snapshot_log_bytes; use
/// this before a disk backup or a restart, or when a disk is nearly full.
#[derive(clap::Args)]
pub struct Compact {
    /// Only these nodes; by default all members.
    nodes: Vec<u64>,
}

impl Compact {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin();
        // This also fetches the addresses of members that the file lacks.
        let members = admin.members()?.into_iter().map(|member| member.id).collect();
        let nodes = if self.nodes.is_empty() { members } else { self.nodes };
        let mut failures = 0;
        let mut results = Vec::new();
        if !cluster.json {
            say!("node     snapshot  snapshot MiB   log MiB before      now");
        }
        for id in nodes {
            match admin.compact(id) {
                Ok(done) if cluster.json => results.push(json!({
                    "node_id": id,
                    "snapshot_index": done.snapshot_index,
                    "snapshot_bytes": done.snapshot_bytes,
                    "log_bytes_before": done.log_bytes_before,
                    "log_bytes": done.log_bytes,
                })),
                Ok(done) => {
                    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
                    let (snapshot, before) = (mib(done.snapshot_bytes), mib(done.log_bytes_before));
                    let (index, log) = (done.snapshot_index, mib(done.log_bytes));
                    say!("{id:<5} {index:>11} {snapshot:>13.1} {before:>16.1} {log:>8.1}");
                }
                Err(error) => {
                    failures += 1;
                    results.push(json!({ "node_id": id, "error": explain(&error) }));
                    eprintln!("kvctl: {}", explain(&error));
                }
            }
        }
        if cluster.json {
            say!("{:#}", Value::Array(results));
        }
        Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }
}
