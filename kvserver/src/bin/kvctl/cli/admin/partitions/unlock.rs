//! `kvctl partition unlock`: lists or drops the locks that only a lost partition could end.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::json;
use squall_api::partitions::StrandedLock;

use crate::cli::output::{OutputFormat, say};
use crate::cli::{Cluster, NOT_DONE};

pub const HELP: &str = "\
One partition decides whether a transaction across partitions commits. While it has no quorum, the
transaction's keys stay locked in the other partitions, too, and requests for them fail with
CLUSTERDOWN. The locks end by themselves when that partition returns, or is recovered.

With --force, the listed keys keep their values from before the transaction. If that had committed,
it is then torn: its other keys have the new values. Its client has received no success.

  kvctl partition unlock            lists the keys, and changes nothing
  kvctl partition unlock --force

Exit code 1: keys stay locked.";

#[derive(clap::Args)]
pub struct Unlock {
    /// Drop the locks, even though that may tear their transactions.
    #[arg(long)]
    force: bool,
}

impl Unlock {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let (mut admin, mut found) = (cluster.admin(), Vec::new());
        for (node, report) in admin.partition_reports()? {
            let stranded = report.replicas.iter().filter(|replica| replica.stranded.is_some());
            for group in stranded.map(|replica| replica.partition.group) {
                for StrandedLock { home, keys } in admin.unlock(node, group, self.force)? {
                    if cluster.format != OutputFormat::Json {
                        say!("partition {group}, for partition {home}: {}", keys.join(", "));
                    }
                    found.push(json!({ "partition": group, "home": home, "keys": keys }));
                }
            }
        }
        match (cluster.format, found.is_empty(), self.force) {
            (OutputFormat::Json, ..) => {
                say!("{}", json!({ "locks": found, "dropped": self.force }))
            }
            (_, true, _) => say!("no key is locked for a lost partition"),
            (_, false, true) => say!("these keys are unlocked, and may lack one write each"),
            (_, false, false) => say!("--force unlocks these keys; see --help for the risk"),
        }
        Ok(if found.is_empty() || self.force { ExitCode::SUCCESS } else { NOT_DONE.into() })
    }
}
