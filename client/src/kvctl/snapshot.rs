//! Saves, verifies and restores backups.

use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Context;
use clap::Subcommand;
use serde_json::{Value, json};

use super::output::say;
use super::scratch::Scratch;
use super::{Backup, Cluster, Server};
use crate::{config, signals};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

const SAVE_HELP: &str = "\
The backup includes every write that was acknowledged before this command. It replaces an existing
file only once it is complete, verified and durable.

Example, for a nightly job:
  kvctl -f cluster.conf snapshot save /backup/squall-$(date +%F).snap";

const RESTORE_HELP: &str = "\
The configuration file (-f) describes the new cluster. Its id must differ from the old cluster's, so
that the two cannot mix. Restore the same backup on every node. Keys that have expired are dropped.

Examples, for all nodes on this machine and for node 2 on its own:
  kvctl -f new.conf snapshot restore monday.snap --data-dir squall-new
  kvctl -f new.conf snapshot restore monday.snap --data-dir /var/lib/squall --id 2
Then start the nodes: kvserver node --id 2 -f new.conf --data-dir /var/lib/squall";

#[derive(Subcommand)]
pub enum Snapshot {
    /// Save a backup of the running cluster.
    #[command(after_help = SAVE_HELP)]
    Save {
        /// The file to write.
        output: PathBuf,
        /// Back up this node instead of the leader; it may lack the latest writes.
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
    },
    /// Verify a backup and describe it. Exit code 1: it is damaged.
    Status {
        /// The backup file.
        input: PathBuf,
    },
    /// Create the data directories of a new cluster from a backup. Its nodes must be stopped.
    #[command(after_help = RESTORE_HELP)]
    Restore {
        /// The backup file.
        input: PathBuf,
        /// The new data directory; each node gets a subdirectory.
        #[arg(long, alias = "data", value_name = "DIR")]
        data_dir: PathBuf,
        /// Restore only this node; by default all nodes of the configuration.
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
    },
}

impl Snapshot {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        match self {
            Snapshot::Save { output, node } => save(cluster, &output, node)
                .with_context(|| format!("cannot save to {}", output.display())),
            Snapshot::Status { input } => status(cluster.server, &input, cluster.json),
            Snapshot::Restore { input, data_dir, id } => {
                let nodes = match id {
                    Some(id) => vec![cluster.config.node(id)?.id],
                    None => cluster.config.nodes.iter().map(|node| node.id).collect(),
                };
                let dirs = nodes.iter().map(|id| config::data_dir(&data_dir, *id));
                signals::remove_new_on_stop(dirs)?;
                let info = cluster.server.restore(&input, &cluster.config, &nodes, &data_dir)?;
                if cluster.json {
                    say!("{:#}", json!({ "backup": to_json(&info), "nodes": nodes }));
                } else {
                    let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
                    let (keys, names) = (info.keys, names.join(" "));
                    say!("{keys} keys for node {names} in {}: start them", data_dir.display());
                    if nodes.len() < cluster.config.nodes.len() {
                        say!("restore the same backup for every other node before it starts");
                    }
                }
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

/// Verifies a file; needs no cluster.
pub fn status(server: &dyn Server, input: &Path, as_json: bool) -> anyhow::Result<ExitCode> {
    let info = server.verify(input)?;
    if as_json {
        say!("{:#}", to_json(&info));
    } else {
        print(&info);
    }
    Ok(ExitCode::SUCCESS)
}

fn save(cluster: &Cluster, output: &Path, node: Option<u64>) -> anyhow::Result<ExitCode> {
    let scratch = Scratch::beside(output)?;
    let part = scratch.path("backup");
    let modified = || fs::metadata(output).and_then(|file| file.modified()).ok();
    let modified_at_start = modified();
    let shows_progress = std::io::stderr().is_terminal() && !cluster.json;
    let (started, mut shown) = (Instant::now(), None::<Instant>);
    let mut admin = cluster.admin();
    let info = cluster.server.save(&mut admin, node, &part, &mut |now| {
        let is_due = shown.is_none_or(|shown| shown.elapsed() >= PROGRESS_INTERVAL);
        if shows_progress && (is_due || now.bytes == now.total_bytes) {
            let (percent, mib) = (100 * now.bytes / now.total_bytes.max(1), now.total_bytes >> 20);
            eprint!("\rnode {}, entry {}: {percent:3} % of {mib} MiB ", now.node, now.index);
            shown = Some(Instant::now());
        }
        true
    });
    if shown.is_some() {
        eprintln!();
    }
    let mut info = info?;
    // A job that began later may have finished first, and has reported writes as saved.
    let other = (modified() != modified_at_start).then(|| cluster.server.verify(output).ok());
    match other.flatten() {
        Some(other) if other.cluster_id == info.cluster_id && other.index > info.index => {
            eprintln!("kvctl: another job has saved a newer backup meanwhile, which is kept");
            info = other;
        }
        _ => scratch.publish(&part)?,
    }
    if cluster.json {
        say!("{:#}", to_json(&info));
    } else {
        print(&info);
        say!("saved to {} in {}", output.display(), squall_hook::Rounded(started.elapsed()));
    }
    Ok(ExitCode::SUCCESS)
}

fn to_json(info: &Backup) -> Value {
    json!({
        "cluster_id": format!("{:032x}", info.cluster_id),
        "node_id": info.node_id,
        "index": info.index,
        "term": info.term,
        "bytes": info.bytes,
        "keys": info.keys,
        "revision": info.revision,
        "log_time_ms": info.log_time_ms,
    })
}

fn print(info: &Backup) {
    say!("cluster    {:032x}, as node {} had it", info.cluster_id, info.node_id);
    say!("entry      {} of term {}", info.index, info.term);
    say!("keys       {}, revision {}", info.keys, info.revision);
    let age =
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(info.log_time_ms / 1000);
    say!(
        "last write {} d {:02}:{:02}:{:02} ago",
        age / 86400,
        age / 3600 % 24,
        age / 60 % 60,
        age % 60
    );
    say!("bytes      {}, every one of them verified", info.bytes);
}
