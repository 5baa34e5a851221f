//! `kvctl log-level`: shows or changes what running nodes log.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use squall_client::Reply;
use squall_client::config::{NodeConfig, parse_log_filter};

use crate::cli::output::{OutputFormat, reply_text, say, warn_about_node};
use crate::cli::replies::text;
use crate::cli::{Cluster, FAILED};

const PARAMETER: &[u8] = b"log-filter";

#[derive(clap::Args)]
#[command(after_help = "A change lasts until the node restarts.")]
pub struct LogLevel {
    /// One of off, error, warn, info, debug and trace. A module can have its own level, as in
    /// info,squall_raft=debug. Omit it to show the current levels.
    #[arg(value_parser = parse_log_filter)]
    level: Option<String>,
    /// Only this node; may be repeated. By default all members.
    #[arg(long = "node", value_name = "ID")]
    nodes: Vec<u64>,
}

impl LogLevel {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut members = cluster.members();
        for id in &self.nodes {
            ensure!(members.iter().any(|node| node.id == *id), "node {id} is not a member");
        }
        members.retain(|node| self.nodes.is_empty() || self.nodes.contains(&node.id));
        let mut results = Vec::new();
        let mut exit_code = ExitCode::SUCCESS;
        for node in members {
            match self.apply(cluster, &node) {
                Ok(level) if cluster.format == OutputFormat::Text => {
                    say!("node {}: {level}", node.id);
                }
                Ok(level) => results.push(json!({ "node_id": node.id, "log_level": level })),
                Err(error) => {
                    warn_about_node(node.id, error.as_ref());
                    results.push(json!({ "node_id": node.id, "error": format!("{error:#}") }));
                    exit_code = ExitCode::from(FAILED);
                }
            }
        }
        if cluster.format == OutputFormat::Json {
            say!("{:#}", Value::Array(results));
        }
        Ok(exit_code)
    }

    /// Returns the node's levels after the change.
    fn apply(&self, cluster: &Cluster, node: &NodeConfig) -> anyhow::Result<String> {
        let mut client = cluster.connect(node, cluster.timeout)?;
        if let Some(level) = &self.level {
            let reply = client.call(&[b"CONFIG", b"SET", PARAMETER, level.as_bytes()])?;
            ensure!(!matches!(reply, Reply::Error(_)), "{}", reply_text(&reply));
        }
        let reply = client.call(&[b"CONFIG", b"GET", PARAMETER])?;
        let Reply::Array(pair) = &reply else { bail!("{}", reply_text(&reply)) };
        pair.get(1).and_then(text).context(
            "this node runs an older release, which reads the log level only from RUST_LOG",
        )
    }
}
