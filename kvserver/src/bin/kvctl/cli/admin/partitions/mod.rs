//! `kvctl database` and `kvctl partition`: show how the keys are divided, and divide them.

mod recover;
mod split;
mod unlock;
mod view;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Subcommand, value_parser};
use serde_json::json;
use squall_api::partitions::{
    Assignment, AssignmentState, DATABASES, GroupId, Operation, REPLICAS_MAX, key_slot,
};

use self::view::{DatabaseRow, PartitionRow, View};
use super::placement::{MOVE_HELP, Move, describe_change, operate, parse_group};
use crate::cli::backup::ConfigResult;
use crate::cli::output::{Column, OutputFormat, Table, bytes_json, mib, or_dash, say};
use crate::cli::{Cluster, FAILED};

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

/// These two take the place of the above once the balancer chooses the nodes.
const PLACED_DATABASE_TABLE: Table<7> = {
    let [database, keys, size, crossings, state, partitions] = DATABASE_TABLE.0;
    Table([database, keys, size, crossings, state, Column::left("replicas", 9), partitions])
};

const PLACED_PARTITION_TABLE: Table<7> = {
    let [partition, leader, replicas, keys, size, scope] = PARTITION_TABLE.0;
    Table([partition, leader, replicas, keys, size, Column::left("nodes", 14).gap(2), scope])
};

const SET_HELP: &str = "\
A partition is available while a quorum (majority) of its replicas is up: 3 replicas tolerate the
loss of one node, and 5 the loss of two. The balancer adds or removes replicas to match the number.
Each site gets the full number of replicas, if it has enough nodes. If several databases share a
partition, the highest of their numbers applies. Until the first split, every node has all data.

  kvctl database set 0 --replicas 5
  kvctl config set replicas 3        for all databases";

const LIST_HELP: &str = "\
In the column `replicas`, 2/3 means that two voters respond and have caught up, of the three that
the partition should have; +1/3 after it counts the standby site. In the column `nodes`, +4 means
that node 4 is receiving a replica, -1 that node 1 is giving up its replica, and 2* that `kvctl
partition move` has pinned the replica to node 2.

Exit code 2: a partition has no leader.";

#[derive(Subcommand)]
pub enum Database {
    /// List the databases that have keys or partitions, with their counts of cross-slot commands.
    ///
    /// A cross-slot command, such as `SWAPDB`, uses several hash slots and fails once the
    /// database is divided among partitions. Each node counts these commands from its start.
    List,
    /// Split (shard) a database into partitions, without downtime.
    #[command(after_help = split::HELP)]
    Split(split::Split),
    /// Set the replication factor: the number of replicas of each partition.
    #[command(after_help = SET_HELP)]
    Set {
        /// The number of the database.
        #[arg(required_unless_present = "all")]
        #[arg(value_parser = value_parser!(u8).range(0..i64::from(DATABASES)))]
        database: Option<u8>,
        /// Apply the setting to all databases.
        #[arg(long, conflicts_with = "database")]
        all: bool,
        /// The number of replicas of each partition at each site, including the leader.
        #[arg(long, value_parser = value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
        replicas: u8,
    },
}

#[derive(Subcommand)]
pub enum Partition {
    /// List the partitions, each with its leader, its size and the nodes that hold it.
    #[command(after_help = LIST_HELP)]
    List,
    /// Show a key's hash slot, partition, leader and nodes; --db selects the database.
    Where {
        /// The key to locate. It need not exist.
        key: OsString,
    },
    /// Move one replica of a partition to another node, without downtime.
    #[command(after_help = MOVE_HELP)]
    Move(Move),
    /// Cancel a partition's move that is in progress. The replica stays on its old node.
    Cancel {
        /// The partition's number, as in `kvctl partition list`.
        #[arg(value_name = "PARTITION", value_parser = parse_group)]
        group: GroupId,
    },
    /// Allow rebalancing to move the replicas that `kvctl partition move` has pinned.
    Unpin {
        /// The partition's number, as in `kvctl partition list`.
        #[arg(value_name = "PARTITION", value_parser = parse_group)]
        group: GroupId,
    },
    /// Start a partition again that has lost its quorum: from a replica, a backup, or empty.
    #[command(after_help = recover::HELP)]
    Recover(recover::Recover),
    /// List or free the keys that transactions keep locked because a partition has no quorum.
    #[command(after_help = unlock::HELP)]
    Unlock(unlock::Unlock),
}

impl Database {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self {
            Database::List => list_databases(&View::read(cluster)?, cluster.format)?,
            Database::Split(split) => {
                if let Some(view) = split.run(cluster)? {
                    list_partitions(&view, cluster.format)?;
                }
            }
            Database::Set { database, replicas, .. } => {
                let which = database.map_or("Every database".into(), |n| format!("Database {n}"));
                let warning = replicas_warning(replicas.into()).map(|text| format!(" {text}"));
                let warning = warning.unwrap_or_default();
                let text = format!(
                    "{which} now has replicas={replicas}, or one replica per node if there are \
                     fewer nodes; `kvctl wait` shows the progress.{warning}"
                );
                return operate(cluster, Operation::SetReplicas { database, replicas }, text);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

pub fn replicas_warning(replicas: u64) -> Option<&'static str> {
    match replicas {
        1 => Some("If a node is lost, the data of its partitions is then lost permanently."),
        2 => Some("A partition is then unavailable while either of its two nodes is down."),
        _ => None,
    }
}

impl Partition {
    pub fn run(
        self,
        cluster: &Cluster,
        file: &ConfigResult,
        database: Option<u64>,
    ) -> Result<ExitCode> {
        let takes_database = matches!(self, Partition::Where { .. });
        ensure!(takes_database || database.is_none(), "this subcommand takes no --db");
        match self {
            Partition::List => {
                let view = View::read(cluster)?;
                list_partitions(&view, cluster.format)?;
                let has_leaders = view.partitions().iter().all(|row| row.leader.is_some());
                Ok(if has_leaders { ExitCode::SUCCESS } else { FAILED.into() })
            }
            Partition::Where { key } => {
                let view = View::read(cluster)?;
                locate(&view, database.unwrap_or(0), key.as_bytes(), cluster.format)?;
                Ok(ExitCode::SUCCESS)
            }
            Partition::Recover(recover) => recover.run(cluster, file),
            Partition::Unlock(unlock) => unlock.run(cluster),
            Partition::Move(request) => request.run(cluster),
            Partition::Cancel { group } => {
                let text = format!(
                    "The move of partition {group} is cancelled. The balancer may begin another; \
                     `kvctl balance pause` prevents that."
                );
                operate(cluster, Operation::Cancel { group }, text)
            }
            Partition::Unpin { group } => {
                let text = format!("The balancer may move all replicas of partition {group}.");
                operate(cluster, Operation::Unpin { group }, text)
            }
        }
    }
}

fn list_databases(view: &View, format: OutputFormat) -> Result<()> {
    let rows = view.databases();
    if format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(&json!({ "databases": rows }))?);
        return Ok(());
    }
    let header =
        if view.has_seats() { PLACED_DATABASE_TABLE.header() } else { DATABASE_TABLE.header() };
    say!("{header}");
    for row in &rows {
        let state = if row.is_divided { "divided" } else { "whole" };
        let groups = Vec::from_iter(row.partitions.iter().map(ToString::to_string)).join(" ");
        let DatabaseRow { database, keys, cross_slot_commands: crossings, .. } = row;
        let size = &mib(row.bytes);
        let line = match &row.replicas {
            Some(replicas) => PLACED_DATABASE_TABLE
                .row([database, keys, size, crossings, &state, replicas, &groups]),
            None => DATABASE_TABLE.row([database, keys, size, crossings, &state, &groups]),
        };
        say!("{line}");
    }
    Ok(())
}

fn list_partitions(view: &View, format: OutputFormat) -> Result<()> {
    let (rows, split) = (view.partitions(), view.split_in_progress());
    if format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(&json!({ "partitions": rows, "split": split }))?);
        return Ok(());
    }
    let header =
        if view.has_seats() { PLACED_PARTITION_TABLE.header() } else { PARTITION_TABLE.header() };
    say!("{header}");
    for row in &rows {
        let PartitionRow { partition, keys, scope, .. } = row;
        let replicas = &match row.standbys_wanted {
            0 => format!("{}/{}", row.voters_ready, row.voters_wanted),
            wanted => format!(
                "{}/{}+{}/{wanted}",
                row.voters_ready, row.voters_wanted, row.standbys_ready
            ),
        };
        let (leader, size) = (&or_dash(row.leader), &mib(row.bytes));
        let line = if view.has_seats() {
            let nodes = &list_seats(&row.seats);
            PLACED_PARTITION_TABLE.row([partition, leader, replicas, keys, size, nodes, scope])
        } else {
            PARTITION_TABLE.row([partition, leader, replicas, keys, size, scope])
        };
        say!("{line}");
    }
    rows.iter().for_each(print_move);
    if rows.iter().any(|row| row.leader.is_none() && 2 * row.voters_ready <= row.voters.len()) {
        eprintln!("kvctl: start the nodes that are down, or see `kvctl partition recover --help`");
    }
    if let Some(split) = split {
        say!("A split is in progress: {split}.");
    }
    Ok(())
}

fn list_seats(seats: &[Assignment]) -> String {
    let name = |seat: &Assignment| {
        let sign = match seat.state {
            AssignmentState::Joining => "+",
            AssignmentState::Settled => "",
            AssignmentState::Leaving => "-",
        };
        format!("{sign}{}{}", seat.node, if seat.is_pinned { "*" } else { "" })
    };
    Vec::from_iter(seats.iter().map(name)).join(" ")
}

fn print_move(row: &PartitionRow) {
    let change = |seat: &Assignment| {
        let transfer = row.transfers.iter().find(|transfer| transfer.to == seat.node);
        describe_change(seat.node, seat.state, transfer.copied())
    };
    let changes = Vec::from_iter(row.seats.iter().filter_map(change));
    if !changes.is_empty() {
        say!("In partition {}, {}.", row.partition, changes.join(", "));
    }
}

fn locate(view: &View, database: u64, key: &[u8], format: OutputFormat) -> Result<()> {
    ensure!(database < DATABASES.into(), "--db takes a number from 0 to {}", DATABASES - 1);
    let slot = key_slot(key);
    let row = view.partitions().into_iter().find(|row| row.scope.has(database as u8, slot));
    let PartitionRow { partition, leader, scope, seats, voters, learners, .. } =
        row.context("no partition in the cluster's map has that slot")?;
    if format == OutputFormat::Json {
        let mut nodes = match seats.is_empty() {
            true => [voters, learners].concat(),
            false => seats.iter().map(|seat| seat.node).collect(),
        };
        nodes.sort_unstable();
        say!(
            "{}",
            json!({
                "key": bytes_json(key),
                "database": database,
                "slot": slot,
                "partition": partition,
                "leader": leader,
                "nodes": nodes,
            })
        );
        return Ok(());
    }
    let leader = leader.map_or(", which has no leader".into(), |id| format!("; node {id} leads"));
    let nodes = match seats.is_empty() {
        true => String::new(),
        false => format!("; its nodes are {}", list_seats(&seats)),
    };
    say!("slot {slot} is in partition {partition} ({scope}){leader}{nodes}");
    Ok(())
}
