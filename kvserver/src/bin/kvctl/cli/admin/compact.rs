//! `kvctl compact`: makes nodes take a snapshot and compact their logs.

use std::process::ExitCode;

use serde_json::{Value, json};
use squall_client::admin_client::Compaction;
use squall_client::explain;

use crate::cli::output::{Column, OutputFormat, Table, mib, say};
use crate::cli::{Cluster, FAILED};

const COMPACTIONS: Table<5> = Table([
    Column::left("node", 5),
    Column::right("snapshot", 11),
    Column::right("snapshot MiB", 13),
    Column::right("log MiB before", 16),
    Column::right("now", 8),
]);

const HELP: &str = "\
A node does this automatically when its log is as large as its data, and has at least
snapshot_log_bytes. Run it by hand before a disk backup, a restart or a rollback, or when a disk is
nearly full.";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Compact {
    /// The ids of the nodes to compact; by default all members.
    nodes: Vec<u64>,
}

impl Compact {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin();
        // This also fetches the addresses of members that the file lacks.
        let members = admin.members()?.into_iter().map(|member| member.id).collect();
        let nodes = if self.nodes.is_empty() { members } else { self.nodes };
        // A snapshot can take long, so the text has a row as soon as a node is done.
        let prints_rows = cluster.format == OutputFormat::Text;
        if prints_rows {
            say!("{}", COMPACTIONS.header());
        }
        let mut results = Vec::new();
        let mut exit_code = ExitCode::SUCCESS;
        for id in nodes {
            match admin.compact(id) {
                Ok(compaction) if prints_rows => say!("{}", to_row(id, &compaction)),
                Ok(compaction) => results.push(to_json(id, &compaction)),
                Err(error) => {
                    let error = explain(&error);
                    eprintln!("kvctl: {error}");
                    results.push(json!({ "node_id": id, "error": error }));
                    exit_code = ExitCode::from(FAILED);
                }
            }
        }
        if cluster.format == OutputFormat::Json {
            say!("{:#}", Value::Array(results));
        }
        Ok(exit_code)
    }
}

fn to_row(node_id: u64, compaction: &Compaction) -> String {
    COMPACTIONS.row([
        &node_id,
        &compaction.snapshot_index,
        &mib(compaction.snapshot_bytes),
        &mib(compaction.log_bytes_before),
        &mib(compaction.log_bytes),
    ])
}

fn to_json(node_id: u64, compaction: &Compaction) -> Value {
    json!({
        "node_id": node_id,
        "snapshot_index": compaction.snapshot_index,
        "snapshot_bytes": compaction.snapshot_bytes,
        "log_bytes_before": compaction.log_bytes_before,
        "log_bytes": compaction.log_bytes,
    })
}
