//! The command line. The comments on its types, and on those of the subcommands, are the help text.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::admin::{compact, log_level, members, partitions, placement, site, snapshot, wal};
use super::data::{exec, keys, list, watch};
use super::inspect::{doctor, slowlog, status, trace};
use super::session::TargetOptions;
use super::{backup, bench, export, import};

const AFTER_HELP: &str = "\
Examples:
  kvctl put greeting hello               kvctl get greeting
  kvctl append greeting ' world'         kvctl del greeting
  kvctl put lock me --if-absent --ttl 30 kvctl del lock --if-value me
  kvctl list user: --values              kvctl watch --prefix user:
  kvctl bench --clients 64 --seconds 10  kvctl -f test.conf status
  kvctl exec INCR counter                kvctl shell
  kvctl member list                      kvctl member add 4 10.0.0.4:7001
  kvctl member promote 4                 kvctl transfer 4
  kvctl latency                          kvctl trace SET greeting hello
  kvctl slowlog --count 20               kvctl status --wait
  kvctl doctor                           kvctl status --since 30d
  kvctl snapshot save monday.snap        kvctl snapshot restore --help
  kvctl backup run --to s3://bucket/shop kvctl backup --help
  kvctl database split 0 --into 8        kvctl partition list
  kvctl node list                        kvctl node drain 2 --wait
  kvctl balance plan                     kvctl partition move 3 --from 1 --to 4
  kvctl set logo < logo.png              kvctl --url redis://ann@10.0.0.1:6379/2 shell

With the nodes' file, writes are applied exactly once, even across failovers. With --url, --user or
--db, a write is sent once, and kvctl reports it if the outcome is unknown.
Values go to standard output unchanged, messages to standard error.
Exit codes: 0 done; 1 no such key, condition not met, nodes differ, or file damaged; 2 failed.";

/// Reads and writes keys of a Squall cluster, watches them, shows its status, and measures it.
#[derive(Parser)]
#[command(name = "kvctl", version, after_help = AFTER_HELP)]
pub struct Arguments {
    /// The configuration file. By default cluster.conf in ./squall-data or /etc/squall.
    #[arg(short, long = "config", value_name = "FILE", global = true)]
    pub file: Option<PathBuf>,
    /// Give up after this many seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", global = true)]
    pub timeout: u64,
    /// Print JSON, for scripts.
    #[arg(long, global = true)]
    pub json: bool,
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(subcommand)]
    pub action: Action,
}

#[derive(Subcommand)]
pub enum Action {
    /// Set a key, always or under a condition.
    #[command(visible_alias = "set")]
    Put(keys::Put),
    /// Print the value of a key.
    Get(keys::Get),
    /// Append to the value of a key; prints the new length.
    Append(keys::Append),
    /// Delete a key, always or under a condition.
    Del(keys::Del),
    /// List keys in the order of their bytes.
    List(list::List),
    /// Execute a Redis command and print its reply.
    Exec(exec::Exec),
    /// Print the changes of a key or a prefix as they happen.
    Watch(watch::Watch),
    /// Type commands at a prompt, with a history.
    Shell,
    /// Generate load, and measure throughput and latency.
    Bench(bench::Bench),
    /// Show every node: its role, term and progress.
    Status(status::Status),
    /// Examine the cluster, and say what would help.
    Doctor(doctor::Doctor),
    /// Show the latency of writes, stage by stage.
    Latency,
    /// Show recent slow requests, with the time of each stage.
    Slowlog(slowlog::Slowlog),
    /// Execute a Redis command, and show its timeline on every node.
    Trace(trace::Trace),
    /// List or change the members.
    #[command(subcommand)]
    Member(members::Member),
    /// Transfer leadership to a node, by default to the most up-to-date one.
    Transfer(members::Transfer),
    /// Show the sites, add a standby site, or switch to it.
    #[command(subcommand)]
    Site(site::Site),
    /// Show the databases, split one into partitions, or set their numbers of replicas.
    #[command(subcommand)]
    Database(partitions::Database),
    /// Show the partitions, find that of a key, or move a replica.
    #[command(subcommand)]
    Partition(partitions::Partition),
    /// Show what each node holds, set its rack or weight, empty it, or give it up.
    #[command(subcommand)]
    Node(placement::Node),
    /// Show, pause or await the moves by which the cluster spreads its replicas.
    #[command(subcommand, after_help = placement::BALANCE_HELP)]
    Balance(placement::Balance),
    /// Compare the checksums of all replicas at the same log entry.
    Check,
    /// Save, verify or restore a backup.
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Back up continuously, and restore any moment.
    #[command(subcommand, after_help = backup::HELP)]
    Backup(backup::Subcommands),
    /// Import an RDB file, or follow a running Redis and switch over.
    Import(import::Import),
    /// Write all data as an RDB file that Redis loads.
    Export(export::Export),
    Compact(compact::Compact),
    LogLevel(log_level::LogLevel),
    /// Inspect a stopped node's files.
    #[command(subcommand)]
    Wal(wal::Wal),
    /// Print a completion script for a shell.
    Completions {
        /// The shell to complete for.
        shell: clap_complete::Shell,
    },
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_option_of_a_subcommand_hides_a_global_one() {
        <super::Arguments as clap::CommandFactory>::command().debug_assert();
    }
}
