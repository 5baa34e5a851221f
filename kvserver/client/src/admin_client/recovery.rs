//! Single steps of the recovery of a partition, and of a takeover. None of them is repeated.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use squall_api::partitions::{
    GroupId, LogEnds, LogNeeds, RecoveryRequest, Rewind, StrandedLock, Takeover,
};
use squall_rpc::{Method, RpcError, StatusCode, UNTRACED};

use super::snapshots::SNAPSHOT_TIMEOUT;
use super::{AdminClient, AdminError};

const PART_BYTES: u64 = 1 << 20;
/// A new term is this far above those of the survivors, and so above that of any lost node.
const TERMS_SKIPPED: u64 = 1 << 20;

#[doc(hidden)]
impl AdminClient {
    pub fn log_ends(&mut self, node: u64) -> Result<LogEnds, AdminError> {
        decode(node, &self.recover(node, &RecoveryRequest::LogEnds, &[], self.timeout)?)
    }

    /// See [`RecoveryRequest::Needs`].
    pub fn log_needs(&mut self, node: u64, group: GroupId) -> Result<LogNeeds, AdminError> {
        decode(node, &self.recover(node, &RecoveryRequest::Needs { group }, &[], SNAPSHOT_TIMEOUT)?)
    }

    /// See [`RecoveryRequest::Fence`].
    pub fn fence(&mut self, node: u64, takeover: Takeover) -> Result<LogEnds, AdminError> {
        decode(node, &self.recover(node, &RecoveryRequest::Fence(takeover), &[], self.timeout)?)
    }

    /// See [`RecoveryRequest::Rewind`].
    pub fn rewind(
        &mut self,
        node: u64,
        takeover: Takeover,
        groups: BTreeMap<GroupId, Rewind>,
    ) -> Result<(), AdminError> {
        self.restart(node, &RecoveryRequest::Rewind { takeover, groups })
    }

    /// See [`RecoveryRequest::Unlock`].
    pub fn unlock(
        &mut self,
        node: u64,
        group: GroupId,
        is_forced: bool,
    ) -> Result<Vec<StrandedLock>, AdminError> {
        let request = RecoveryRequest::Unlock { group, is_forced };
        decode(node, &self.recover(node, &request, &[], self.timeout)?)
    }

    /// See [`RecoveryRequest::Entries`].
    pub fn log_records(
        &mut self,
        node: u64,
        group: GroupId,
        after: u64,
    ) -> Result<Bytes, AdminError> {
        self.recover(node, &RecoveryRequest::Entries { group, after }, &[], self.timeout)
    }

    /// Sends `node` the snapshot file with which it is to rebuild `group`. `progress` receives the
    /// bytes that were sent and their total.
    pub fn stage(
        &mut self,
        node: u64,
        (group, index): (GroupId, u64),
        file: &Path,
        progress: &mut dyn FnMut(u64, u64) -> io::Result<()>,
    ) -> Result<(), AdminError> {
        let mut file = File::open(file)?;
        let total_bytes = file.metadata()?.len();
        for offset in (0..total_bytes).step_by(PART_BYTES as usize) {
            progress(offset, total_bytes)?;
            let mut part = Vec::new();
            (&mut file).take(PART_BYTES).read_to_end(&mut part)?;
            let request = RecoveryRequest::Stage { group, index, offset, total_bytes };
            self.recover(node, &request, &part, SNAPSHOT_TIMEOUT)?;
        }
        Ok(())
    }

    /// Fences the `survivors`, gives each of `groups` to the one with its best log, and restarts
    /// them all. Returns the node of each group that some survivor has.
    pub fn take_over(
        &mut self,
        takeover: Takeover,
        survivors: &[u64],
        groups: &[GroupId],
    ) -> Result<BTreeMap<GroupId, u64>, AdminError> {
        let mut ends = BTreeMap::<u64, LogEnds>::new();
        for &id in survivors {
            ends.insert(id, self.fence(id, takeover)?);
        }
        let logs =
            |group| ends.iter().filter_map(move |(id, own)| Some((*own.groups.get(&group)?, *id)));
        let heir = |group: &GroupId| Some((*group, logs(*group).max()?.1));
        let heirs = BTreeMap::from_iter(groups.iter().filter_map(heir));
        for &id in survivors {
            let term = |group| logs(group).map(|(end, _)| end.current_term).max().unwrap_or(0);
            let own = heirs.iter().filter(|(_, heir)| **heir == id);
            let groups = own.map(|(group, _)| (*group, term(*group) + TERMS_SKIPPED)).collect();
            let request =
                RecoveryRequest::TakeOver { takeover, survivors: survivors.into(), groups };
            self.restart(id, &request)?;
        }
        Ok(heirs)
    }

    fn restart(&mut self, node: u64, request: &RecoveryRequest) -> Result<(), AdminError> {
        match self.recover(node, request, &[], self.timeout) {
            // The node may restart before it responds.
            Err(AdminError::Node { source, .. }) if !source.definitely_not_executed() => Ok(()),
            result => result.map(drop),
        }
    }

    fn recover(
        &mut self,
        id: u64,
        request: &RecoveryRequest,
        data: &[u8],
        timeout: Duration,
    ) -> Result<Bytes, AdminError> {
        let line = serde_json::to_vec(request).expect("the keys of its map are numbers");
        let body = [&line, &b"\n"[..], data].concat().into();
        let response = self.nodes.client(id)?.call(Method::KV_RECOVERY, body, timeout, UNTRACED);
        response.map_err(|source| match source {
            RpcError::Remote(status) if status.code == StatusCode::Unimplemented => {
                AdminError::Refused(format!(
                    "node {id} runs a release that recovers only while it is stopped; see \
                     `kvserver recover --help`"
                ))
            }
            RpcError::Remote(status) => {
                AdminError::Refused(format!("node {id}: {}", status.message))
            }
            source => AdminError::Node { id, source },
        })
    }
}

fn decode<R: DeserializeOwned>(id: u64, response: &[u8]) -> Result<R, AdminError> {
    serde_json::from_slice(response).map_err(|error| {
        AdminError::Refused(format!("node {id} sent a malformed response: {error}"))
    })
}
