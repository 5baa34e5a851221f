//! `kvctl database` and `kvctl partition`: show how the keys are divided, and divide them.

mod layout;
mod split;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use serde_json::json;
use squall_api::partitions::{DATABASES, key_slot};

use self::layout::{Layout, PartitionRow};
use crate::kvctl::output::{Column, OutputFormat, Table, bytes_json, mib, or_dash, say};
use crate::kvctl::{Cluster, FAILED};

const DATABASE_TABLE: Table<6> = Table([
    Column::left("database", 8),
    Column::right("keys", 12),
    Column::right("MiB", 10),
    Column::right("cross-slot", 11),
    Column::left("state", 8).gap(2),
    Column::last("partitions"),
]);

const PARTITION_TABLE: Table<6> = Table([
    Column::left("partition", 9),
    Column::left("leader", 6),
    Column::left("replicas", 8),
    Column::right("keys", 12),
    Column::right("MiB", 10),
    Column::last("scope").gap(2),
]);

#[derive(Subcommand)]
pub enum Database {
    /// Show the databases that have keys or partitions of their own, and how many commands with
    /// keys of several slots they have received.
    List,
    /// Give a database its own partitions, while it serves.
    #[command(after_help = split::HELP)]
    Split(split::Split),
}

#[derive(Subcommand)]
pub enum Partition {
    /// Show each partition with its leader and its size. Exit code 2: one has no leader.
    List,
    /// Show the slot, the partition and the leader of a key; --db selects the database.
    Where {
        /// It need not exist.
        key: OsString,
    },
}

impl Database {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self {
            Database::List => list_databases(&Layout::read(cluster)?, cluster.format)?,
            Database::Split(split) => {
                let layout = split.run(cluster)?;
                list_partitions(&layout, cluster.format)?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Partition {
    pub fn run(self, cluster: &Cluster, database: Option<u64>) -> Result<ExitCode> {
        let layout = Layout::read(cluster)?;
        match self {
            Partition::List => {
                ensure!(database.is_none(), "this subcommand takes no --db");
                list_partitions(&layout, cluster.format)?;
                let has_leaders = layout.partitions().iter().all(|row| row.leader.is_some());
                Ok(if has_leaders { ExitCode::SUCCESS } else { FAILED.into() })
            }
            Partition::Where { key } => {
                locate(&layout, database.unwrap_or(0), key.as_bytes(), cluster.format)?;
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

fn list_databases(layout: &Layout, format: OutputFormat) -> Result<()> {
    let rows = layout.databases();
    if format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(&json!({ "databases": rows }))?);
        return Ok(());
    }
    say!("{}", DATABASE_TABLE.header());
    for row in &rows {
        let state = if row.is_divided { "divided" } else { "whole" };
        let groups = Vec::from_iter(row.partitions.iter().map(ToString::to_string)).join(" ");
        let size = mib(row.bytes);
        say!(
            "{}",
            DATABASE_TABLE.row([
                &row.database,
                &row.keys,
                &size,
                &row.cross_slot_commands,
                &state,
                &groups
            ])
        );
    }
    Ok(())
}

fn list_partitions(layout: &Layout, format: OutputFormat) -> Result<()> {
    let (rows, split) = (layout.partitions(), layout.split_in_progress());
    if format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(&json!({ "partitions": rows, "split": split }))?);
        return Ok(());
    }
    say!("{}", PARTITION_TABLE.header());
    for row in &rows {
        let replicas =
            format!("{}/{}", row.responding.len(), row.voters.len() + row.learners.len());
        let (leader, size) = (or_dash(row.leader), mib(row.bytes));
        say!(
            "{}",
            PARTITION_TABLE.row([&row.partition, &leader, &replicas, &row.keys, &size, &row.scope])
        );
    }
    if let Some(split) = split {
        say!("A split is in progress: {split}.");
    }
    Ok(())
}

fn locate(layout: &Layout, database: u64, key: &[u8], format: OutputFormat) -> Result<()> {
    ensure!(database < DATABASES.into(), "--db takes a number from 0 to {}", DATABASES - 1);
    let slot = key_slot(key);
    let row = layout.partitions().into_iter().find(|row| row.scope.has(database as u8, slot));
    let PartitionRow { partition, leader, scope, .. } = row.context("the map lacks that slot")?;
    match (format, leader) {
        (OutputFormat::Json, _) => say!(
            "{}",
            json!({
                "key": bytes_json(key),
                "database": database,
                "slot": slot,
                "partition": partition,
                "leader": leader,
            })
        ),
        (_, Some(id)) => say!("slot {slot} is in partition {partition} ({scope}); node {id} leads"),
        (_, None) => say!("slot {slot} is in partition {partition} ({scope}), which has no leader"),
    }
    Ok(())
}
