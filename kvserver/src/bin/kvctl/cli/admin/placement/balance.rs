//! `kvctl balance`: shows the balancer's plan, and pauses it.

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;
use serde_json::json;
use squall_api::partitions::{Operation, Overview};

use super::wait::{redundancy, until_whole};
use super::watch::{Watch, describe_move};
use super::{exit_code, operate};
use crate::cli::Cluster;
use crate::cli::output::{OutputFormat, mib, say};

pub const HELP: &str = "\
Once a database is split, the cluster rebalances automatically. The balancer runs on the leader of
the root group. In this order, it re-replicates partitions that have lost a replica, spreads each
partition's replicas over the racks, evens out the leaders, evens out the replicas according to the
nodes' weights, and splits partitions that exceed the setting partition_bytes_max. It starts no new
step while a third or more of the nodes are down.

  kvctl wait                                  waits until no step remains
  kvctl balance plan                          shows the remaining steps, and their reasons
  kvctl balance pause                         prevents re-replication during maintenance that takes
                                              longer than the setting lost_after_ms";

const PLAN_HELP: &str = "\
The command changes nothing. Exit code 2: the root group has no leader.";

const NO_LAYOUT: &str = "Every node has all data, so there is nothing to balance. Rebalancing \
    begins after `kvctl database split`.";
const BALANCED: &str = "The cluster is balanced.";

#[derive(Subcommand)]
pub enum Balance {
    /// Show the replica moves in progress, the next steps with their reasons, and blocked steps.
    #[command(after_help = PLAN_HELP)]
    Plan,
    /// Pause rebalancing, including the re-replication of lost replicas. Moves in progress finish.
    Pause,
    /// Resume rebalancing after a pause.
    Resume,
    /// As `kvctl wait`, but with no time limit while the root group has no leader.
    #[command(hide = true)]
    Wait,
}

impl Balance {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self {
            Balance::Plan => plan(cluster),
            Balance::Pause => {
                let text = "The balancer is paused: there is no rebalancing or re-replication \
                    until `kvctl balance resume`. Moves in progress continue.";
                operate(cluster, Operation::Pause, text)
            }
            Balance::Resume => {
                operate(cluster, Operation::Resume, format_args!("The balancer is running."))
            }
            Balance::Wait => wait(cluster),
        }
    }
}

fn plan(cluster: &Cluster) -> Result<ExitCode> {
    let mut admin = cluster.admin();
    let mut overview = admin.overview()?;
    overview.redundancy = redundancy(&mut admin, &overview);
    let shortfalls = overview.shortfalls();
    match cluster.format {
        OutputFormat::Text => print_plan(&overview),
        OutputFormat::Json => say!(
            "{:#}",
            json!({
                "balancer": overview.balancer,
                "version": overview.version,
                "is_paused": overview.is_paused,
                "is_balanced": overview.is_balanced() && shortfalls.is_empty(),
                "shortfalls": shortfalls,
                "moving": Vec::from_iter(overview.moving()),
                "steps": overview.steps,
                "obstacles": overview.obstacles,
                "stalled_seconds": overview.stalled_seconds,
            })
        ),
    }
    Ok(exit_code(&overview))
}

pub fn print_plan(overview: &Overview) {
    let steps = overview.steps.iter().zip(1..).map(|(step, number)| {
        let size = if step.bytes > 0 { format!(" ({} MiB)", mib(step.bytes)) } else { "".into() };
        format!("{number}. {}{size}: {}", step.action, step.reason)
    });
    print_section("In progress:", overview.moving().map(describe_move));
    print_section("Steps:", steps);
    print_section("Obstacles:", overview.obstacles.iter().cloned());
    let shortfalls = overview.shortfalls();
    print_section("Missing:", shortfalls.iter().cloned());
    if overview.is_balanced() && overview.obstacles.is_empty() && shortfalls.is_empty() {
        say!("{}", summary(overview));
    }
    if overview.is_paused {
        say!("The balancer is paused; run `kvctl balance resume` to continue.");
    }
}

fn print_section(title: &str, lines: impl Iterator<Item = String>) {
    for (position, line) in lines.enumerate() {
        if position == 0 {
            say!("{title}");
        }
        say!("  {line}");
    }
}

fn summary(balanced: &Overview) -> &'static str {
    if balanced.partitions.is_empty() { NO_LAYOUT } else { BALANCED }
}

fn wait(cluster: &Cluster) -> Result<ExitCode> {
    let mut admin = cluster.admin();
    // A wrong file or password must fail at once.
    admin.overview()?;
    let mut watch = Watch::new(cluster, admin)?;
    let balanced = until_whole(cluster, &mut watch, 0)?.overview;
    watch.progress.report(
        json!({ "version": balanced.version, "is_balanced": true }),
        format_args!("{}", summary(&balanced)),
    );
    Ok(ExitCode::SUCCESS)
}
