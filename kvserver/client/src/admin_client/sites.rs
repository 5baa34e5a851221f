//! Reads the members' sites, and switches to another site, for `kvctl site`.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::sites::{SiteStatus, SwitchRequest};
use squall_api::status::PeerRole;
use squall_rpc::{Method, RpcError, StatusCode, UNTRACED, proto};

use super::members::Attempt;
use super::{AdminClient, AdminError, RETRY_PAUSE};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const NO_LEADER: &str = "no leader responds, and a switch needs both sites; if the active one is \
    lost, see `kvctl site takeover --help`";

impl AdminClient {
    /// Returns the leader's view. If no leader responds, it has the lags that the others report.
    #[doc(hidden)]
    pub fn sites(&mut self) -> Result<SiteStatus, AdminError> {
        let first = self.request_sites()?;
        if first.members.iter().all(|member| self.nodes.address(member.node_id).is_some()) {
            return Ok(first);
        }
        // The file lacks members, one of which may lead.
        let _ = self.root_report();
        self.request_sites()
    }

    fn request_sites(&mut self) -> Result<SiteStatus, AdminError> {
        let started = Instant::now();
        let (sender, responses) = mpsc::channel();
        // In parallel: a whole site may be cut off.
        for id in self.nodes.ids() {
            let (client, sender) = (self.nodes.client(id)?.clone(), sender.clone());
            std::thread::spawn(move || {
                let body = client.call(Method::KV_SITES, Bytes::new(), STATUS_TIMEOUT, UNTRACED);
                let _ = sender.send((id, body));
            });
        }
        drop(sender);
        let mut views = BTreeMap::new();
        let mut last = "no node is a member".to_owned();
        let mut outdated = None;
        for (id, body) in responses {
            match body.map(|body| serde_json::from_slice::<SiteStatus>(&body)) {
                Ok(Ok(view)) if view.leader_id == Some(id) => return Ok(view),
                Ok(Ok(view)) if view.members.is_empty() => {}
                Ok(Ok(view)) => drop(views.insert(id, view)),
                Ok(Err(error)) => last = format!("node {id} sent a malformed response: {error}"),
                Err(error) if is_unimplemented(&error) => outdated = Some(id),
                Err(error) => last = error.to_string(),
            }
        }
        let mut merged = merge(&views).ok_or_else(|| match outdated {
            Some(id) => AdminError::Refused(needs_upgrade(id)),
            None => AdminError::NoLeader { waited: started.elapsed(), last },
        })?;
        // A standby remembers a lost leader, which has just failed to respond as one.
        merged.leader_id.take_if(|id| self.nodes.address(*id).is_some());
        Ok(merged)
    }

    /// Makes the nodes of a site the voters, and waits until one of them leads. Passes `waiting`
    /// the reason for each pause.
    #[doc(hidden)]
    pub fn switch_site(
        &mut self,
        request: &SwitchRequest,
        mut waiting: impl FnMut(&str),
    ) -> Result<SiteStatus, AdminError> {
        let started = Instant::now();
        let mut may_have_begun = false;
        loop {
            let status = self.sites()?;
            if is_switched(&status, &request.site) {
                if request.is_forced {
                    self.wait_for_partitions(status.leader_id)?;
                } else {
                    self.wait_for_all_voters(status.leader_id)?;
                }
                return Ok(status);
            }
            let reason = match self.attempt_switch(status.leader_id, request) {
                Ok(Attempt::NoLeader(reason)) => reason.unwrap_or(NO_LEADER.into()),
                Ok(Attempt::NotNow(reason)) => reason,
                Ok(Attempt::Done(_)) => {
                    may_have_begun = true;
                    "the voters have changed, and leadership follows".into()
                }
                // A repetition changes nothing more.
                Err(AdminError::Uncertain(reason)) => {
                    may_have_begun = true;
                    reason
                }
                Err(error) => return Err(error),
            };
            if started.elapsed() >= self.timeout {
                return Err(if may_have_begun {
                    AdminError::Uncertain(format!(
                        "the switch may be in progress, and then ends by itself: {reason}; see \
                         `kvctl site status`, or repeat the command"
                    ))
                } else {
                    AdminError::NotNow(reason)
                });
            }
            waiting(&reason);
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn attempt_switch(
        &mut self,
        leader: Option<u64>,
        request: &SwitchRequest,
    ) -> Result<Attempt, AdminError> {
        let Some(leader) = leader else { return Ok(Attempt::NoLeader(None)) };
        if self.nodes.address(leader).is_none() {
            return Err(AdminError::Refused(format!("the file lacks node {leader}, which leads")));
        }
        let body = serde_json::to_vec(request).expect("a request has no map that could fail");
        let client = self.nodes.client(leader)?;
        match client.call(Method::KV_SITE_SWITCH, body.into(), self.timeout, UNTRACED) {
            Err(error) if is_unimplemented(&error) => {
                Err(AdminError::Refused(needs_upgrade(leader)))
            }
            response => self.classify(response.and_then(|body| Ok(proto::decode(body)?))),
        }
    }
}

/// Prefers a view with a leader, and then one with more lags. A standby node knows only its own.
fn merge(views: &BTreeMap<u64, SiteStatus>) -> Option<SiteStatus> {
    let lags = |view: &SiteStatus| view.members.iter().flat_map(|node| node.lag_seconds).count();
    let best = views.values().max_by_key(|view| (view.leader_id.is_some(), lags(view)))?;
    let mut merged = best.clone();
    for member in merged.members.iter_mut().filter(|member| member.lag_seconds.is_none()) {
        let id = member.node_id;
        let own = views.get(&id).and_then(|view| view.members.iter().find(|own| own.node_id == id));
        member.lag_seconds = own.and_then(|own| own.lag_seconds);
    }
    Some(merged)
}

fn is_switched(status: &SiteStatus, site: &str) -> bool {
    let leader = status.members.iter().find(|member| Some(member.node_id) == status.leader_id);
    status.active_site.as_deref() == Some(site)
        && leader.is_some_and(|leader| leader.peer_role == PeerRole::Voter)
}

fn is_unimplemented(error: &RpcError) -> bool {
    matches!(error, RpcError::Remote(status) if status.code == StatusCode::Unimplemented)
}

fn needs_upgrade(id: u64) -> String {
    format!("node {id} runs a release without sites; upgrade all members first")
}
