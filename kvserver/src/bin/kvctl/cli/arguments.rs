//! The command line. The comments on its types, and on those of the subcommands, are the help text.

use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};

use super::admin::{
    compact, config, log_level, members, partitions, placement, site, snapshot, wal,
};
use super::data::{exec, keys, list, watch};
use super::inspect::{doctor, slowlog, status, trace};
use super::session::TargetOptions;
use super::{backup, bench, export, import, restore};

/// The headings in the list of subcommands, each with the first variant of [`Action`] below it.
/// `packaging/manual` recognizes a heading by its first word.
const GROUPS: [(&str, &str); 5] = [
    ("Commands for keys and values:", "put"),
    ("Commands for monitoring and troubleshooting:", "status"),
    ("Commands for nodes, partitions and rebalancing:", "node"),
    ("Commands for backups and migration:", "backup"),
    ("Commands for maintenance and setup:", "compact"),
];

const AFTER_HELP: &str = "\
Tasks:
  Add a node                  kvctl node add 4 10.0.0.4:7001
  Remove a node, dead or not  kvctl node remove 2
  Restart a node safely       kvctl node ok-to-stop 2
  Wait until all is well      kvctl wait
  Change a setting            kvctl config set lost_after_ms 2min
  Shard or reshard            kvctl database split 0 --into 8
  Back up continuously        kvctl backup run --to s3://bucket/shop
  Save a one-off backup       kvctl snapshot save monday.snap
  Undo a FLUSHALL             kvctl backup undo 4711
  Point-in-time recovery      kvctl restore --at '10 min ago' --into-cluster
  Restore to a new cluster    kvctl restore monday.snap --data-dir squall-new
  Migrate from Redis          kvctl import --from redis.example:6379
  Recover a lost partition    kvctl partition recover 3
  Disaster or quorum loss     kvctl site takeover west

Examples:
  kvctl put greeting hello               kvctl get greeting
  kvctl append greeting ' world'         kvctl del greeting
  kvctl put lock me --if-absent --ttl 30 kvctl del lock --if-value me
  kvctl list user: --values              kvctl watch --prefix user:
  kvctl bench --clients 64 --seconds 10  kvctl -f test.conf status
  kvctl exec INCR counter                kvctl shell
  kvctl node list                        kvctl transfer 4
  kvctl latency                          kvctl trace SET greeting hello
  kvctl slowlog --count 20               kvctl config get
  kvctl doctor                           kvctl status --since 30d
  kvctl partition list                   kvctl partition move 3 --from 1 --to 4
  kvctl set logo < logo.png              kvctl --url redis://ann@10.0.0.1:6379/2 shell

Terms:
  partition     A shard: a part of the keys. Until the first split, the root group has all keys.
  replica       One node's copy of the data, or of a partition. The leader's copy counts, too.
  leader        The replica that accepts writes, like a Redis primary. The voters elect it.
  voter         A replica that votes in elections and acknowledges writes. A learner does neither.
  standby       A replica at the second site. It votes only after a switch or a takeover.
  quorum        A majority of the voters, such as 2 of 3. Elections and writes need a quorum.
  Raft group    A leader and the other replicas of the same data. Each partition is one.
  root group    The first Raft group, number 0. After a split it has only the cluster's metadata.
  log entry     A numbered record in a Raft group's log of writes, which is like Redis's AOF.

When kvctl connects with the configuration file, each write is applied exactly once, even across
failovers. With --url, --user or --db, kvctl sends a write once, and reports an unknown outcome.
Values go to standard output unchanged, messages to standard error.
Exit codes: 0 done; 1 no such key, condition not met, replicas differ, or file damaged; 2 failed.";

/// Reads and writes the keys of a Squall cluster, and monitors, scales and backs up the cluster.
#[derive(Parser)]
#[command(name = "kvctl", version, after_help = AFTER_HELP)]
pub struct Arguments {
    /// The cluster's configuration file. By default cluster.conf in ./squall-data or /etc/squall.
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

impl Arguments {
    /// Returns the parser with the headings of [`GROUPS`] in its help. clap has no headings for
    /// subcommands, so this inserts them into the list that clap has rendered.
    pub fn command_with_groups() -> clap::Command {
        let mut help = Self::command().render_help().to_string().replacen("\nCommands:\n", "", 1);
        for (heading, first) in GROUPS {
            if let Some(line_end) = help.find(&format!("\n  {first} ")) {
                help.insert_str(line_end, &format!("\n\n{heading}"));
            }
        }
        Self::command().override_help(help)
    }
}

#[derive(Subcommand)]
pub enum Action {
    /// Set a key, optionally with an expiry or a condition.
    #[command(visible_alias = "set")]
    Put(keys::Put),
    /// Print the value of a key.
    Get(keys::Get),
    /// Append to the value of a key, and print the new length.
    Append(keys::Append),
    /// Delete a key, optionally only if it has a given value or version.
    Del(keys::Del),
    /// List keys in lexicographic order.
    List(list::List),
    /// Run any Redis command and print its reply.
    Exec(exec::Exec),
    /// Print changes to a key, or to all keys with a prefix, as they happen.
    Watch(watch::Watch),
    /// Open an interactive prompt with a history, like redis-cli.
    Shell,

    /// Show each node's role, election term and replication progress.
    Status(status::Status),
    /// Wait until all nodes have caught up, and all partitions have their replicas.
    #[command(after_help = placement::wait::HELP)]
    Wait,
    /// Check the cluster's health, and suggest a fix for each problem.
    Doctor(doctor::Doctor),
    /// Check that replicas are consistent: compare their checksums at the same log entry.
    Check,
    /// Show the latency of writes, broken down by stage.
    Latency,
    /// Show recent slow requests, with the time spent in each stage.
    Slowlog(slowlog::Slowlog),
    /// Run a Redis write command, and show its timeline on every node.
    Trace(trace::Trace),
    /// Run a benchmark: generate load, and measure throughput and latency.
    Bench(bench::Bench),

    /// List, add or remove nodes, set a node's rack, or ask whether a node may stop.
    #[command(subcommand, after_help = placement::NODE_HELP)]
    Node(placement::Node),
    /// List, add, promote or remove members, in single steps.
    #[command(subcommand, hide = true, after_help = members::HELP)]
    Member(members::Member),
    /// Show or change the cluster's settings, without a restart.
    #[command(subcommand, after_help = config::HELP)]
    Config(config::Config),
    /// Transfer leadership to another node: a planned failover.
    Transfer(members::Transfer),
    /// Show the sites (data centers), add a standby site, switch over to it, or take over.
    #[command(subcommand)]
    Site(site::Site),
    /// List databases, split (shard) one into partitions, or set the replication factor.
    #[command(subcommand)]
    Database(partitions::Database),
    /// List partitions, find the partition of a key, move a replica, or recover a partition.
    #[command(subcommand)]
    Partition(partitions::Partition),
    /// Show, pause or resume automatic rebalancing and re-replication.
    #[command(subcommand, after_help = placement::BALANCE_HELP)]
    Balance(placement::Balance),

    /// Run continuous backups, search their log, and undo a write.
    #[command(subcommand, after_help = backup::HELP)]
    Backup(backup::Subcommands),
    /// Save or verify a one-off backup file.
    #[command(subcommand, after_help = snapshot::HELP)]
    Snapshot(snapshot::Snapshot),
    /// Restore a point in time or a backup file: into this cluster, or to a new one.
    Restore(restore::Restore),
    /// Migrate from Redis: load an RDB or AOF file, or replicate a live server.
    Import(import::Import),
    /// Migrate to Redis: write an RDB file, or replicate to a live server.
    Export(export::Export),

    /// Take a snapshot and compact the log now, like BGREWRITEAOF.
    Compact(compact::Compact),
    /// Show or change the log level of running nodes.
    LogLevel(log_level::LogLevel),
    /// Inspect or verify the write-ahead log and snapshots of a stopped node.
    #[command(subcommand)]
    Wal(wal::Wal),
    /// Print a tab completion script for a shell.
    Completions {
        /// The shell that will load the script.
        shell: clap_complete::Shell,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_of_a_subcommand_hides_a_global_one() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn help_lists_every_subcommand_below_a_heading() {
        let help = Arguments::command_with_groups().render_help().to_string();
        let groups: Vec<_> = help.split("\n\n").filter(|it| it.starts_with("Commands")).collect();
        let headings = groups.iter().filter_map(|group| group.lines().next());
        assert!(headings.eq(GROUPS.map(|(heading, _)| heading)), "{help}");

        let rows = groups.iter().flat_map(|group| group.lines().skip(1));
        let listed = rows.filter_map(|row| row.split_whitespace().next());
        let command = Arguments::command();
        let names =
            command.get_subcommands().filter(|it| !it.is_hide_set()).map(clap::Command::get_name);
        assert!(listed.eq(names.chain(["help"])), "{help}");
    }
}
