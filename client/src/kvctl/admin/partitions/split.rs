//! `kvctl database split`: has the cluster plan a split, and waits for its end.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use squall_api::partitions::{NodeReport, PartitionMap, SplitRequest, Stage};

use super::layout::Layout;
use crate::AdminClient;
use crate::kvctl::Cluster;
use crate::kvctl::output::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONTINUES: &str = "the cluster continues the split by itself; see `kvctl partition list`";

pub const HELP: &str = "\
Each partition is a Raft group, and can use a core of its own. Split when a node's only worker is
busy, other cores are idle, and there are hundreds of clients. Partitions never merge again.

  kvctl database split 0 --into 8    divides database 0 by slots. A command, transaction or script
                                     must then have its keys in one slot, or fails with CROSSSLOT.
                                     Keys with the same {tag} have the same slot.
  kvctl database split 3             gives database 3 one partition. It stays whole.

Clients stay connected, and wait for less than a second. It is safe to interrupt the command, and to
repeat it. Afterwards restart the nodes one by one, so that they start more workers.";

#[derive(Args)]
pub struct Split {
    /// The number of the database.
    database: u8,
    /// The number of partitions that it is to have: a multiple of the present one.
    #[arg(long, value_name = "PARTITIONS", default_value_t = 1)]
    into: usize,
    /// Even if clients have sent commands within the last day that would fail after the split.
    #[arg(long)]
    force: bool,
}

impl Split {
    /// Returns the layout after the split.
    pub fn run(self, cluster: &Cluster) -> Result<Layout> {
        let Self { database, into: count, force } = self;
        let mut admin = cluster.admin();
        let planned = admin.split(SplitRequest { database, count, force })?;
        let progress = Progress::interruptible(cluster.format)?;
        let layout = wait(&mut admin, &planned, &progress, cluster.timeout)?;
        let partitions = layout.partitions().len();
        if layout.reports.values().all(|report| report.workers == 1) && partitions > 1 {
            progress.warn(format_args!(
                "the nodes have one worker each. To use more cores, restart them one by one"
            ));
        }
        Ok(layout)
    }
}

/// Waits until the splits of `planned` have ended, and their children have leaders. A large store
/// takes long, so only the loss of the root's leader counts against `timeout`.
fn wait(
    admin: &mut AdminClient,
    planned: &PartitionMap,
    progress: &Progress,
    timeout: Duration,
) -> Result<Layout> {
    let mut led_at = Instant::now();
    loop {
        let layout = Layout::of(admin.partition_reports().unwrap_or_default());
        let has_ended = planned
            .splits
            .iter()
            .all(|split| layout.map.stage_of(split.parent) == Some(Stage::Retired));
        if has_ended && layout.partitions().iter().all(|row| row.leader.is_some()) {
            return Ok(layout);
        }
        let leads_root = |(id, report): (&u64, &NodeReport)| {
            report.replicas.first().is_some_and(|root| root.leader == Some(*id))
        };
        if !has_ended && layout.reports.iter().any(leads_root) {
            led_at = Instant::now();
        } else if led_at.elapsed() >= timeout {
            bail!("no leader responds. Once a majority of the nodes runs, {CONTINUES}");
        }
        let state = layout
            .split_in_progress()
            .unwrap_or_else(|| "the partitions elect their leaders".into());
        if progress.show(format_args!("{state}")).is_err() {
            bail!("interrupted; {CONTINUES}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
