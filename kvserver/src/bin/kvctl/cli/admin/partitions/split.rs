//! `kvctl database split`: has the cluster plan a split, and waits for its end.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use serde_json::json;
use squall_api::partitions::{NodeReport, Partition, PartitionMap, SplitRequest, Stage};
use squall_client::AdminClient;

use super::view::View;
use crate::cli::Cluster;
use crate::cli::output::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONTINUES: &str = "the cluster continues the split by itself; see `kvctl partition list`";

pub const HELP: &str = "\
A partition is a shard with its own leader and replicas, and can use its own CPU core. Split when a
node's only worker thread is busy, other cores are idle, and there are hundreds of clients. A split
cannot be undone: partitions never merge.

  kvctl database split 0 --into 8    divides database 0 by hash slot. A request with keys of several
                                     slots then costs more, or fails with CROSSSLOT; see
                                     docs/transactions.md. Keys with one {tag} share a slot.
  kvctl database split 3             moves all of database 3 into one partition of its own.

Before the first split, every node has all data. Afterwards each partition has 3 replicas, so more
nodes add capacity. `kvctl config set replicas` changes that number.

Clients stay connected, and their requests pause for less than a second. It is safe to interrupt the
command, and to repeat it.";

#[derive(Args)]
pub struct Split {
    /// The number of the database.
    database: u8,
    /// The number of partitions after the split: a multiple of the current number. With 1, the
    /// database stays whole, and gets a partition of its own.
    #[arg(long, value_name = "PARTITIONS", default_value_t = 1)]
    into: usize,
    /// Split even if clients have sent commands within the last day that would fail after the
    /// split.
    #[arg(long)]
    force: bool,
    /// Show the partitions that there would be, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

impl Split {
    /// Returns the view after the split, unless that is a dry run.
    pub fn run(self, cluster: &Cluster) -> Result<Option<View>> {
        let Self { database, into: count, force, dry_run } = self;
        let mut admin = cluster.admin();
        if dry_run {
            print_plan(&admin.preview_split(SplitRequest { database, count, force })?, cluster);
            return Ok(None);
        }
        let planned = admin.split(SplitRequest { database, count, force })?;
        let progress = Progress::interruptible(cluster.format)?;
        let view = wait(&mut admin, &planned, &progress, cluster.timeout)?;
        explain_replicas(&mut admin, database, &progress, cluster.timeout);
        // The layout comes a moment after the first split.
        Ok(Some(admin.partition_reports().map_or(view, View::of)))
    }
}

fn print_plan(map: &PartitionMap, cluster: &Cluster) {
    let partitions = map.planned_partitions();
    let describe = |it: &Partition| json!({ "partition": it.group, "scope": it.scope.to_string() });
    let lines = partitions.iter().map(|it| format!("partition {}: {}\n", it.group, it.scope));
    Progress::new(cluster.format).report(
        json!({ "dry_run": true, "partitions": Vec::from_iter(partitions.iter().map(describe)) }),
        format_args!("{}Nothing was changed.", String::from_iter(lines)),
    );
}

/// Waits for the layout, and says so if it keeps the database on only some of the nodes.
fn explain_replicas(admin: &mut AdminClient, database: u8, progress: &Progress, timeout: Duration) {
    let started = Instant::now();
    let overview = loop {
        match admin.overview() {
            Ok(overview) if overview.version > 0 => break overview,
            _ if started.elapsed() >= timeout || progress.check_interrupted().is_err() => return,
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    };
    let nodes = overview.nodes.iter().filter(|node| !node.is_standby).count();
    if let Some(&replicas) = overview.replicas.get(usize::from(database))
        && usize::from(replicas) < nodes
    {
        progress.warn(format_args!(
            "the partitions of database {database} keep {replicas} replicas on the {nodes} nodes, \
             so each node has only a part of the data. `kvctl config set replicas N` \
             changes the number"
        ));
    }
}

/// Waits until the splits of `planned` have ended, and their children have leaders. A large store
/// takes long, so only the loss of the root's leader counts against `timeout`.
fn wait(
    admin: &mut AdminClient,
    planned: &PartitionMap,
    progress: &Progress,
    timeout: Duration,
) -> Result<View> {
    let mut led_at = Instant::now();
    loop {
        let view = View::of(admin.partition_reports().unwrap_or_default());
        let has_ended = planned
            .splits
            .iter()
            .all(|split| view.map.stage_of(split.parent) == Some(Stage::Retired));
        if has_ended && view.partitions().iter().all(|row| row.leader.is_some()) {
            return Ok(view);
        }
        let leads_root = |(id, report): (&u64, &NodeReport)| {
            report.replicas.first().is_some_and(|root| root.leader == Some(*id))
        };
        if !has_ended && view.reports.iter().any(leads_root) {
            led_at = Instant::now();
        } else if led_at.elapsed() >= timeout {
            bail!("no leader responds. Once a majority of the nodes is running, {CONTINUES}");
        }
        let state = view
            .split_in_progress()
            .unwrap_or_else(|| "the partitions are electing their leaders".into());
        if progress.show(format_args!("{state}")).is_err() {
            bail!("interrupted; {CONTINUES}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
