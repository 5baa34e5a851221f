//! `kvctl node add`: makes a running node a member, and waits until it carries its share.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use serde_json::json;
use squall_api::partitions::{GroupId, Survey};
use squall_client::config::MemberAddress;
use squall_client::{AdminClient, explain};

use super::wait::{redundancy, until_whole};
use super::watch::Watch;
use crate::cli::Cluster;
use crate::cli::refusal::is_auth_failure;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub const HELP: &str = "\
First start the node with `kvserver node --id ID --join`. Its configuration file needs only its own
lines and those of one member; no other node's file changes.

  kvctl node add 4 10.0.0.4:7001

The node receives the data. In a cluster without partitions it then becomes a voter; with
partitions, replicas move to it. A node at another site than the voters becomes a standby node. It
is safe to interrupt the command, and to repeat it.";

#[derive(Args)]
pub struct Add {
    /// The id that the node was started with.
    id: u64,
    /// The HOST:PORT at which other nodes reach it; by default from the configuration file.
    address: Option<String>,
    /// The node's port for Redis clients; by default from the configuration file, or PORT + 1000.
    #[arg(long, requires = "address")]
    redis_port: Option<u16>,
    /// The node's port for status and metrics; by default from the configuration file, or PORT +
    /// 2000.
    #[arg(long, requires = "address")]
    admin_port: Option<u16>,
    /// In a cluster without partitions, leave it a learner: it has the data, but does not vote.
    #[arg(long)]
    learner: bool,
    /// Do not wait for replicas to move, for example because more nodes follow.
    #[arg(long)]
    no_wait: bool,
}

impl Add {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let (id, mut admin) = (self.id, cluster.admin());
        let address = match &self.address {
            Some(address) => admin.address_at(id, address, self.redis_port, self.admin_port)?,
            None => cluster.config.address(cluster.config.node(id).context("give its HOST:PORT")?),
        };
        let members = admin.members()?;
        let member = members.iter().find(|member| member.id == id);
        match member.and_then(|member| member.node.as_ref()) {
            Some(known) if known.rpc_address() != address.node.rpc_address() => bail!(
                "node {id} is a member already, at {}; give the new node another id",
                known.rpc_address()
            ),
            _ => probe(&mut admin, &address, cluster.timeout)?,
        }
        if member.is_none() {
            admin.add_named(&address.node, address.name)?;
        }
        let mut watch = Watch::new(cluster, cluster.admin())?.with_timeout(cluster.timeout);
        until_caught_up(cluster, &mut watch, id)?;

        let reports = admin.partition_reports()?;
        let survey = Survey::of(reports.values());
        let votes = survey.leader(GroupId::ROOT).is_some_and(|root| root.voters.contains(&id));
        let role = if survey.standbys().contains(&id) {
            "a standby node"
        } else if !survey.partitions().is_empty() {
            "a member"
        } else if votes {
            "a voter"
        } else if self.learner {
            "a learner"
        } else {
            admin.promote(id)?;
            "a voter"
        };
        let mut json = json!({ "node_id": id, "is_whole": !self.no_wait });
        let rest = if self.no_wait {
            "`kvctl wait` shows the progress.".to_owned()
        } else {
            let whole = until_whole(cluster, &mut watch, 0)
                .with_context(|| format!("node {id} is {role}"))?;
            json["can_lose_a_voter"] = whole.can_lose_a_voter().into();
            format!("the cluster is whole.{}", whole.caveat())
        };
        watch.progress.report(json, format_args!("Node {id} is {role}; {rest}"));
        Ok(ExitCode::SUCCESS)
    }
}

/// Fails unless the node responds within `timeout`.
fn probe(admin: &mut AdminClient, address: &MemberAddress, timeout: Duration) -> Result<()> {
    let (started, id, at) = (Instant::now(), address.node.id, address.node.rpc_address());
    loop {
        let error = match admin.probe(address.clone()) {
            Ok(report) if report.node_id == id => return Ok(()),
            Ok(report) => bail!("the node at {at} has the id {}, not {id}", report.node_id),
            Err(error) => error,
        };
        let reason = explain(&error);
        if is_auth_failure(&error) {
            bail!(
                "node {id} was not added: {reason}. Its file needs the cluster's password, \
                 certificates and cluster_id, and its directory must be empty"
            );
        }
        if started.elapsed() >= timeout {
            bail!(
                "node {id} does not respond at {at} ({reason}), so it was not added; check the \
                 address, or start it with `kvserver node --id {id} --join`"
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until a member has the root group's data.
pub fn until_caught_up(cluster: &Cluster, watch: &mut Watch, id: u64) -> Result<()> {
    let mut admin = cluster.admin();
    let (mut advanced_at, mut progress) = (Instant::now(), None);
    watch.until(0, "repeat the command to continue", |overview| {
        let groups = redundancy(&mut admin, overview);
        let root = groups.first();
        if root.is_some_and(|root| root.ready.contains(&id)) {
            return Ok(ControlFlow::Break(()));
        }
        if std::mem::replace(&mut progress, root.map(|root| root.progress)) != progress {
            advanced_at = Instant::now();
        } else if advanced_at.elapsed() >= cluster.timeout {
            bail!(
                "node {id} is a member, but receives no data; check that the other nodes reach its \
                 address, or run `kvctl node remove {id}`"
            );
        }
        Ok(ControlFlow::Continue(format!("node {id} is receiving the data")))
    })
}
