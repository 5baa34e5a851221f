//! Sends the backup process's reports to the members, and makes the members forget them.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use squall_api::{ArchiveReport, ArchiveRequest};
use squall_rpc::{Method, RpcError, UNTRACED};

use super::AdminClient;
use super::nodes::LastError;
use crate::runtime::spawn_named;

/// Short, because a node that is cut off delays each report by this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl AdminClient {
    /// Reports the state of an archive to every member, for its status page and its metrics.
    ///
    /// It needs no leader, and does not end quiescence. It ignores failures: a member that misses
    /// the report gets the next one, and an earlier release does not know the request.
    ///
    /// # Blocking
    /// For 1 s if nodes do not respond, and for up to 3 s if the members have also changed.
    pub fn report_archive(&mut self, report: &ArchiveReport) {
        let request = ArchiveRequest::Report(report.clone());
        let responses = self.send_to_all(self.nodes.ids(), &request, REPORT_TIMEOUT);

        // Only a node that has just responded lists the members, to avoid a second timeout.
        let responding = responses.iter().filter(|(_, response)| match response {
            Ok(_) | Err(RpcError::Remote(_)) => true,
            Err(_) => false,
        });
        let members = responding
            .filter_map(|(id, _)| self.nodes.list_members(*id, &mut LastError::default()))
            .find(|list| !list.members.is_empty());
        let Some(members) = members else { return };
        self.nodes.learn(&members);
        let mut added = self.nodes.ids();
        added.retain(|id| !responses.contains_key(id));
        self.send_to_all(added, &request, REPORT_TIMEOUT);
    }

    /// Makes every member forget one archive, or all. Returns each member's forgotten locations.
    #[cfg(feature = "tools")]
    #[doc(hidden)]
    pub fn forget_archives(
        &mut self,
        location: Option<String>,
    ) -> Result<BTreeMap<u64, Result<Vec<String>, RpcError>>, super::AdminError> {
        use squall_rpc::StatusCode::Unimplemented;

        let ids = self.members()?.iter().map(|member| member.id).collect();
        let locations = |response| match response {
            Ok::<Bytes, _>(body) => Ok(serde_json::from_slice(&body).unwrap_or_default()),
            // An earlier release keeps no reports.
            Err(RpcError::Remote(status)) if status.code == Unimplemented => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        let responses = self.send_to_all(ids, &ArchiveRequest::Forget(location), self.timeout);
        Ok(responses.into_iter().map(|(id, response)| (id, locations(response))).collect())
    }

    /// Calls the nodes in parallel.
    fn send_to_all(
        &mut self,
        ids: Vec<u64>,
        request: &ArchiveRequest,
        timeout: Duration,
    ) -> BTreeMap<u64, Result<Bytes, RpcError>> {
        let body = Bytes::from(serde_json::json!(request).to_string());
        let (sender, responses) = mpsc::channel();
        for id in ids {
            let (client, body, sender) =
                (self.nodes.client(id).cloned(), body.clone(), sender.clone());
            spawn_named(format!("archive-{id}"), move || {
                let response = client
                    .and_then(|client| client.call(Method::KV_ARCHIVE, body, timeout, UNTRACED));
                _ = sender.send((id, response));
            });
        }
        drop(sender);
        responses.iter().collect()
    }
}
