//! `kvctl site`: shows the sites and the standby's lag, adds a standby, and swaps the sites.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Subcommand;
use squall_api::sites::{SiteMember, SiteStatus, SwitchRequest};
use squall_client::config::ConfigFile;

use super::members::show_progress;
use crate::cli::output::{Column, OutputFormat, Progress, Table, or_dash, say};
use crate::cli::{Cluster, FAILED};

const MEMBERS: Table<4> = Table([
    Column::left("node", 5),
    Column::left("site", 12),
    Column::left("role", 9),
    Column::right("lag s", 9),
]);

const SWITCH_HELP: &str = "\
The leader first checks that the site has enough nodes, and that all of them are up and caught up. A
single membership change then makes that site's nodes the voters and the old voters learners, and
leadership moves to that site. No acknowledged write is lost, and clients stay connected. It is safe
to interrupt the command, and to repeat it.

Both sites must be up. For disaster recovery after the loss of the active site, see
`kvserver recover --help`.";

#[derive(Subcommand)]
pub enum Site {
    /// Show each member's site, and the replication lag of the standby nodes in seconds.
    #[command(after_help = "Exit code 2: no leader responds.")]
    Status,
    /// Add a standby site: its nodes in the configuration file join as learners (non-voters).
    ///
    /// First add the site's nodes and the setting standby_site to the configuration file on all
    /// hosts, and start those nodes. Afterwards restart the voters one by one, so that they read
    /// their site from the file.
    Add {
        /// The site's name, as in lines such as node3site=… in the configuration file.
        name: String,
    },
    /// Switch over: the standby site becomes active, and the active site becomes the standby.
    #[command(after_help = SWITCH_HELP)]
    Switch {
        /// The site that becomes active: its nodes become the voters.
        name: String,
        /// Switch even if the site has fewer than three nodes, or the voters are at several sites.
        #[arg(long)]
        force: bool,
    },
}

impl Site {
    pub fn run(self, cluster: &Cluster, file: &ConfigFile) -> Result<ExitCode> {
        let is_query = matches!(self, Site::Status);
        let status = match self {
            Site::Status => cluster.admin().sites()?,
            Site::Add { name } => add(cluster, file, &name)?,
            Site::Switch { name, force } => {
                switch(cluster, file, &SwitchRequest { site: name, is_forced: force })?
            }
        };
        print(&status, cluster.format)?;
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
    let is_new = |id| members.iter().all(|member| member.node_id != id);
    for node in &cluster.config.nodes {
        if file.site_of(node.id) == Some(site) && is_new(node.id) {
            admin.add(node)?;
            eprintln!("added {}", admin.describe(node.id));
        }
    }
    Ok(admin.sites()?)
}

fn switch(cluster: &Cluster, file: &ConfigFile, request: &SwitchRequest) -> Result<SiteStatus> {
    let progress = Progress::new(cluster.format);
    let mut is_first = true;
    let status = cluster.admin().with_progress(show_progress).switch_site(request, |reason| {
        // The first reason appears at once, also in a log.
        if std::mem::take(&mut is_first) {
            progress.warn(format_args!("waiting: {reason}"));
        } else {
            let _ = progress.show(format_args!("waiting: {reason}"));
        }
    })?;
    let standby = status.members.iter().find(|member| member.is_standby);
    if file.server.standby_site.as_ref() == Some(&request.site)
        && let Some(SiteMember { site: Some(standby), .. }) = standby
    {
        progress.warn(format_args!(
            "now set standby_site={standby} in every node's configuration file, so that nodes \
             which lose their disks there cannot start a second cluster; this needs no restart"
        ));
    }
    Ok(status)
}

fn print(status: &SiteStatus, format: OutputFormat) -> Result<()> {
    if format == OutputFormat::Json {
        say!("{}", serde_json::to_string_pretty(status)?);
        return Ok(());
    }
    say!("{}", MEMBERS.header());
    for member in &status.members {
        let role = match member {
            SiteMember { node_id, .. } if Some(*node_id) == status.leader_id => "leader",
            SiteMember { is_standby: true, .. } => "standby",
            SiteMember { peer_role, .. } => peer_role.name(),
        };
        let lag = or_dash(member.lag_seconds.map(|seconds| format!("{seconds:.3}")));
        say!("{}", MEMBERS.row([&member.node_id, &or_dash(member.site.as_ref()), &role, &lag]));
    }
    match (status.leader_id, &status.active_site) {
        (None, _) => {
            say!("No leader responds. If its site is lost, see `kvserver recover --help`.")
        }
        (Some(_), Some(site)) => say!("The active site is {site}."),
        (Some(_), None) => {}
    }
    Ok(())
}
