//! Reads the nodes' reports of their partitions, and splits databases.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use squall_api::partitions::{
    NodeReport, PartitionMap, PartitionsRequest, SplitRequest, SplitResponse,
};
use squall_rpc::{Client, Method, RpcError, StatusCode, UNTRACED};

use super::{AdminClient, AdminError, RETRY_PAUSE};

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node first catches up, and requests the reports of the others.
const PLAN_TIMEOUT: Duration = Duration::from_secs(10);

type Reported = Result<NodeReport, AdminError>;

impl AdminClient {
    /// Returns the report of each node that responds: at least one.
    #[doc(hidden)]
    pub fn partition_reports(&mut self) -> Result<BTreeMap<u64, NodeReport>, AdminError> {
        let (mut reports, mut failure) = (BTreeMap::new(), None);
        for (id, response) in self.request_reports()? {
            match response {
                Ok(report) => drop(reports.insert(id, report)),
                // A refusal explains more than the silence of another node.
                Err(_) if matches!(failure, Some(AdminError::Refused(_))) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.filter(|_| reports.is_empty()).map_or(Ok(reports), Err)
    }

    /// Returns the responses of all nodes, as they arrive.
    fn request_reports(&mut self) -> Result<mpsc::Receiver<(u64, Reported)>, AdminError> {
        let (sender, responses) = mpsc::channel();
        for id in self.nodes.ids() {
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
    pub(crate) fn any_node_knows_split(&mut self) -> Result<bool, AdminError> {
        let mut failure = None;
        for (_, response) in self.request_reports()? {
            match response {
                Ok(report) => return Ok(!report.map.splits.is_empty()),
                // Its release has no partitions.
                Err(AdminError::Refused(_)) => return Ok(false),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(false), Err)
    }

    pub(super) fn partition_report(&mut self, id: u64) -> Result<NodeReport, AdminError> {
        call(self.nodes.client(id)?, id, &PartitionsRequest::Report, REPORT_TIMEOUT)
    }

    /// Has the cluster plan a split, which it then carries out by itself. Returns the map with the
    /// plan. A repetition changes nothing.
    #[doc(hidden)]
    pub fn split(&mut self, request: SplitRequest) -> Result<PartitionMap, AdminError> {
        let started = Instant::now();
        let request = PartitionsRequest::Split(request);
        // That of a node which has responded explains more than that of one which is down.
        let (mut reason, mut failure) = (None, None);
        for id in self.nodes.ids().into_iter().cycle() {
            match call(self.nodes.client(id)?, id, &request, PLAN_TIMEOUT) {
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
        Err(source) => Err(AdminError::Node { id, source }),
    }
}
