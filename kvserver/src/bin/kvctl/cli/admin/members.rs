//! `kvctl node` and `kvctl transfer`: list and change the members, and transfer leadership.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Value, json};
use squall_api::partitions::{NodeReport, Survey};
use squall_client::admin_client::MemberInfo;
use squall_client::config::NodeConfig;
use squall_client::{AdminClient, AdminError, explain};

use crate::cli::Cluster;
use crate::cli::output::{Column, OutputFormat, Table, say};

const MEMBERS: Table<7> = Table([
    Column::left("node", 5),
    Column::left("part", 9),
    Column::left("leader", 6),
    Column::right("matched", 11),
    Column::left("heard", 5).gap(2),
    Column::left("incarnation", 16).gap(2),
    Column::last("address").gap(2),
]);

pub const HELP: &str = "\
These commands take single steps, and do not wait. Prefer `kvctl node add` and
`kvctl node remove`.";

#[derive(Subcommand)]
pub enum Member {
    /// List the cluster's members, as the leader sees them.
    List,
    /// Add a node as a learner: it receives the data, but does not vote yet.
    ///
    /// If a database is split into partitions, no further command is needed: the cluster rebalances
    /// replicas onto the new node, and chooses the voters itself. `kvctl wait` shows the
    /// progress.
    Add {
        /// An unused node id.
        id: u64,
        /// The HOST:PORT at which other nodes reach it; by default from the configuration file.
        address: Option<String>,
        /// The node's port for Redis clients; by default from the configuration file, or PORT +
        /// 1000.
        #[arg(long, requires = "address")]
        redis_port: Option<u16>,
        /// The node's port for status and metrics; by default from the configuration file, or PORT
        /// + 2000.
        #[arg(long, requires = "address")]
        admin_port: Option<u16>,
    },
    /// Promote a learner to a voter, after waiting for it to catch up.
    Promote(Promote),
    /// Remove a member at once, without draining it. Prefer `kvctl node remove`.
    ///
    /// Use this command if you need --force, or while some nodes run a release that is too old for
    /// `kvctl node`. The removed node shuts down. If it is the leader, it transfers leadership
    /// first. The cluster refuses if the remaining voters would have no quorum. If the quorum is
    /// already lost, see `kvctl site takeover --help`.
    ///
    /// If a database is split, first run `kvctl node drain ID --wait`. Otherwise each of the node's
    /// partitions is one replica short until re-replication has finished.
    Remove {
        /// The member's id, as in `kvctl node list`. The configuration file counts from 0, so its
        /// node1… lines describe node 2.
        id: u64,
        /// Remove it even if the remaining voters have no quorum. The cluster is then unavailable
        /// until a majority of them responds.
        #[arg(long)]
        force: bool,
    },
}

impl Member {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin().with_progress(show_progress);
        let members = match self {
            Member::List => admin.members()?,
            Member::Add { id, address, redis_port, admin_port } => {
                let members = match address {
                    Some(address) => admin.add_at(id, &address, redis_port, admin_port)?,
                    None => admin.add(cluster.config.node(id)?)?,
                };
                match admin.partition_report(id) {
                    Err(error @ AdminError::Node { .. }) => eprintln!(
                        "kvctl: node {id} is a member, but does not respond: {}",
                        explain(&error)
                    ),
                    _ => explain_growth(&mut admin, id),
                }
                members
            }
            Member::Promote(promote) => return promote.run(cluster),
            Member::Remove { id, force } => {
                let mut admin = admin.with_force(force);
                let members = admin.remove(id)?;
                if cluster.format == OutputFormat::Text {
                    eprintln!("removed {}", admin.describe(id));
                }
                warn_of_missing_replicas(&mut admin);
                members
            }
        };
        print(cluster, &members);
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(clap::Args)]
pub struct Promote {
    /// The learner's id.
    id: u64,
    /// Promote it even if it is a standby node, or if the new set of voters has no quorum. Without
    /// a quorum, the cluster is unavailable until a majority of the voters responds.
    #[arg(long)]
    force: bool,
}

impl Promote {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin().with_progress(show_progress).with_force(self.force);
        print(cluster, &admin.promote(self.id)?);
        Ok(ExitCode::SUCCESS)
    }
}

fn warn_of_missing_replicas(admin: &mut AdminClient) {
    let Ok(reports) = admin.partition_reports() else { return };
    let groups = Survey::of(reports.values()).redundancies();
    let short = groups.iter().skip(1).filter(|group| !group.is_full()).count();
    if short > 0 {
        eprintln!("kvctl: partitions that lack a replica now: {short}; see `kvctl wait`");
    }
}

#[derive(clap::Args)]
pub struct Transfer {
    /// The id of the new leader; by default the most up-to-date voter.
    node: Option<u64>,
}

impl Transfer {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin();
        let members = admin.transfer(self.node)?;
        print(cluster, &members);
        let leader = members.iter().find(|member| member.leads).map(|member| member.id);
        if admin.is_split(leader).unwrap_or(false) {
            eprintln!(
                "kvctl: this moves only the root group's leader; the cluster rebalances the \
                 partitions' leaders automatically, and `kvctl partition list` shows them"
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Says what the cluster does next, if the balancer places its replicas.
fn explain_growth(admin: &mut AdminClient, id: u64) {
    let Some(NodeReport { layout, map, .. }) = admin.root_report() else { return };
    if !layout.exists() || map.splits.is_empty() {
        return;
    }
    let when = if layout.is_paused { "after `kvctl balance resume`" } else { "automatically" };
    eprintln!(
        "kvctl: node {id} is a member, and needs no promotion. Replicas move to it {when}; `kvctl \
         wait` shows the progress"
    );
}

/// Shows how many partitions have followed a change.
pub(super) fn show_progress(state: &str) {
    // A closed pipe must not end the wait.
    let _ = writeln!(io::stderr(), "kvctl: waiting: {state}");
}

fn print(cluster: &Cluster, members: &[MemberInfo]) {
    let cluster_id = format!("{:032x}", cluster.config.settings.cluster_id);
    match cluster.format {
        OutputFormat::Text => {
            say!("cluster_id={cluster_id}");
            let matched = members.iter().map(|member| member.matched).max();
            let table = MEMBERS.fitting("matched", matched.unwrap_or(0));
            say!("{}", table.header());
            for member in members {
                say!("{}", to_row(&table, member));
            }
        }
        OutputFormat::Json => {
            let members: Value = members.iter().map(to_json).collect();
            say!("{:#}", json!({ "cluster_id": cluster_id, "members": members }));
        }
    }
}

fn to_row(table: &Table<7>, member: &MemberInfo) -> String {
    let leader = if member.leads { "yes" } else { "" };
    let recently_active = if member.recently_active { "yes" } else { "no" };
    let address = rpc_address(member).map_or_else(|| "?".to_owned(), |address| address.to_string());
    table.row([
        &member.id,
        &member.part,
        &leader,
        &member.matched,
        &recently_active,
        &format!("{:016x}", member.incarnation),
        &address,
    ])
}

fn to_json(member: &MemberInfo) -> Value {
    json!({
        "node_id": member.id,
        "peer_role": member.part,
        "part": member.part, // The old name.
        "leader": member.leads,
        "incarnation": format!("{:016x}", member.incarnation),
        "rpc": rpc_address(member),
        "matched": member.matched,
        "recently_active": member.recently_active,
    })
}

fn rpc_address(member: &MemberInfo) -> Option<SocketAddr> {
    member.node.as_ref().map(NodeConfig::rpc_address)
}
