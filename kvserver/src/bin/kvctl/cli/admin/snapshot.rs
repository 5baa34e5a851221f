//! `kvctl snapshot`: saves, verifies and restores backups.

use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::Subcommand;
use serde_json::{Value, json};
use squall_api::partitions::Partition;
use squall_client::config::{self, ConfigFile};
use squall_client::kvctl::INCOMPLETE_NAME;
use squall_client::signals;

use super::percent_received;
use super::staging::StagingDir;
use crate::cli::output::{Column, OutputFormat, Table, plain, say};
use crate::cli::{Backup, Cluster, Server};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

const PROPERTIES: Table<2> = Table([Column::left("property", 10), Column::last("value")]);

pub const HELP: &str = "\
For regular backups and point-in-time recovery, use `kvctl backup`. Use `snapshot save` for a
one-off copy, like a Redis RDB file. `kvctl restore` loads either into a running cluster, or creates
a new cluster from it.";

const SAVE_HELP: &str = "\
The backup includes every write that was acknowledged before this command. It replaces an existing
file only once it is complete, verified and durable.

If the cluster has partitions, the backup is a directory with one file per partition, all of one
moment. Of a partition that has no quorum, the backup has the state of its best replica, or no keys,
and says so whenever it is read.

Example, for a nightly job:
  kvctl -f cluster.conf snapshot save /backup/squall-$(date +%F).snap";

#[derive(Subcommand)]
pub enum Snapshot {
    /// Save a one-off backup of the running cluster to a file.
    #[command(after_help = SAVE_HELP)]
    Save {
        /// The file to write; a directory if the cluster has partitions.
        output: PathBuf,
        /// Back up this node instead of the leader. The backup may then lack the latest writes.
        /// Partitions that this node does not hold are read from other nodes.
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
        /// Replace an existing backup even if a partition has no quorum.
        #[arg(long)]
        partial: bool,
    },
    /// Verify a backup file, and describe its contents. Exit code 1: it is damaged.
    Status {
        /// The backup's file or directory.
        input: PathBuf,
    },
    /// As `kvctl restore FILE --data-dir`.
    #[command(hide = true)]
    Restore {
        /// The backup's file or directory.
        input: PathBuf,
        /// The new data directory; each node gets a subdirectory.
        #[arg(long, alias = "data", value_name = "DIR")]
        data_dir: PathBuf,
        /// Restore only this node; by default all nodes in the configuration file.
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
    },
}

/// Saves the state of `node`, by default of the leader.
pub fn save(
    cluster: &Cluster,
    output: &Path,
    node: Option<u64>,
    partial: bool,
) -> Result<ExitCode> {
    let started = Instant::now();
    let backup = replace_file(cluster, output, node, partial)
        .with_context(|| format!("cannot save to {}", output.display()))?;
    print(&backup, &cluster.server.partitions(output)?, &warn_of_lacks(output), cluster.format);
    if cluster.format == OutputFormat::Text {
        say!("saved to {} in {}", output.display(), squall_hook::Rounded(started.elapsed()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the backup that `output` then holds.
fn replace_file(
    cluster: &Cluster,
    output: &Path,
    node: Option<u64>,
    partial: bool,
) -> Result<Backup> {
    let staging = StagingDir::beside_backup(output)?;
    let staged = staging.path("backup");
    let modified_at_start = modified_at(output);
    let backup = download(cluster, &staged, node)?;
    if !partial {
        check_replaceable(output, &staged)?;
    }
    // A job that began later may have finished first, and has reported writes as saved.
    if modified_at(output) != modified_at_start
        && let Ok(other) = cluster.server.verify(output)
        && other.cluster_id == backup.cluster_id
        && (other.index > backup.index || (output.is_dir() && other.revision > backup.revision))
    {
        eprintln!("kvctl: another job has saved a newer backup meanwhile, which is kept");
        return Ok(other);
    }
    staging.publish(&staged)?;
    Ok(backup)
}

/// Returns a line for each partition that had no quorum when the backup was saved.
fn lacks(backup: &Path) -> Vec<String> {
    let text = fs::read_to_string(backup.join(INCOMPLETE_NAME)).unwrap_or_default();
    text.lines().map(|line| plain(line.as_bytes())).collect()
}

pub fn warn_of_lacks(backup: &Path) -> Vec<String> {
    let lacks = lacks(backup);
    lacks.iter().for_each(|line| eprintln!("kvctl: {line}"));
    lacks
}

/// Refuses to replace a file by an incomplete backup: it may have the only copy of a partition.
pub fn check_replaceable(file: &Path, backup: &Path) -> Result<()> {
    match lacks(backup).first() {
        Some(lack) if file.exists() => {
            anyhow::bail!("{lack}, so the existing file is kept; use a new name, or add --partial")
        }
        _ => Ok(()),
    }
}

fn modified_at(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|metadata| metadata.modified()).ok()
}

/// Writes a verified backup to `file`, and shows the progress on a terminal.
fn download(cluster: &Cluster, file: &Path, node: Option<u64>) -> Result<Backup> {
    let shows_progress = std::io::stderr().is_terminal() && cluster.format == OutputFormat::Text;
    let mut shown_at: Option<Instant> = None;
    let result = cluster.server.save_available(&mut cluster.admin(), node, file, &mut |now| {
        let is_due = shown_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL);
        if shows_progress && (is_due || now.bytes == now.total_bytes) {
            let percent = percent_received(&now);
            let mib = now.total_bytes >> 20;
            eprint!("\rnode {}, entry {}: {percent:3} % of {mib} MiB ", now.node, now.index);
            shown_at = Some(Instant::now());
        }
        // A signal needs no cancellation: the staging directory's handler ends the process.
        true
    });
    if shown_at.is_some() {
        eprintln!();
    }
    result
}

/// Verifies a backup; needs no cluster.
pub fn status(server: &dyn Server, input: &Path, format: OutputFormat) -> Result<ExitCode> {
    print(&server.verify(input)?, &server.partitions(input)?, &warn_of_lacks(input), format);
    Ok(ExitCode::SUCCESS)
}

/// Creates the data of `node`, by default of all nodes, of the new cluster that `file` describes.
/// Its standby nodes start empty.
pub fn restore(
    server: &dyn Server,
    file: &ConfigFile,
    input: &Path,
    data_dir: &Path,
    node: Option<u64>,
    format: OutputFormat,
) -> Result<ExitCode> {
    let config = &file.without_standby();
    let ids = nodes_to_restore(file, node)?;
    signals::remove_new_on_stop(ids.iter().map(|id| config::data_dir(data_dir, *id)))?;
    let backup = server.restore_as(input, file, &ids, data_dir)?;
    warn_of_lacks(input);
    match format {
        OutputFormat::Text => {
            let names = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
            let (keys, dir) = (backup.keys, data_dir.display());
            say!("{keys} keys for node {names} in {dir}: start kvserver with that --data-dir");
            if ids.len() < config.nodes.len() {
                say!("restore the same backup for every other node before it starts");
            }
            if let Some(site) = &file.server.standby_site {
                say!("the nodes at {site} start without data, and join by `kvctl site add {site}`");
            }
        }
        OutputFormat::Json => say!("{:#}", json!({ "backup": to_json(&backup), "nodes": ids })),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns `node`, or by default all nodes that start with data.
pub fn nodes_to_restore(file: &ConfigFile, node: Option<u64>) -> Result<Vec<u64>> {
    match node {
        Some(id) if file.starts_as_standby(id) => anyhow::bail!(
            "node {id} is at the standby site, and needs no backup: start it without data, and run \
             `kvctl site add` once the other site is running. After `kvserver recover`, pass -f \
             the new configuration file that it has written"
        ),
        Some(id) => Ok(vec![file.cluster.node(id)?.id]),
        None => Ok(file.without_standby().nodes.iter().map(|node| node.id).collect()),
    }
}

fn to_json(backup: &Backup) -> Value {
    json!({
        "cluster_id": format!("{:032x}", backup.cluster_id),
        "node_id": backup.node_id,
        "index": backup.index,
        "term": backup.term,
        "bytes": backup.bytes,
        "keys": backup.keys,
        "revision": backup.revision,
        "log_time_ms": backup.log_time_ms,
    })
}

fn print(
    backup: &Backup,
    partitions: &[(Partition, Backup)],
    lacks: &[String],
    format: OutputFormat,
) {
    if format == OutputFormat::Json {
        let describe = |(partition, part): &(Partition, Backup)| {
            let mut json = to_json(part);
            json["group"] = json!(partition.group);
            json["scope"] = json!(partition.scope.to_string());
            json
        };
        let mut json = to_json(backup);
        if !partitions.is_empty() {
            json["partitions"] = partitions.iter().map(describe).collect();
        }
        if !lacks.is_empty() {
            json["lacks"] = json!(lacks);
        }
        return say!("{json:#}");
    }
    let properties = [
        ("cluster", format!("{:032x}, as node {} had it", backup.cluster_id, backup.node_id)),
        ("entry", format!("{} of term {}", backup.index, backup.term)),
        ("keys", format!("{}, revision {}", backup.keys, backup.revision)),
        ("last write", format!("{} ago", age(backup.log_time_ms))),
        ("bytes", format!("{}, every one of them verified", backup.bytes)),
    ];
    for (name, value) in properties {
        say!("{}", PROPERTIES.row([&name, &value]));
    }
    for (Partition { group, scope, .. }, Backup { keys, index, node_id, .. }) in partitions {
        let value = format!("{scope}: {keys} keys at entry {index} of node {node_id}");
        say!("{}", PROPERTIES.row([&format!("group {group}"), &value]));
    }
}

/// Formats the time since a Unix time, such as `3 d 04:05:06`.
fn age(at_ms: u64) -> String {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let seconds = now_s.saturating_sub(at_ms / 1000);
    let minutes = seconds / 60;
    let hours = minutes / 60;
    format!("{} d {:02}:{:02}:{:02}", hours / 24, hours % 24, minutes % 60, seconds % 60)
}
