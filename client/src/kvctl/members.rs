//! Lists and changes the members, and transfers leadership.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Value, json};

use super::Cluster;
use super::output::say;
use crate::admin_client::MemberInfo;
use crate::config::NodeConfig;

#[derive(Subcommand)]
pub enum Member {
    /// Show the members, as the leader knows them.
    List,
    /// Add a node as a learner: it gets the data and does not vote yet.
    Add {
        /// An unused node id.
        id: u64,
        /// HOST:PORT for its peers; by default from the configuration file.
        address: Option<String>,
        /// Its port for Redis clients; by default from the file, or PORT + 1000.
        #[arg(long, requires = "address")]
        redis_port: Option<u16>,
        /// Its port for status and metrics; by default from the file, or PORT + 2000.
        #[arg(long, requires = "address")]
        admin_port: Option<u16>,
    },
    /// Make a learner a voter; waits until it has caught up.
    Promote {
        /// The learner's id.
        id: u64,
        /// Even if no majority of the new voters responds; the cluster stops until one does.
        #[arg(long)]
        force: bool,
    },
    /// Remove a member, which then stops. A leader transfers leadership first.
    ///
    /// The cluster refuses if no majority of the remaining voters responds. If the majority is
    /// lost already, see `kvserver recover --help`.
    Remove {
        /// The member's id, as in `kvctl member list`. Node 2 has the lines node1… in the file.
        id: u64,
        /// Even if no majority of the other voters responds; the cluster stops until one does.
        #[arg(long)]
        force: bool,
    },
}

impl Member {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut admin = cluster.admin();
        let members = match self {
            Member::List => admin.members()?,
            Member::Add { id, address: None, .. } => admin.add(cluster.config.node(id)?)?,
            Member::Add { id, address: Some(address), redis_port, admin_port } => {
                admin.add_at(id, &address, redis_port, admin_port)?
            }
            Member::Promote { id, force } => admin.with_force(force).promote(id)?,
            Member::Remove { id, force } => {
                let mut admin = admin.with_force(force);
                let members = admin.remove(id)?;
                if !cluster.json {
                    eprintln!("removed {}", admin.describe(id));
                }
                members
            }
        };
        print(cluster, &members);
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(clap::Args)]
pub struct Transfer {
    /// The new leader's id.
    node: Option<u64>,
}

impl Transfer {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        print(cluster, &cluster.admin().transfer(self.node)?);
        Ok(ExitCode::SUCCESS)
    }
}

fn print(cluster: &Cluster, members: &[MemberInfo]) {
    let cluster_id = format!("{:032x}", cluster.config.settings.cluster_id);
    let address = |member: &MemberInfo| member.node.as_ref().map(NodeConfig::rpc_address);
    if cluster.json {
        let member = |member: &MemberInfo| {
            json!({
                "node_id": member.id,
                "peer_role": member.part,
                "part": member.part, // The old name.
                "leader": member.leads,
                "incarnation": format!("{:016x}", member.incarnation),
                "rpc": address(member),
                "matched": member.matched,
                "recently_active": member.recently_active,
            })
        };
        let members: Vec<Value> = members.iter().map(member).collect();
        say!("{:#}", json!({ "cluster_id": cluster_id, "members": members }));
        return;
    }
    say!("cluster_id={cluster_id}");
    say!("node  part      leader     matched  heard  incarnation       address");
    for member in members {
        say!(
            "{:<5} {:<9} {:<6} {:>11}  {:<5}  {:016x}  {}",
            member.id,
            member.part,
            if member.leads { "yes" } else { "" },
            member.matched,
            if member.recently_active { "yes" } else { "no" },
            member.incarnation,
            address(member).map_or_else(|| "?".to_owned(), |address| address.to_string())
        );
    }
}
