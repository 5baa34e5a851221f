//! The members' sites, as a node reports them to `kvctl site`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::status::PeerRole;

/// Returns the *standby nodes*: the members at another site than that of the voters. Voters without
/// a site do not count, because their files may precede the standby. Voters at several sites make
/// every learner a future voter.
pub fn standbys_among<'a>(
    members: impl IntoIterator<Item = u64>,
    voters: impl IntoIterator<Item = u64>,
    site_of: impl Fn(u64) -> Option<&'a str>,
) -> BTreeSet<u64> {
    let active = BTreeSet::from_iter(voters.into_iter().filter_map(&site_of));
    let is_standby =
        |id: &u64| active.len() <= 1 && site_of(*id).is_some_and(|site| !active.contains(site));
    members.into_iter().filter(is_standby).collect()
}

/// One node's view. The leader's is the current one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SiteStatus {
    pub leader_id: Option<u64>,
    /// The site of all voters, if they have one.
    pub active_site: Option<String>,
    pub members: Vec<SiteMember>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteMember {
    pub node_id: u64,
    pub site: Option<String>,
    pub peer_role: PeerRole,
    pub is_standby: bool,
    /// Of a standby node. Another standby node does not know it.
    pub lag_seconds: Option<f64>,
    /// A standby node that may lack writes of any age, so it has no `lag_seconds`.
    #[serde(default)]
    pub is_lag_unbounded: bool,
}

/// Requests that the nodes of `site` become the voters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SwitchRequest {
    pub site: String,
    /// Accept a site that survives fewer failures than the present voters.
    pub is_forced: bool,
}
