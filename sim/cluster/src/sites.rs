//! A standby site in the runs whose plan switches sites. It has as many nodes as the active one.

use crate::cluster::Cluster;
use crate::plan::REPLICAS;
use squall_api::sites::SwitchRequest;
use squall_kvserver::admin_client::{AdminClient, AdminError};
use squall_kvserver::config::ConfigFile;
use squall_raft::core::types::NodeId;
use std::time::Duration;

/// The site that is active at first, and the standby.
const SITES: [&str; 2] = ["east", "west"];
/// Time for a switch without faults.
const SWITCH_MAX: Duration = Duration::from_secs(60);

/// Returns a position in [`SITES`].
fn site_of(cluster: &Cluster, id: NodeId) -> usize {
    usize::from(cluster.bootstrap.node(id).is_err())
}

/// Returns the site that has all voters, if one has.
fn active_site(cluster: &Cluster) -> Option<usize> {
    let sites = Vec::from_iter(cluster.voters().iter().map(|voter| site_of(cluster, voter.id)));
    sites.first().copied().filter(|first| sites == vec![*first; cluster.bootstrap.nodes.len()])
}

/// Adds the sites to a node's file. No switch changes the file.
pub fn configure(cluster: &Cluster, file: &mut ConfigFile) {
    file.server.standby_site = Some(SITES[1].into());
    for member in &cluster.members {
        let site = SITES[site_of(cluster, member.id)];
        file.server.nodes.entry(member.id).or_default().site = Some(site.into());
    }
}

/// Makes the standby the active site, as `kvctl site switch` does.
pub fn switch(cluster: &Cluster, operator: &mut AdminClient) -> Result<(), AdminError> {
    let Some(active) = active_site(cluster) else {
        cluster.fail("the voters are not the nodes of one site".into());
        return Ok(());
    };
    let request = SwitchRequest { site: SITES[1 - active].into(), is_forced: false };
    operator.switch_site(&request, |_| ())?;
    for group in cluster.checker.partitions() {
        let members = group.membership().unwrap_or_default();
        if (1..usize::from(REPLICAS))
            .contains(&members.ids().filter(|id| members.is_voter(*id)).count())
        {
            cluster.fail(format!("a switch has left a partition with ({members})"));
        }
    }
    Ok(())
}

/// Requires one more switch after the faults. The final reads then show what it has lost.
pub fn require_switch(cluster: &Cluster) -> Option<String> {
    if cluster.members.iter().any(|member| member.is_lost()) {
        return None;
    }
    let before = active_site(cluster);
    match switch(cluster, &mut AdminClient::new(&cluster.traffic.config, SWITCH_MAX)) {
        Ok(()) if active_site(cluster) == before.map(|site| 1 - site) => None,
        Ok(()) => Some("a switch of sites has succeeded, but the voters are the same".into()),
        Err(error) => Some(format!("without faults a switch of sites fails: {error}")),
    }
}
