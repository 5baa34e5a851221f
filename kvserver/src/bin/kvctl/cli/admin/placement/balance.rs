//! `kvctl balance`: shows the balancer's plan, pauses it, and waits for its end.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Subcommand;
use serde_json::json;
use squall_api::partitions::{Operation, Overview};

use super::watch::{Watch, describe_move, obstacles};
use super::{exit_code, operate};
use crate::cli::Cluster;
use crate::cli::output::{OutputFormat, mib, say};

pub const HELP: &str = "\
Once a database is split, the cluster rebalances automatically. The balancer runs on the leader of
the root group. In this order, it re-replicates partitions that have lost a replica, spreads each
partition's replicas over the racks, evens out the leaders, evens out the replicas according to the
nodes' weights, and splits partitions that exceed the setting partition_bytes_max. It starts no new
step while a third or more of the nodes are down.

  kvctl member add 4 && kvctl balance wait    adds a node, and waits for rebalancing
  kvctl balance plan                          shows the remaining steps, and their reasons
  kvctl balance pause                         prevents re-replication during maintenance that takes
                                              longer than the setting lost_after_ms";

const PLAN_HELP: &str = "\
The command changes nothing. Exit code 2: the root group has no leader.";

const WAIT_HELP: &str = "\
--timeout does not limit the wait while rebalancing makes progress.
Exit code 2: all remaining steps have been blocked for --timeout seconds.";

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
    /// Wait until rebalancing has finished, and show its progress.
    #[command(after_help = WAIT_HELP)]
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
    let overview = cluster.admin().overview()?;
    match cluster.format {
        OutputFormat::Text => print_plan(&overview),
        OutputFormat::Json => say!(
            "{:#}",
            json!({
                "balancer": overview.balancer,
                "version": overview.version,
                "is_paused": overview.is_paused,
                "is_balanced": overview.is_balanced(),
                "moving": Vec::from_iter(overview.moving()),
                "steps": overview.steps,
                "obstacles": overview.obstacles,
                "stalled_seconds": overview.stalled_seconds,
            })
        ),
    }
    Ok(exit_code(&overview))
}

fn print_plan(overview: &Overview) {
    let steps = overview.steps.iter().zip(1..).map(|(step, number)| {
        let size = if step.bytes > 0 { format!(" ({} MiB)", mib(step.bytes)) } else { "".into() };
        format!("{number}. {}{size}: {}", step.action, step.reason)
    });
    print_section("In progress:", overview.moving().map(describe_move));
    print_section("Steps:", steps);
    print_section("Obstacles:", overview.obstacles.iter().cloned());
    if overview.is_balanced() && overview.obstacles.is_empty() {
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

fn summary(balanced: &Overview) -> String {
    match balanced.missing_replicas() {
        _ if balanced.partitions.is_empty() => NO_LAYOUT.into(),
        0 => BALANCED.into(),
        missing => format!(
            "No step is planned, but replicas are missing: {missing}. `kvctl doctor` says why."
        ),
    }
}

fn wait(cluster: &Cluster) -> Result<ExitCode> {
    let mut admin = cluster.admin();
    // A wrong file or password must fail at once.
    admin.overview()?;
    let mut watch = Watch::new(cluster, admin)?;
    // Some obstacles pass within seconds, such as a node that has just started.
    let mut blocked_since = None;
    let afterwards = "the balancer continues; see `kvctl balance plan`";
    let balanced = watch.until(0, afterwards, |overview| {
        let obstacles = obstacles(overview);
        if overview.is_balanced() && obstacles.is_empty() {
            return Ok(ControlFlow::Break(overview.clone()));
        }
        let is_idle = overview.steps.is_empty() || overview.is_paused;
        if !is_idle || overview.moving().next().is_some() {
            blocked_since = None;
        } else if blocked_since.get_or_insert_with(Instant::now).elapsed() >= cluster.timeout {
            bail!("rebalancing is blocked: {}", obstacles.join("; "));
        }
        Ok(ControlFlow::Continue(describe_work(overview)))
    })?;
    watch.progress.report(
        json!({ "version": balanced.version, "is_balanced": true }),
        format_args!("{}", summary(&balanced)),
    );
    Ok(ExitCode::SUCCESS)
}

fn describe_work(overview: &Overview) -> String {
    let (steps, moving) = (overview.steps.len(), overview.moving().count());
    let size = mib(overview.steps.iter().map(|step| step.bytes).sum());
    let first = overview.moving().next().map(|view| format!("; {}", describe_move(view)));
    format!(
        "{moving} moves in progress, {steps} more steps planned with {size} MiB to copy{}",
        first.unwrap_or_default()
    )
}
