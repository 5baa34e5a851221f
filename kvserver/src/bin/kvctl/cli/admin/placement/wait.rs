//! `kvctl wait`: returns once the cluster is whole. Other subcommands end with the same wait.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};
use serde_json::json;
use squall_api::partitions::{NodeState, NodeView, Overview, Redundancy, Survey};
use squall_client::AdminClient;

use super::watch::{Watch, describe_move, obstacles};
use crate::cli::Cluster;
use crate::cli::output::mib;
use crate::cli::refusal::Refusal;

/// The fewest voters of which one may fail.
const VOTERS_MIN: usize = 3;

pub const HELP: &str = "\
The cluster is whole when every member responds and has caught up, every partition has a leader and
all its replicas, also at the standby site, and the balancer has no step left. A node that is lost
does not count once its replicas are made again. Run the command after a start, after any change,
and before the next step of a script. To restart a node, `kvctl node ok-to-stop` is enough.

The result also says if the cluster has too few voters to lose one, as with two nodes or replicas=1.
With --json, can_lose_a_voter is false then.

--timeout does not limit the wait while data are being copied.
Exit code 2: nothing has advanced for --timeout seconds; the message says what is missing.";

/// A cluster that has all the replicas that its members and settings allow. That may be too few to
/// survive a failure.
pub struct Whole {
    pub overview: Overview,
    /// The first group that stops if one of its voters fails.
    fragile: Option<Redundancy>,
}

impl Whole {
    pub fn can_lose_a_voter(&self) -> bool {
        self.fragile.is_none()
    }

    /// Returns the sentences that end a result, after a space; none if it can lose a voter.
    pub fn caveat(&self) -> String {
        let Some(fragile) = &self.fragile else { return String::new() };
        let remedy = match fragile.group.is_root() {
            true => "`kvctl node add` adds a node",
            false => "`kvctl database set --replicas` adds replicas",
        };
        let (name, voters) = (fragile.name(), fragile.voters.len());
        format!(" It has too few voters to lose one: {name} has {voters}. {remedy}.")
    }
}

pub fn run(cluster: &Cluster) -> Result<ExitCode> {
    // The nodes may be starting, but a wrong file or password must fail at once.
    if let Some(refusal) = Refusal::find(&cluster.config) {
        return Err(refusal.into());
    }
    let mut watch = Watch::new(cluster, cluster.admin())?.with_timeout(cluster.timeout);
    let whole = until_whole(cluster, &mut watch, 0)?;
    let Overview { version, nodes, partitions, .. } = &whole.overview;
    check_voters(&whole.overview)?;
    let (nodes, partitions) = (nodes.iter().filter(is_up).count(), partitions.len());
    let extent = match partitions {
        0 => "each has all data".to_owned(),
        1 => "the partition has its replicas".to_owned(),
        _ => format!("all {partitions} partitions have their replicas"),
    };
    let nodes = if nodes == 1 { "1 node is".into() } else { format!("{nodes} nodes are") };
    let can_lose_a_voter = whole.can_lose_a_voter();
    watch.progress.report(
        json!({ "version": version, "is_whole": true, "can_lose_a_voter": can_lose_a_voter }),
        format_args!("The cluster is whole: {nodes} up, and {extent}.{}", whole.caveat()),
    );
    Ok(ExitCode::SUCCESS)
}

/// Without the balancer, no learner is promoted by itself, as after an interrupted takeover.
fn check_voters(overview: &Overview) -> Result<()> {
    let active = overview.nodes.iter().filter(|node| !node.is_standby && !node.is_draining);
    let (voters, learners): (Vec<_>, Vec<_>) = active.partition(|node| node.votes_in_root);
    if let Some(learner) = learners.first()
        && voters.len() < VOTERS_MIN
        && voters.len() + learners.len() >= VOTERS_MIN
    {
        bail!(
            "the cluster is not whole: it has too few voters to lose one; run `kvctl node promote \
             {}`",
            learner.id
        );
    }
    Ok(())
}

fn is_up(node: &&NodeView) -> bool {
    node.state == NodeState::Up
}

/// Waits for an overview from `version` on that lacks nothing.
pub fn until_whole(cluster: &Cluster, watch: &mut Watch, version: u64) -> Result<Whole> {
    let mut admin = cluster.admin();
    // Some obstacles pass within seconds, such as a node that has just started.
    let (mut advanced_at, mut progress) = (Instant::now(), Vec::new());
    let afterwards = "the cluster continues; see `kvctl balance plan`";
    watch.until(version, afterwards, |overview| {
        let groups = redundancy(&mut admin, overview);
        let mut missing = [obstacles(overview), overview.shortfalls_by(&groups)].concat();
        // Until such a change ends, a group's voters include those that leave.
        let changing = groups.iter().filter(|group| group.is_changing_members);
        missing.extend(changing.map(|group| format!("{} is changing its members", group.name())));
        if overview.is_balanced() && missing.is_empty() && !groups.is_empty() {
            let fragile = groups.into_iter().find(|group| group.voters.len() < VOTERS_MIN);
            return Ok(ControlFlow::Break(Whole { overview: overview.clone(), fragile }));
        }
        let is_working = overview.moving().next().is_some()
            || (!overview.steps.is_empty() && !overview.is_paused);
        let earlier =
            std::mem::replace(&mut progress, groups.iter().map(|it| it.progress).collect());
        if is_working || earlier != progress {
            advanced_at = Instant::now();
        } else if advanced_at.elapsed() >= cluster.timeout {
            bail!("the cluster is not whole: {}", missing.join("; "));
        }
        Ok(ControlFlow::Continue(match missing.first().filter(|_| !is_working) {
            Some(first) => first.clone(),
            None => describe_work(overview),
        }))
    })
}

/// Returns that of each group, the root first. An earlier release does not send it.
pub fn redundancy(admin: &mut AdminClient, overview: &Overview) -> Vec<Redundancy> {
    if !overview.redundancy.is_empty() {
        return overview.redundancy.clone();
    }
    let reports = admin.partition_reports();
    reports.map(|reports| Survey::of(reports.values()).redundancies()).unwrap_or_default()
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
