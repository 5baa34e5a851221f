//! `kvctl site`: shows the sites and the standby's lag, adds a standby, and swaps the sites.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Subcommand;
use squall_api::partitions::{Operation, Survey};
use squall_api::sites::{SiteMember, SiteStatus, SwitchRequest};
use squall_client::config::ConfigFile;
use squall_client::{AdminClient, AdminError};

use super::members::show_progress;
use super::placement::name_nodes;
use super::takeover;
use crate::cli::output::{Column, OutputFormat, Progress, Table, or_dash, say, warn_about_node};
use crate::cli::{Cluster, FAILED};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const MEMBERS: Table<4> = Table([
    Column::left("node", 5),
    Column::left("site", 12),
    Column::left("role", 9),
    Column::right("lag s", 9),
]);

const SWITCH_HELP: &str = "\
The leader first checks that the site has enough nodes, that all of them are up and caught up, and
that every partition has all its replicas there; the command waits for that. A single membership
change then swaps the voters and the standby nodes, and leadership moves to that site. No
acknowledged write is lost, and clients stay connected. It is safe to interrupt the command, and to
repeat it.

Both sites must be up. For disaster recovery after the loss of the active site, see
`kvctl site takeover --help`.";

#[derive(Subcommand)]
pub enum Site {
    /// Show each member's site, and the replication lag of the standby nodes in seconds.
    #[command(after_help = "Exit code 2: no leader responds.")]
    Status,
    /// Add a standby site: its nodes in the configuration file join, and do not vote.
    ///
    /// First write a configuration file with the site's nodes, the sites of all its nodes and the
    /// setting standby_site, and start those nodes with it and --join. Run this command with that
    /// file, and then `kvctl wait`. The running nodes need neither the file nor a restart.
    Add {
        /// The site's name, as in lines such as node3site=… in the configuration file.
        name: String,
    },
    /// Switch over: the standby site becomes active, and the active site becomes the standby.
    #[command(after_help = SWITCH_HELP)]
    Switch {
        /// The site that becomes active: its nodes become the voters.
        name: String,
        /// Switch even if the site has fewer than three nodes or lacks replicas, or the voters are
        /// at several sites.
        #[arg(long)]
        force: bool,
    },
    /// Disaster recovery: the surviving nodes continue without the lost site or quorum.
    #[command(after_help = takeover::HELP)]
    Takeover(takeover::Takeover),
}

impl Site {
    pub fn run(self, cluster: &Cluster, file: &ConfigFile) -> Result<ExitCode> {
        let is_query = matches!(self, Site::Status);
        let status = match self {
            Site::Status => cluster.admin().sites()?,
            Site::Add { name } => add(cluster, file, &name)?,
            Site::Switch { name, force } => {
                switch(cluster, &SwitchRequest { site: name, is_forced: force })?
            }
            Site::Takeover(takeover) => return takeover.run(cluster),
        };
        print(&status, cluster)?;
        Ok(if is_query && status.leader_id.is_none() { FAILED.into() } else { ExitCode::SUCCESS })
    }
}

fn add(cluster: &Cluster, file: &ConfigFile, site: &str) -> Result<SiteStatus> {
    ensure!(
        file.sites().contains(site),
        "the configuration file has no node at site {site}; add lines such as node3site={site}"
    );
    let mut admin = cluster.admin().with_progress(show_progress);
    // An earlier release would take the nodes for future voters.
    let members = admin.sites()?.members;
    let mut awaited = record_sites(&mut admin, file, &members);
    let is_new = |id| members.iter().all(|member| member.node_id != id);
    for node in &cluster.config.nodes {
        if file.site_of(node.id) == Some(site) && is_new(node.id) {
            admin.add(node)?;
            eprintln!("added {}", admin.describe(node.id));
            match admin.partition_report(node.id) {
                Ok(_) => awaited.push(node.id),
                Err(error) => warn_about_node(node.id, &error),
            }
        }
    }
    eprintln!("kvctl: `kvctl wait` returns once the site has all data");
    // The leader learns the sites a moment later. Until then, a standby node looks like a learner.
    let started = Instant::now();
    loop {
        let status = admin.sites()?;
        let is_known = |it: &SiteMember| it.site.is_some() || !awaited.contains(&it.node_id);
        if status.members.iter().all(is_known) || started.elapsed() >= cluster.timeout {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Tells the cluster the sites that the members' own files lack. Returns those members.
fn record_sites(admin: &mut AdminClient, file: &ConfigFile, members: &[SiteMember]) -> Vec<u64> {
    let ids = Vec::from_iter(members.iter().filter(|it| it.site.is_none()).map(|it| it.node_id));
    // The file may omit members. They are where the others without a site are.
    let sites = BTreeSet::from_iter(ids.iter().filter_map(|id| file.site_of(*id)));
    let problem = match Vec::from_iter(sites)[..] {
        _ if ids.is_empty() => return ids,
        [site] => {
            let operation = Operation::SetSite { nodes: ids.clone(), site: Some(site.into()) };
            let Err(error) = admin.operate(operation) else { return ids };
            error.to_string()
        }
        _ => "name it with `kvctl config set site NAME`".into(),
    };
    eprintln!("kvctl: a switch needs the site of {}: {problem}", name_nodes(&ids));
    Vec::new()
}

pub fn switch(cluster: &Cluster, request: &SwitchRequest) -> Result<SiteStatus> {
    let progress = Progress::new(cluster.format);
    let mut is_first = true;
    let mut waiting = |reason: &str| {
        // The first reason appears at once, also in a log.
        if std::mem::take(&mut is_first) {
            progress.warn(format_args!("waiting: {reason}"));
        } else {
            let _ = progress.show(format_args!("waiting: {reason}"));
        }
    };
    let mut admin = cluster.admin().with_progress(show_progress);
    let mut copied = Vec::new();
    loop {
        match admin.switch_site(request, &mut waiting) {
            // The timeout does not apply while data are being copied.
            Err(error @ AdminError::NotNow(_)) => {
                let reports = admin.partition_reports()?;
                let groups = Survey::of(reports.values()).redundancies();
                let now = Vec::from_iter(groups.iter().map(|it| (it.standbys_ready, it.progress)));
                let is_copying = groups.iter().any(|group| group.progress > 0);
                if !is_copying || std::mem::replace(&mut copied, now) == copied {
                    return Err(error.into());
                }
            }
            result => return Ok(result?),
        }
    }
}

fn print(status: &SiteStatus, cluster: &Cluster) -> Result<()> {
    if cluster.format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(status)?);
        return Ok(());
    }
    let reports = cluster.admin().partition_reports();
    let is_down = |id| reports.as_ref().is_ok_and(|reports| !reports.contains_key(id));
    say!("{}", MEMBERS.header());
    for member in &status.members {
        let role = match member {
            SiteMember { node_id, .. } if Some(*node_id) == status.leader_id => "leader",
            SiteMember { is_standby: true, .. } => "standby",
            SiteMember { peer_role, .. } => peer_role.name(),
        };
        let lag = match member.lag_seconds {
            None if member.is_lag_unbounded => "no copy".into(),
            lag => or_dash(lag.map(|seconds| format!("{seconds:.3}"))),
        };
        let row = MEMBERS.row([&member.node_id, &or_dash(member.site.as_ref()), &role, &lag]);
        say!("{row}{}", if is_down(&member.node_id) { "  does not respond" } else { "" });
    }
    match (status.leader_id, &status.active_site) {
        (None, _) => {
            say!("No leader responds. If its site is lost, see `kvctl site takeover --help`.")
        }
        (Some(_), Some(site)) => say!("The active site is {site}."),
        (Some(_), None) => {}
    }
    Ok(())
}
