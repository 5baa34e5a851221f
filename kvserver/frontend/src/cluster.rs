//! The interface between the front end and its node. The node implements [`Cluster`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_api::status::TierStatus;
use squall_client::config::MemberAddress;
use squall_client::execute::ExecuteFailure;
use squall_client::latency::StageTimes;
use squall_kvserver_core::command::{Batch, Call, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_core::store::DatabaseStats;
use squall_kvserver_core::store::export::ExportView;
use squall_resp::{Frame, error};

use super::{EntryId, Leaders, PartitionInfo, ServerInfo, StoreStats, Topology};
use crate::change_feed::{ALL_SLOTS, Compacted, Filter, Page, Selection, SlotRange};
use crate::trace_parent::TraceParent;

/// How often a backend without a leader is tried again.
const LEADER_RETRY: Duration = Duration::from_millis(100);

/// The failure of a batch, worded as the error reply. Except for `Uncertain`, it did not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No leader was found in time.
    #[error("CLUSTERDOWN no leader")]
    NoLeader,
    /// The node is shutting down.
    #[error("CLUSTERDOWN the node is stopping")]
    Stopping,
    /// The node has too many requests in progress.
    #[error("TRYAGAIN the node is overloaded: {0}")]
    Overloaded(String),
    /// The batch was proposed. It may have run, may run later, or may never run.
    #[error("UNCERTAIN the command may or may not have been executed: {0}")]
    Uncertain(String),
    /// Another cause, which the text names.
    #[error("ERR {0}")]
    Refused(String),
    /// The batch may grow the store, which is at its memory limit.
    #[error("OOM {0}")]
    OutOfMemory(String),
    /// The batch needs disk space, and none is free.
    #[error("DISKFULL {0}")]
    DiskFull(String),
}

impl From<ExecuteFailure> for BackendError {
    fn from(failure: ExecuteFailure) -> Self {
        match failure {
            ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_) => {
                BackendError::NoLeader
            }
            ExecuteFailure::Indefinite(reason) => BackendError::Uncertain(reason),
            ExecuteFailure::Overloaded(reason) => BackendError::Overloaded(reason),
            ExecuteFailure::Session(error) => BackendError::Refused(error.to_string()),
            // The leader's refusal of a forwarded command is a whole error reply.
            ExecuteFailure::Refused(reason) => {
                BackendError::Refused(reason.trim_start_matches("ERR ").to_owned())
            }
            ExecuteFailure::OutOfMemory(reason) => BackendError::OutOfMemory(reason),
            ExecuteFailure::DiskFull(reason) => BackendError::DiskFull(reason),
            ExecuteFailure::Stopped => BackendError::Stopping,
        }
    }
}

impl From<BackendError> for Frame {
    #[cold]
    fn from(error: BackendError) -> Frame {
        error!("{error}")
    }
}

/// The backend's state for one connection.
#[derive(Clone, Debug)]
pub struct ClientSession {
    /// The reply of `CLIENT ID`.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// Set by the backend: the id of the replicated session; initially 0.
    pub client_id: u128,
    /// Set by the backend: the number of the session's last request.
    pub seq: u64,
    /// When the current batch arrived or the previous one finished, whichever was later.
    pub received: Instant,
    /// Set by the backend: the stage durations of the last batch, if known.
    pub times: Option<StageTimes>,
}

impl ClientSession {
    /// The `client_id` while the connection has no replicated session.
    const NO_SESSION: u128 = 0;

    #[doc(hidden)]
    pub fn new(id: u64, peer: SocketAddr) -> Self {
        let received = Instant::now();
        Self { id, peer, client_id: Self::NO_SESSION, seq: 0, received, times: None }
    }

    /// Gives up the replicated session, without returning it to the node's pool.
    pub(super) fn forget(&mut self) {
        self.client_id = Self::NO_SESSION;
    }
}

/// How the cluster executes a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// As a linearizable read, outside the log.
    Read,
    /// As an entry of the log.
    Write,
}

/// Returns the partition that can run a call in a database, beside the calls of other partitions.
/// `None` for one that must run alone, such as `KEYS`.
pub type Partitioner<'a> = Box<dyn Fn(u8, &Call) -> Option<GroupId> + 'a>;

/// The calls of a pipeline that one partition has.
#[derive(Clone)]
pub struct Part {
    pub batch: Arc<Batch>,
    pub kind: BatchKind,
}

/// For how long a node has had no leader, once that is longer than an ordinary election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLoss {
    /// Health checks fail, and a request that finds no leader ends its connection.
    Recent,
    /// Also longer than `leader_wait_timeout_ms`. Clients that only wait are disconnected, too.
    Lasting,
}

/// The members that have an entry of the log on their disks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncedCopies {
    /// This node is among them or, for a partition that it lacks, the leader.
    pub is_local: bool,
    pub others: usize,
}

/// Tells a request that finds no leader whether to try again.
pub type IsWanted<'a> = &'a dyn Fn() -> bool;

/// For a request that has no client that could leave.
pub(crate) const ALWAYS_WANTED: IsWanted = &|| true;

/// The cluster, as one of its nodes reaches it.
pub trait Cluster: Send + Sync {
    /// Executes a batch of checked calls. While a request is blocked or uncertain, `session` names
    /// it. A pipeline stops with `Stop::Moved` where it must be divided again.
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError>;

    /// As [`Self::execute`], within a client's trace.
    fn execute_traced(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
        parent: &TraceParent,
    ) -> Result<BatchOutcome, BackendError>;

    /// Whether the store has several partitions, as far as this node knows.
    fn is_split(&self) -> bool {
        false
    }

    /// Returns the present routes, which a later split does not change.
    fn partitioner(&self) -> Partitioner<'_> {
        Box::new(|_, _| Some(GroupId::ROOT))
    }

    /// Returns the groups that have keys.
    fn groups(&self) -> Vec<GroupId> {
        vec![GroupId::ROOT]
    }

    /// Returns the partitions of a database, in the order of their slots.
    fn slot_ranges(&self, _database: u8) -> Vec<(SlotRange, GroupId)> {
        vec![(ALL_SLOTS, GroupId::ROOT)]
    }

    /// Whether a database has several partitions, as far as this node knows.
    fn is_divided(&self, database: u8) -> bool {
        self.is_split() && self.slot_ranges(database).len() > 1
    }

    /// Executes one read of all keys, on the partitions that have any of `slots`.
    fn read_in_slots(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        _slots: &[SlotRange],
        _merge: Merge,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        self.execute(session, batch, BatchKind::Read, is_wanted)
    }

    /// As [`Self::execute`], for the parts of a pipeline, in parallel. Returns a result for each.
    fn execute_parts(
        &self,
        session: &mut ClientSession,
        parts: Vec<Part>,
        is_wanted: IsWanted,
    ) -> Vec<Result<BatchOutcome, BackendError>> {
        let execute = |Part { batch, kind }| self.execute(session, batch, kind, is_wanted);
        parts.into_iter().map(execute).collect()
    }

    /// Repeats or cancels a request that is blocked or uncertain. `None`: the cluster has forgotten
    /// it.
    fn repeat(
        &self,
        session: (u128, u64),
        batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError>;

    /// Frees the session of such a request, once its result is known.
    fn release(&self, session: &mut ClientSession);

    /// Returns the version of Redis whose commands the cluster accepts.
    fn redis_version(&self) -> &'static str {
        squall_api::features::redis_version(squall_api::features::LEVEL)
    }

    /// Whether [`Self::execute`] accepts scripts in a [`BatchKind::Read`].
    fn runs_scripts_as_reads(&self) -> bool;

    /// Sends a broadcast to the other nodes, and returns the responses that arrive.
    fn broadcast(&self, broadcast: &Frame) -> Vec<Frame>;

    /// As [`Self::broadcast`], for published messages: they arrive in order, or not at all.
    fn broadcast_in_order(&self, broadcast: &Frame) -> Vec<Frame>;

    /// As [`Self::broadcast`], without waiting for responses.
    fn broadcast_one_way(&self, broadcast: &Frame);

    /// Reads this node's change feed; see [`crate::change_feed::ChangeFeed::read_in`].
    fn changes(
        &self,
        database: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted>;

    /// As [`Self::changes`], for slots of one partition. If a split divides them, the wait ends.
    fn selected_changes(
        &self,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        let Selection { database, filter, count_max, .. } = *selection;
        let mut page = self.changes(database, seen, filter, count_max, wait)?;
        page.changes.retain(|change| selection.matches(change.key()));
        Ok(page)
    }

    /// Returns this node's keys, once it has applied all that was committed before the call.
    fn export_view(&self) -> Result<ExportView, BackendError> {
        Err(BackendError::Refused("this server cannot copy its store".into()))
    }

    /// As [`Self::export_view`], of some partitions. `None` if this node does not have them all.
    #[doc(hidden)]
    fn export_view_of(&self, _: &[GroupId]) -> Result<Option<ExportView>, BackendError> {
        Ok(None)
    }

    /// Returns all changes after `seen` in a group that an export view names, without waiting.
    fn changes_of_group(&self, _: GroupId, database: u8, seen: u64) -> Result<Page, Compacted> {
        self.changes(database, seen, &Filter::Everything, usize::MAX, Duration::ZERO)
    }

    /// Has the partitions that this node lacks report their reads and changes to its tracking.
    /// Returns whether it has received all from before the call, except from the lost groups.
    fn follow_keys(&self) -> bool {
        true
    }

    /// Whether some member lacks a partition.
    fn is_spread(&self) -> bool {
        false
    }

    /// Waits, for a limited time, until this node has applied the writes of its clients.
    fn catch_up(&self);

    /// Returns the last committed index, or `None` without a leader.
    fn committed_index(&self) -> Option<u64>;

    /// Returns the last committed index of each of `groups`, or `None` if one has no leader.
    fn committed_indexes(&self, _groups: &[GroupId]) -> Option<Vec<EntryId>> {
        self.committed_index().map(|index| vec![EntryId { group: GroupId::ROOT, index }])
    }

    /// Reports the last committed index of each partition as soon as it has a leader, and returns
    /// whether all were reported. It tries each once, and again while `is_wanted`. It may report a
    /// partition again.
    fn report_committed(
        &self,
        is_wanted: &(dyn Fn() -> bool + Sync),
        report: &(dyn Fn(EntryId) + Sync),
    ) -> bool {
        loop {
            if let Some(entries) = self.committed_indexes(&self.groups()) {
                entries.into_iter().for_each(report);
                return true;
            }
            if !is_wanted() {
                return false;
            }
            std::thread::sleep(LEADER_RETRY);
        }
    }

    /// Counts the members that have synced these entries, as far as the leaders know.
    fn synced_copies(&self, _entries: &[EntryId]) -> SyncedCopies {
        SyncedCopies::default()
    }

    /// Counts the standby nodes that have applied these entries. Broadcasts have no responses from
    /// them, unless this node is one; then the count is 0.
    fn standby_copies(&self, _entries: &[EntryId]) -> usize {
        0
    }

    /// Whether this node is at the standby site.
    fn is_standby(&self) -> bool {
        false
    }

    /// Whether this node lacks the space to write its log.
    fn is_disk_full(&self) -> bool {
        false
    }

    /// Returns `None` if this node keeps all values in memory.
    fn tiers(&self) -> Option<TierStatus> {
        None
    }

    fn member_addresses(&self) -> Vec<MemberAddress> {
        Vec::new()
    }

    /// Makes the leader hand over to node `to`, or to the most up-to-date voter, and waits for it.
    fn transfer_leadership(&self, _to: Option<u64>) -> Result<(), BackendError> {
        Err(BackendError::NoLeader)
    }

    /// Returns the leader's encoded users, if they are newer than `version`.
    fn users_after(&self, version: u64, is_wanted: IsWanted)
    -> Result<Option<Bytes>, BackendError>;

    /// Whether any partition has a leader.
    fn has_leader(&self) -> bool;

    /// Returns `None` unless this node is cut off, and for as long as an ordinary election takes. A
    /// partition that is down for all nodes does not count, while others serve.
    fn leader_loss(&self) -> Option<LeaderLoss> {
        None
    }

    /// As [`Self::leader_loss`], for the partition that runs `batch`.
    fn leader_loss_for(&self, _batch: &Batch) -> Option<LeaderLoss> {
        self.leader_loss()
    }

    /// Returns those of [`Self::groups`] that have had no leader for longer than an election.
    fn lost_groups(&self) -> Vec<GroupId> {
        Vec::new()
    }

    /// As [`Self::slot_ranges`], without the [lost groups](Self::lost_groups).
    fn served_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)> {
        let (mut ranges, lost) = (self.slot_ranges(database), self.lost_groups());
        ranges.retain(|(_, group)| !lost.contains(group));
        ranges
    }

    /// Counts the keys of database 0 in these slots, which are those of whole partitions.
    fn keyspace_of(&self, _slots: &[SlotRange]) -> DatabaseStats {
        self.store_stats().databases[0]
    }

    /// Whether this node leads the partition that has a key of database 0, as far as it knows. A
    /// cluster without other members always does.
    fn leads_key(&self, _key: &[u8]) -> bool {
        true
    }

    /// Returns the members' addresses, for the Sentinel port and the cluster port.
    fn topology(&self) -> Topology {
        Topology::default()
    }

    /// As [`Self::topology`], where each of `leaders` is named only if it has responded after
    /// `since`. Waits for their elections.
    fn confirmed_topology(&self, _leaders: Leaders, _since: Instant) -> Topology {
        self.topology()
    }

    /// Returns why the store is full, if it is.
    fn memory_refusal(&self) -> Option<String>;

    fn info(&self) -> ServerInfo;

    fn store_stats(&self) -> StoreStats;

    /// Returns this node's view of each partition; none before the first split.
    fn partitions(&self) -> Vec<PartitionInfo> {
        Vec::new()
    }

    /// Writes a snapshot.
    fn save(&self) -> Result<(), String>;
}
