//! Receives the snapshots of all partitions at one moment; see [`ViewsStep`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use squall_api::partitions::{
    GroupId, VIEWS_IDLE_SECONDS_MAX, ViewsRequest, ViewsStep, WrittenView,
};
use squall_rpc::proto::kv::BackupResponse;
use squall_rpc::{Client, Method, RpcError, StatusCode, UNTRACED};

use super::{AdminClient, AdminError, BackupProgress};

const KEEP_INTERVAL: Duration = Duration::from_secs(VIEWS_IDLE_SECONDS_MAX / 6);
/// For the requests that only keep or drop views.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_POLL: Duration = Duration::from_millis(20);

/// The views that nodes hold for one backup, until this is dropped.
#[doc(hidden)]
pub struct Views {
    id: u64,
    holders: BTreeMap<GroupId, u64>,
    clients: BTreeMap<u64, Arc<Client>>,
    kept_at: Instant,
}

impl Views {
    pub fn groups(&self) -> Vec<GroupId> {
        self.holders.keys().copied().collect()
    }

    fn call<R: DeserializeOwned>(
        &self,
        node: u64,
        step: ViewsStep,
        timeout: Duration,
    ) -> Result<R, AdminError> {
        let body = serde_json::to_vec(&ViewsRequest { id: self.id, step }).expect("it has no map");
        let response = self.clients[&node].call(Method::KV_VIEWS, body.into(), timeout, UNTRACED);
        let response = response.map_err(|source| AdminError::Node { id: node, source })?;
        serde_json::from_slice(&response).map_err(|error| {
            AdminError::Refused(format!("node {node} sent a malformed response: {error}"))
        })
    }

    /// A node that misses this reports it when its view is due, or drops its views by itself.
    fn send_to_all(&self, step: ViewsStep) {
        for node in self.clients.keys() {
            let _ = self.call::<()>(*node, step, BRIEF_TIMEOUT);
        }
    }

    /// Keeps the nodes from dropping the views.
    fn keep(&mut self) {
        if self.kept_at.elapsed() >= KEEP_INTERVAL {
            self.kept_at = Instant::now();
            self.send_to_all(ViewsStep::Keep);
        }
    }
}

impl Drop for Views {
    fn drop(&mut self) {
        self.send_to_all(ViewsStep::Drop);
    }
}

#[doc(hidden)]
impl AdminClient {
    /// Has the leaders hold views of all partitions at one moment, or `node` those that it has.
    /// Returns `None` if the store has no partitions, or a member lacks the feature.
    pub fn take_views(&mut self, node: Option<u64>) -> Result<Option<Views>, AdminError> {
        let driver = node.map_or_else(|| self.wait_for_leader(), Ok)?;
        let id = getrandom::u64().map_err(|error| AdminError::Refused(error.to_string()))?;
        let (holders, clients) = Default::default();
        let mut views = Views { id, holders, clients, kept_at: Instant::now() };
        self.connect(&mut views, driver)?;
        let take = ViewsStep::Take { prefers_own: node.is_some() };
        views.holders = match views.call::<Vec<_>>(driver, take, self.timeout) {
            Err(AdminError::Node { source: RpcError::Remote(status), .. })
                if status.code == StatusCode::Unimplemented =>
            {
                return Ok(None);
            }
            holders => holders?.into_iter().collect(),
        };
        for holder in BTreeSet::from_iter(views.holders.values().copied()) {
            self.connect(&mut views, holder)?;
        }
        Ok((!views.holders.is_empty()).then_some(views))
    }

    fn connect(&mut self, views: &mut Views, id: u64) -> Result<(), AdminError> {
        self.learn_address(id);
        let client = self.nodes.client(id).map_err(|source| AdminError::Node { id, source })?;
        views.clients.insert(id, client.clone());
        Ok(())
    }

    /// As [`Self::backup_group`], for one of [`Views::groups`].
    pub fn backup_view(
        &mut self,
        views: &mut Views,
        group: GroupId,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let holder = views.holders[&group];
        let WrittenView { backup_id, index, total_bytes } = loop {
            views.keep();
            match views.call(holder, ViewsStep::Write { group }, self.timeout)? {
                Some(written) => break written,
                None => std::thread::sleep(WRITE_POLL),
            }
        };
        let begun = BackupResponse { backup_id, index, total_bytes, ..BackupResponse::default() };
        self.receive_backup(holder, &begun, out, &mut |received| {
            views.keep();
            progress(received)
        })
    }
}
