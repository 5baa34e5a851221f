//! The members' sites, as a node reports them to `kvctl site`.

use serde::{Deserialize, Serialize};

use crate::status::PeerRole;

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
}

/// Requests that the nodes of `site` become the voters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SwitchRequest {
    pub site: String,
    /// Accept a site that survives fewer failures than the present voters.
    pub is_forced: bool,
}
