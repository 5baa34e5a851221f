//! A [`Cluster`] of one store, without other nodes, partitions or sessions. It serves a program's
//! own `Backend`, and the tests. A node does not use it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::features;
use squall_api::partitions::GroupId;
use squall_api::status::TierStatus;
use squall_client::config::MemberAddress;
use squall_kvserver_core::command::{Batch, Call, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_core::store::DatabaseStats;
use squall_kvserver_core::store::export::ExportView;
use squall_resp::Frame;

use super::{
    BackendError, BatchKind, Broadcaster, ClientSession, Cluster, Division, Executor, Feeds,
    IsWanted, LeaderLoss, Part, Replication, Route, Routing, Status, SyncedCopies,
};
use crate::change_feed::{ALL_SLOTS, Compacted, Filter, Page, Selection, SlotRange};
use crate::trace_parent::TraceParent;
use crate::{EntryId, Leaders, PartitionInfo, ServerInfo, StoreStats, Topology};

/// What differs between such stores. The methods are those of the cluster's traits.
pub(crate) trait SingleStore: Send + Sync + 'static {
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: &Batch,
        kind: BatchKind,
    ) -> Result<BatchOutcome, BackendError>;

    /// The page may have changes outside the selected slots.
    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted>;

    fn committed_index(&self) -> u64;

    fn has_leader(&self) -> bool;

    fn info(&self) -> ServerInfo;

    fn store_stats(&self) -> StoreStats;

    fn save(&self) -> Result<(), String>;
}

pub(crate) fn cluster_of(store: Arc<dyn SingleStore>) -> Cluster {
    let node = Arc::new(OnlyNode(store));
    Cluster {
        executor: node.clone(),
        routing: node.clone(),
        feeds: node.clone(),
        broadcaster: node.clone(),
        replication: node.clone(),
        status: node,
    }
}

struct OnlyNode(Arc<dyn SingleStore>);

impl OnlyNode {
    fn committed_entry(&self) -> EntryId {
        EntryId { group: GroupId::ROOT, index: self.0.committed_index() }
    }
}

impl Executor for OnlyNode {
    fn execute(
        &self,
        session: &mut ClientSession,
        part: &Part,
        _: Option<&TraceParent>,
        _: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        self.0.execute(session, &part.batch, part.kind)
    }

    fn execute_parts(
        &self,
        session: &mut ClientSession,
        parts: &[Part],
        _: IsWanted,
    ) -> Vec<Result<BatchOutcome, BackendError>> {
        parts.iter().map(|part| self.0.execute(session, &part.batch, part.kind)).collect()
    }

    fn read_in_slots(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        _: &[SlotRange],
        _: Merge,
        _: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        self.0.execute(session, &batch, BatchKind::Read)
    }

    fn repeat(&self, _: (u128, u64), _: Arc<Batch>) -> Result<Option<BatchOutcome>, BackendError> {
        Ok(None)
    }

    fn release(&self, _: &mut ClientSession) {}

    fn catch_up(&self) {}

    fn users_after(&self, _: u64, _: IsWanted) -> Result<Option<Bytes>, BackendError> {
        Ok(None)
    }

    fn runs_scripts_as_reads(&self) -> bool {
        false
    }

    fn memory_refusal(&self) -> Option<String> {
        None
    }
}

impl Routing for OnlyNode {
    fn is_split(&self) -> bool {
        false
    }

    fn divide(&self, _: u8, _: &[Call]) -> Division {
        Division::Whole(Some(Route::UNSPLIT))
    }

    fn group_of(&self, _: u8, _: &Call) -> Option<GroupId> {
        Some(GroupId::ROOT)
    }

    fn groups(&self) -> Vec<GroupId> {
        vec![GroupId::ROOT]
    }

    fn lost_groups(&self) -> Vec<GroupId> {
        Vec::new()
    }

    fn slot_ranges(&self, _: u8) -> Vec<(SlotRange, GroupId)> {
        vec![(ALL_SLOTS, GroupId::ROOT)]
    }

    fn leads_key(&self, _: &[u8]) -> bool {
        true
    }
}

impl Feeds for OnlyNode {
    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted> {
        let mut page = self.0.changes(selection, seen, wait)?;
        page.changes.retain(|change| selection.matches(change.key()));
        Ok(page)
    }

    fn export_view(&self) -> Result<ExportView, BackendError> {
        Err(BackendError::Refused("this server cannot copy its store".into()))
    }

    fn export_view_of(&self, _: &[GroupId]) -> Result<Option<ExportView>, BackendError> {
        Ok(None)
    }

    fn changes_of_group(&self, _: GroupId, database: u8, seen: u64) -> Result<Page, Compacted> {
        let (filter, count_max) = (&Filter::Everything, usize::MAX);
        let all = Selection { database, slots: ALL_SLOTS, filter, count_max };
        self.0.changes(&all, seen, Duration::ZERO)
    }

    fn follow_keys(&self) -> bool {
        true
    }

    fn report_committed(
        &self,
        _: &(dyn Fn() -> bool + Sync),
        report: &(dyn Fn(EntryId) + Sync),
    ) -> bool {
        report(self.committed_entry());
        true
    }
}

impl Broadcaster for OnlyNode {
    fn broadcast(&self, _: &Frame) -> Vec<Frame> {
        Vec::new()
    }

    fn broadcast_in_order(&self, _: &Frame) -> Vec<Frame> {
        Vec::new()
    }

    fn broadcast_one_way(&self, _: &Frame) {}
}

impl Replication for OnlyNode {
    fn committed_indexes(&self, _: &[GroupId]) -> Option<Vec<EntryId>> {
        Some(vec![self.committed_entry()])
    }

    fn synced_copies(&self, _: &[EntryId]) -> SyncedCopies {
        SyncedCopies::default()
    }

    fn standby_copies(&self, _: &[EntryId]) -> usize {
        0
    }

    fn is_spread(&self) -> bool {
        false
    }

    fn member_addresses(&self) -> Vec<MemberAddress> {
        Vec::new()
    }

    fn transfer_leadership(&self, _: Option<u64>) -> Result<(), BackendError> {
        Err(BackendError::NoLeader)
    }

    fn save(&self) -> Result<(), String> {
        self.0.save()
    }
}

impl Status for OnlyNode {
    fn info(&self) -> ServerInfo {
        self.0.info()
    }

    fn store_stats(&self) -> StoreStats {
        self.0.store_stats()
    }

    fn keyspace_of(&self, _: &[SlotRange]) -> DatabaseStats {
        self.0.store_stats().databases[0]
    }

    fn partitions(&self) -> Vec<PartitionInfo> {
        Vec::new()
    }

    fn tiers(&self) -> Option<TierStatus> {
        None
    }

    fn is_disk_full(&self) -> bool {
        false
    }

    fn is_standby(&self) -> bool {
        false
    }

    fn expected_level(&self) -> u32 {
        features::LEVEL
    }

    fn has_leader(&self) -> bool {
        self.0.has_leader()
    }

    fn leader_loss(&self) -> Option<LeaderLoss> {
        None
    }

    fn leader_loss_for(&self, _: &Batch) -> Option<LeaderLoss> {
        None
    }

    fn topology(&self) -> Topology {
        Topology::default()
    }

    fn confirmed_topology(&self, _: Leaders, _: Instant) -> Topology {
        Topology::default()
    }
}
