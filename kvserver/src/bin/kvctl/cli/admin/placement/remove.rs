//! `kvctl node remove`: drains the nodes that run, gives up those that do not, and removes all.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use serde_json::json;
use squall_api::partitions::{NodeState, Operation, Overview};
use squall_client::{AdminClient, AdminError};

use super::balance::print_plan;
use super::name_nodes;
use super::nodes::examine_drain;
use super::wait::{redundancy, until_whole};
use super::watch::Watch;
use crate::cli::admin::members::show_progress;
use crate::cli::output::{OutputFormat, Progress, say};
use crate::cli::{Cluster, NOT_DONE};

pub const HELP: &str = "\
A node that runs is drained first, so every partition keeps its number of replicas. It then shuts
down. The replicas of a node that is down are made again at once. The command ends when the cluster
is whole. It is safe to interrupt it, and to repeat it; no configuration file changes.

  kvctl node remove 2 --dry-run    shows what would move
  kvctl node remove 2

The cluster refuses if the other nodes are too few or lack the space, and if a partition would have
no quorum: see `kvctl partition recover --help`. A removed node can join again only without data.

Exit codes: 0 done; 1 an id was not a member; 2 failed or refused.";

#[derive(Args)]
pub struct Remove {
    /// The members' ids, as in `kvctl node list`.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u64>,
    /// Show what would happen, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Remove a running node without a drain, also if fewer replicas remain.
    #[arg(long)]
    no_drain: bool,
    /// As --no-drain, also if the remaining voters have no quorum. The cluster is then unavailable
    /// until a majority of them responds.
    #[arg(long)]
    force: bool,
    /// Do not wait until the replicas of a node that is down are made again.
    #[arg(long)]
    no_wait: bool,
}

impl Remove {
    pub fn run(mut self, cluster: &Cluster) -> Result<ExitCode> {
        let mut admin = cluster.admin().with_progress(show_progress).with_force(self.force);
        let overview = admin.overview()?;
        // Those that are down come first, because they may keep the balancer from draining.
        self.ids.sort_by_key(|id| (is_up(&overview, *id), *id));
        self.ids.dedup();
        if self.dry_run {
            return self.rehearse(cluster, &mut admin, &overview);
        }
        let mut watch = Watch::new(cluster, cluster.admin())?;
        let mut removed = Vec::new();
        for &id in &self.ids {
            if !is_member(&mut admin, id)? {
                watch.progress.warn(format_args!("node {id} is not a member"));
                continue;
            }
            match self.first_step(&overview, id) {
                Some(drain @ Operation::Drain { .. }) => {
                    let version = admin.operate(drain).map_err(advise)?;
                    let afterwards = format!("`kvctl node drain {id} --cancel` cancels the drain");
                    watch.until(version, &afterwards, |overview| examine_drain(overview, id))?;
                    forget(&mut admin, id)?;
                }
                Some(_) => forget(&mut admin, id)?,
                None => drop(admin.remove(id)?),
            }
            removed.push(id);
        }
        let nodes = name_nodes(&self.ids);
        let mut json = json!({ "removed": removed, "is_whole": !self.no_wait && !self.force });
        let rest = if self.no_wait || self.force {
            "`kvctl wait` shows what remains to do.".to_owned()
        } else {
            let mut watch = Watch::new(cluster, admin)?.with_timeout(cluster.timeout);
            let whole =
                until_whole(cluster, &mut watch, 0).with_context(|| format!("removed {nodes}"))?;
            json["can_lose_a_voter"] = whole.can_lose_a_voter().into();
            format!("it is whole.{}", whole.caveat())
        };
        watch.progress.report(json, format_args!("The cluster is without {nodes}; {rest}"));
        Ok(if removed.len() == self.ids.len() { ExitCode::SUCCESS } else { NOT_DONE.into() })
    }

    fn first_step(&self, overview: &Overview, id: u64) -> Option<Operation> {
        match is_up(overview, id) {
            _ if self.force => None,
            true => (!self.no_drain).then_some(Operation::Drain { node: id }),
            false => Some(Operation::Forget { node: id }),
        }
    }

    fn rehearse(
        &self,
        cluster: &Cluster,
        admin: &mut AdminClient,
        overview: &Overview,
    ) -> Result<ExitCode> {
        let groups = redundancy(admin, overview);
        for &id in &self.ids {
            overview.node(id).with_context(|| format!("node {id} is not a member"))?;
            let step = self.first_step(overview, id);
            let is_drained = matches!(step, Some(Operation::Drain { .. }));
            let plan = step.map(|step| admin.preview(step)).transpose();
            let plan = if is_drained { plan.map_err(advise)? } else { plan? };
            let losing = groups.iter().filter(|group| !is_drained && group.voters.contains(&id));
            let losing = Vec::from_iter(losing.map(|group| group.name()));
            let steps = plan.as_ref().map(|plan| &plan.steps);
            let text = match &losing[..] {
                [] => format!("Node {id} would be removed, and no group would lack a voter."),
                all => format!("Node {id} would be removed as a voter of {}.", all.join(", ")),
            };
            let json = json!({ "node_id": id, "dry_run": true, "losing": losing, "steps": steps });
            Progress::new(cluster.format).report(json, format_args!("{text}"));
            if let Some(plan) = plan.filter(|plan| !plan.steps.is_empty())
                && cluster.format == OutputFormat::Text
            {
                print_plan(&plan);
            }
        }
        if cluster.format == OutputFormat::Text {
            say!("Nothing was changed.");
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn is_up(overview: &Overview, id: u64) -> bool {
    overview.node(id).is_some_and(|node| node.state == NodeState::Up)
}

/// Explains the refusal of a drain.
fn advise(error: AdminError) -> anyhow::Error {
    match error {
        AdminError::Refused(reason) => {
            anyhow::anyhow!("{reason}. --no-drain accepts fewer replicas")
        }
        error => error.into(),
    }
}

/// Removes a member that is down or drained.
pub fn forget(admin: &mut AdminClient, id: u64) -> Result<(), AdminError> {
    match admin.operate(Operation::Forget { node: id }).and_then(|_| admin.remove(id)) {
        // Another command has removed it meanwhile.
        Err(AdminError::Refused(_)) if !is_member(admin, id)? => Ok(()),
        result => result.map(drop),
    }
}

/// Only a leader's list proves that a node is not a member: another may be out of date.
pub fn is_member(admin: &mut AdminClient, id: u64) -> Result<bool, AdminError> {
    let members = admin.members()?;
    let is_current = members.iter().any(|member| member.leads);
    Ok(!is_current || members.iter().any(|member| member.id == id))
}
