//! Reads the nodes' reports of their partitions, and splits databases.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use squall_api::partitions::{
    GroupId, NodeReport, PartitionMap, PartitionsRequest, SplitRequest, SplitResponse,
};
use squall_rpc::{Client, Method, RpcError, StatusCode, UNTRACED};

use super::nodes::LastError;
use super::{AdminClient, AdminError, RETRY_PAUSE};

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node first catches up, and requests the reports of the others.
const PLAN_TIMEOUT: Duration = Duration::from_secs(10);

type Reported = Result<NodeReport, AdminError>;

impl AdminClient {
    /// Returns the report of each node that responds: at least one. That includes the members that
    /// the file lacks.
    #[doc(hidden)]
    pub fn partition_reports(&mut self) -> Result<BTreeMap<u64, NodeReport>, AdminError> {
        let (mut reports, mut failure) = (BTreeMap::new(), None);
        let mut requested = Vec::new();
        loop {
            let mut ids = self.nodes.ids();
            ids.retain(|id| !requested.contains(id));
            if ids.is_empty() {
                break;
            }
            for (id, response) in self.request_reports(&ids)? {
                match response {
                    Ok(report) => {
                        self.learn_members_of(&report);
                        reports.insert(id, report);
                    }
                    // A refusal explains more than the silence of another node.
                    Err(_) if matches!(failure, Some(AdminError::Refused(_))) => {}
                    Err(error) => failure = Some(error),
                }
            }
            requested.extend(ids);
        }
        failure.filter(|_| reports.is_empty()).map_or(Ok(reports), Err)
    }

    /// Returns the report of the root's leader or, without one, that of any member.
    #[doc(hidden)]
    pub fn root_report(&mut self) -> Option<NodeReport> {
        let responses = self.request_reports(&self.nodes.ids()).ok()?;
        let mut reports = responses.into_iter().filter_map(|(_, response)| response.ok());
        let first = reports.find(|report| root_members(report).next().is_some())?;
        self.learn_members_of(&first);
        let leader = first.replica(GroupId::ROOT)?.leader.filter(|id| *id != first.node_id);
        Some(leader.and_then(|id| self.partition_report(id).ok()).unwrap_or(first))
    }

    /// Requests the members' addresses from the report's node, if any of them is unknown.
    pub(super) fn learn_members_of(&mut self, report: &NodeReport) {
        if root_members(report).any(|id| self.nodes.address(id).is_none())
            && let Some(list) = self.nodes.list_members(report.node_id, &mut LastError::default())
        {
            self.nodes.learn_new(&list);
        }
    }

    /// Returns the responses of the nodes, as they arrive.
    pub(super) fn request_reports(
        &mut self,
        ids: &[u64],
    ) -> Result<mpsc::Receiver<(u64, Reported)>, AdminError> {
        let (sender, responses) = mpsc::channel();
        for &id in ids {
            let (client, sender) = (self.nodes.client(id)?.clone(), sender.clone());
            // In parallel, because a node that is cut off takes the whole timeout.
            std::thread::spawn(move || {
                let _ = sender
                    .send((id, call(&client, id, &PartitionsRequest::Report, REPORT_TIMEOUT)));
            });
        }
        Ok(responses)
    }

    /// Returns whether the first node that responds knows of a split.
    #[doc(hidden)]
    pub fn any_node_knows_split(&mut self) -> Result<bool, AdminError> {
        let mut failure = None;
        for (_, response) in self.request_reports(&self.nodes.ids())? {
            match response {
                Ok(report) => return Ok(!report.map.splits.is_empty()),
                // Its release has no partitions.
                Err(AdminError::Refused(_)) => return Ok(false),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(false), Err)
    }

    #[doc(hidden)]
    pub fn partition_report(&mut self, id: u64) -> Result<NodeReport, AdminError> {
        call(self.nodes.client(id)?, id, &PartitionsRequest::Report, REPORT_TIMEOUT)
    }

    /// Has the cluster plan a split, which it then carries out by itself. Returns the map with the
    /// plan. A repetition changes nothing.
    #[doc(hidden)]
    pub fn split(&mut self, request: SplitRequest) -> Result<PartitionMap, AdminError> {
        self.request_split(&PartitionsRequest::Split(request))
    }

    /// Returns the map that [`Self::split`] would lead to, and changes nothing.
    #[doc(hidden)]
    pub fn preview_split(&mut self, request: SplitRequest) -> Result<PartitionMap, AdminError> {
        self.request_split(&PartitionsRequest::PreviewSplit(request))
    }

    fn request_split(&mut self, request: &PartitionsRequest) -> Result<PartitionMap, AdminError> {
        let started = Instant::now();
        // The error of a node which has responded explains more than that of one which is down.
        let (mut reason, mut failure) = (None, None);
        for id in self.nodes.ids().into_iter().cycle() {
            match call(self.nodes.client(id)?, id, request, PLAN_TIMEOUT) {
                Ok(SplitResponse::Planned(map)) => return Ok(map),
                Ok(SplitResponse::Refused(reason)) => return Err(AdminError::Refused(reason)),
                Ok(SplitResponse::NotNow(text)) => reason = Some(AdminError::NotNow(text)),
                Err(refusal @ AdminError::Refused(_)) => return Err(refusal),
                Err(error) => failure = Some(error),
            }
            if started.elapsed() >= self.timeout {
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        Err(reason
            .or(failure)
            .unwrap_or_else(|| AdminError::Refused("the file has no node".into())))
    }
}

fn root_members(report: &NodeReport) -> impl Iterator<Item = u64> {
    let root = report.replica(GroupId::ROOT).into_iter();
    root.flat_map(|root| root.voters.iter().chain(&root.learners)).copied()
}

pub(super) fn call<R: DeserializeOwned>(
    client: &Client,
    id: u64,
    request: &PartitionsRequest,
    timeout: Duration,
) -> Result<R, AdminError> {
    let body = serde_json::to_vec(request).expect("a request has no map that could fail");
    match client.call(Method::KV_PARTITIONS, body.into(), timeout, UNTRACED) {
        Ok(response) => serde_json::from_slice(&response).map_err(|error| {
            AdminError::Refused(format!("node {id} sent a malformed response: {error}"))
        }),
        Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {
            Err(AdminError::Refused(format!(
                "node {id} runs a release without partitions; upgrade all members first"
            )))
        }
        // An earlier release cannot parse the request.
        Err(RpcError::Remote(status)) if status.message.contains("unknown variant") => {
            Err(AdminError::Refused(format!(
                "node {id} runs a release without this operation; upgrade all members first"
            )))
        }
        Err(source) => Err(AdminError::Node { id, source }),
    }
}
