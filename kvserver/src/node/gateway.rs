//! Connects the Redis front end to the cluster: implements [`Cluster`] with the request path.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::features;
use squall_api::partitions::GroupId;
use squall_api::status::TierStatus;
use squall_client::config::MemberAddress;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, Footprint, Internal, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_core::store::DatabaseStats;
use squall_kvserver_core::store::export::ExportView;
use squall_kvserver_core::store::hash::key_slot;
use squall_kvserver_frontend::change_feed::{
    ALL_SLOTS, Compacted, Filter, Page, Selection, SlotRange,
};
use squall_kvserver_frontend::{
    BackendError, BatchKind, ClientSession, Cluster, EntryId, IsWanted, LeaderLoss, Leaders, Part,
    PartitionInfo, Partitioner, ServerInfo, StoreStats, SyncedCopies, Topology, TraceParent,
};
use squall_resp::Frame;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersRequest, MembersResponse};
use squall_rpc::{Method, UNTRACED, proto};

use super::cluster::{Broadcast, MajorityCheck};
use super::directory::Directory;
use super::oneshot;
use super::replica::Query;
use super::request::{GroupHandle, Messages, Replica, SpanQueue};
use super::routing::{Dispatcher, RoutingTable, in_parallel};
use super::shared::{Shared, reported_role};

/// Longer than a leadership transfer takes with usual election timeouts.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);
/// While a partition has no leader, or its children start.
const VIEW_RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Gateway {
    /// The root group's shared handles.
    pub shared: Arc<Shared>,
    pub table: Arc<RoutingTable>,
    pub dispatcher: Arc<Dispatcher>,
    /// `None` unless traces are exported.
    pub spans: Option<Arc<SpanQueue>>,
    pub broadcast: Broadcast,
    pub messages: Messages,
    pub directory: Arc<Directory>,
    /// The part of the id that clients may know.
    pub cluster_id: String,
    pub redis_port: u16,
    pub started: Instant,
}

impl Gateway {
    /// Has a group's leader serve a request of `kvctl member`. Returns the members as it sees them.
    fn call_leader(
        handle: &GroupHandle,
        action: Action,
        node_id: u64,
    ) -> Result<Vec<Member>, BackendError> {
        let request = MembersRequest { action: action.into(), node_id, ..Default::default() };
        let (root, leader) = (handle.node(), handle.leader().ok_or(BackendError::NoLeader)?);
        let response: MembersResponse = if leader == root.id {
            let own = handle.replica().ok_or(BackendError::NoLeader)?;
            own.shared.new_member_changes().serve(&request, MajorityCheck::Required)
        } else {
            let client = root.peers.client(leader).ok_or(BackendError::NoLeader)?;
            let method = Method::KV_MEMBERS.of_group(handle.group_id().into());
            let body = proto::encode(&request);
            let is_leader = || action == Action::Transfer || handle.leader() == Some(leader);
            let uncertain = |cause: &dyn Display| BackendError::Uncertain(cause.to_string());
            let body = client
                .call_while(method, body, MEMBERS_TIMEOUT, UNTRACED, &is_leader)
                .map_err(|error| uncertain(&error))?;
            proto::decode(body).map_err(|error| uncertain(&error))?
        };
        match response.error {
            Some(error) => Err(BackendError::Refused(error.message)),
            None => Ok(response.members),
        }
    }

    /// Returns this node's replica of a partition, which a live copy of the whole store needs.
    fn own_replica(handle: &GroupHandle) -> Result<Arc<Replica>, BackendError> {
        handle.serving().ok_or_else(|| {
            BackendError::Refused(format!(
                "a live copy needs a node with all partitions, and this one lacks partition {}: \
                 use `kvctl export` with the cluster's configuration file",
                handle.group_id()
            ))
        })
    }

    /// Returns a group's keys with all that it has committed; `None` if it has split.
    fn view_of(handle: &GroupHandle) -> Result<Option<ExportView>, BackendError> {
        let replica = Self::own_replica(handle)?;
        let index = handle.committed_index().ok_or(BackendError::NoLeader)?;
        let (sender, receiver) = oneshot::pair();
        let query = Query { wants_export_view: true, ..Query::barrier() };
        replica.shared.group.read_at(index, query, move |output| sender.send(output.ok()));
        let output = receiver.wait_until(Instant::now() + handle.leader_wait_timeout);
        let view = output.flatten().and_then(|output| output.export_view);
        let view = view.ok_or(BackendError::Overloaded("it lags behind the leader".into()))?;
        let has_keys = view.revisions().iter().all(|(own, _)| *own == replica.shared.partition);
        Ok(has_keys.then_some(*view))
    }

    /// Returns a group's last committed entry; `None` without a leader, or if it may have split.
    fn committed_entry(handle: &GroupHandle) -> Option<EntryId> {
        let index = handle.committed_index()?;
        (!Self::may_have_split(handle, index)).then(|| EntryId { group: handle.group_id(), index })
    }

    /// As [`Self::committed_entry`], but waits for a leader.
    fn await_committed_entry(
        handle: &GroupHandle,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<EntryId> {
        loop {
            let leadership = handle.leadership();
            let entry = Self::committed_entry(handle);
            if entry.is_some() || !is_wanted() {
                return entry;
            }
            handle.wait_for_election(leadership);
        }
    }

    /// Whether a group may have split at or before `index`, so that its children have later
    /// entries.
    fn may_have_split(handle: &GroupHandle, index: u64) -> bool {
        let gauges = handle.gauges().current();
        if handle.applied() >= index || !handle.node().may_have_partitions() {
            return gauges.placement().is_sealed();
        }
        // Any database would do but 0. A new node would send that read by names, and the leader
        // would pass it on to the children.
        let calls = vec![Call::of("revision", &[])];
        let batch = Batch { database: 1, calls, ..Batch::default() };
        debug_assert!(batch.level() >= features::TYPES);
        let read = Request { read_only: true, ..Request::of(None, batch) };
        handle.route(&read, &|| false).map_or(true, |read| BatchOutcome::is_moved(&read.replies))
    }
}

impl Cluster for Gateway {
    fn execute(
        &self,
        session: &mut ClientSession,
        commands: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        if self.spans.as_ref().is_some_and(|spans| spans.sample()) {
            let new_trace = &TraceParent::default();
            return self.execute_traced(session, commands, kind, is_wanted, new_trace);
        }
        let received = session.received;
        let read_only = kind == BatchKind::Read;
        let mut request = Request { session: None, commands, read_only, received, trace: None };
        Ok(self.dispatcher.execute(session, &mut request, is_wanted)?)
    }

    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn execute_traced(
        &self,
        session: &mut ClientSession,
        commands: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
        parent: &TraceParent,
    ) -> Result<BatchOutcome, BackendError> {
        let received = session.received;
        let read_only = kind == BatchKind::Read;
        let trace = self.spans.as_ref().and_then(|spans| spans.admit());
        let mut request = Request { session: None, commands, read_only, received, trace };
        let result = self.dispatcher.execute(session, &mut request, is_wanted);
        if let Some(spans) = &self.spans {
            let replies = result.as_ref().map(|outcome| &outcome.replies[..]);
            spans.record(&request, parent, received.elapsed(), replies);
        }
        Ok(result?)
    }

    fn is_split(&self) -> bool {
        self.table.routes().is_split()
    }

    fn partitioner(&self) -> Partitioner<'_> {
        let routes = self.table.routes();
        Box::new(|database, call| routes.group_in_pipeline(call, database))
    }

    fn groups(&self) -> Vec<GroupId> {
        self.table.routes().groups().collect()
    }

    fn slot_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)> {
        self.table.routes().slot_ranges(database).collect()
    }

    fn read_in_slots(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        slots: &[SlotRange],
        merge: Merge,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        let read = Request { read_only: true, ..Request::of(None, batch) };
        Ok(self.dispatcher.execute_in_slots(slots, merge, session, &read, is_wanted)?)
    }

    fn execute_parts(
        &self,
        session: &mut ClientSession,
        parts: Vec<Part>,
        is_wanted: IsWanted,
    ) -> Vec<Result<BatchOutcome, BackendError>> {
        let request = |Part { batch, kind }| Request {
            read_only: kind == BatchKind::Read,
            received: session.received,
            ..Request::of(None, batch)
        };
        let requests = parts.into_iter().map(request).collect();
        let results = self.dispatcher.execute_parts(session, requests, is_wanted);
        results.into_iter().map(|result| Ok(result?)).collect()
    }

    fn repeat(
        &self,
        session: (u128, u64),
        batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError> {
        let request = Request::of(Some(session), batch);
        match self.dispatcher.repeat(&request) {
            Ok(outcome) => Ok(Some(outcome)),
            Err(ExecuteFailure::Session(_) | ExecuteFailure::Refused(_)) => Ok(None),
            Err(_) if !self.shared.is_running() => Err(BackendError::Stopping),
            Err(failure) => Err(failure.into()),
        }
    }

    fn release(&self, session: &mut ClientSession) {
        self.dispatcher.release(session);
    }

    fn changes(
        &self,
        database: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.table.changes(&Selection { database, slots: ALL_SLOTS, filter, count_max }, seen, wait)
    }

    fn selected_changes(
        &self,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.table.changes(selection, seen, wait)
    }

    fn broadcast(&self, request: &Frame) -> Vec<Frame> {
        self.broadcast.call(request)
    }

    fn broadcast_one_way(&self, request: &Frame) {
        self.broadcast.notify(request);
    }

    fn broadcast_in_order(&self, request: &Frame) -> Vec<Frame> {
        self.messages.send(&self.broadcast, request)
    }

    fn export_view(&self) -> Result<ExportView, BackendError> {
        let started = Instant::now();
        loop {
            let handles = self.table.serving().collect();
            let views = in_parallel(handles, &|| true, |handle, _| Self::view_of(handle));
            let failure = match views.into_iter().collect::<Result<Option<Vec<_>>, _>>() {
                Ok(Some(views)) => {
                    let joined = views.into_iter().reduce(ExportView::join);
                    return Ok(joined.expect("at least one group serves"));
                }
                Ok(None) => BackendError::Overloaded("it has not started all partitions".into()),
                Err(BackendError::NoLeader) if self.is_split() => BackendError::NoLeader,
                Err(failure) => return Err(failure),
            };
            if started.elapsed() >= self.table.root_handle().leader_wait_timeout {
                return Err(failure);
            }
            std::thread::sleep(VIEW_RETRY_PAUSE);
        }
    }

    fn export_view_of(&self, groups: &[GroupId]) -> Result<Option<ExportView>, BackendError> {
        let is_wanted = |handle: &&GroupHandle| groups.contains(&handle.group_id());
        let handles = Vec::from_iter(self.table.serving().filter(is_wanted));
        if handles.len() < groups.len() || handles.iter().any(|handle| handle.serving().is_none()) {
            return Ok(None);
        }
        let views = in_parallel(handles, &|| true, |handle, _| Self::view_of(handle));
        let views = views.into_iter().collect::<Result<Option<Vec<_>>, _>>()?;
        Ok(views.and_then(|views| views.into_iter().reduce(ExportView::join)))
    }

    fn changes_of_group(&self, group: GroupId, database: u8, seen: u64) -> Result<Page, Compacted> {
        // The replica may have left since its view was taken.
        let own = self.table.of(group).serving().ok_or(Compacted { seen, first_after: seen })?;
        let feed = &own.shared.change_feed;
        feed.read_in(database, seen, &Filter::Everything, usize::MAX, Duration::ZERO)
    }

    fn follow_keys(&self) -> bool {
        let remotes = self.table.serving().filter_map(GroupHandle::remote);
        let remotes = remotes.filter(|remote| remote.leader_loss().is_none()).collect();
        !in_parallel(remotes, &|| true, |remote, _| remote.follow_keys()).contains(&false)
    }

    fn is_spread(&self) -> bool {
        let members = self.shared.members.get().ids().count();
        self.shared.gauges.layout().groups.values().any(|seats| seats.len() < members)
    }

    fn catch_up(&self) {
        self.table.handles().for_each(GroupHandle::catch_up);
    }

    fn committed_index(&self) -> Option<u64> {
        self.table.root_handle().committed_index()
    }

    fn committed_indexes(&self, groups: &[GroupId]) -> Option<Vec<EntryId>> {
        let handles = groups.iter().map(|group| self.table.of(*group)).collect();
        let entries = in_parallel(handles, &|| true, |handle, _| Self::committed_entry(handle));
        entries.into_iter().collect()
    }

    fn report_committed(
        &self,
        is_wanted: &(dyn Fn() -> bool + Sync),
        report: &(dyn Fn(EntryId) + Sync),
    ) -> bool {
        loop {
            let handles = Vec::from_iter(self.table.serving());
            let keeps_waiting = || is_wanted() && !handles.iter().any(|it| it.has_children());
            let reported = in_parallel(handles.clone(), &|| true, |handle, _| {
                Self::await_committed_entry(handle, &keeps_waiting).map(report)
            });
            let are_all = !reported.contains(&None);
            if are_all || !is_wanted() {
                return are_all;
            }
            // A group has split, and its children start.
            std::thread::sleep(VIEW_RETRY_PAUSE);
        }
    }

    fn synced_copies(&self, entries: &[EntryId]) -> SyncedCopies {
        let by_entry = in_parallel(entries.to_vec(), &|| true, |EntryId { group, index }, _| {
            let handle = self.table.of(group);
            let local =
                if handle.remote().is_some() { handle.leader() } else { Some(self.shared.id) };
            let mut synced = Self::call_leader(handle, Action::List, 0).unwrap_or_default();
            synced.retain(|member| member.matched >= index);
            let is_local = synced.iter().any(|member| Some(member.node_id) == local);
            SyncedCopies { is_local, others: synced.len() - usize::from(is_local) }
        });
        let fewest = |all: SyncedCopies, next: SyncedCopies| SyncedCopies {
            is_local: all.is_local && next.is_local,
            others: all.others.min(next.others),
        };
        by_entry.into_iter().reduce(fewest).unwrap_or_default()
    }

    fn standby_copies(&self, entries: &[EntryId]) -> usize {
        let located = |entry: &EntryId| (self.table.of(entry.group).partition, entry.index);
        let entries = Vec::from_iter(entries.iter().map(located));
        if self.is_standby() { 0 } else { self.shared.node.sites.standbys_with(&entries) }
    }

    fn is_standby(&self) -> bool {
        self.shared.node.sites.is_standby(self.shared.id)
    }

    fn is_disk_full(&self) -> bool {
        let mut statuses =
            self.table.replicas().filter_map(|replica| replica.shared.group.status());
        statuses.any(|status| status.disk_full)
    }

    fn member_addresses(&self) -> Vec<MemberAddress> {
        self.shared.members.get().ids().filter_map(|id| self.shared.peers.address(id)).collect()
    }

    fn transfer_leadership(&self, to: Option<u64>) -> Result<(), BackendError> {
        let await_leader = || self.shared.group.wait_for_leader(MEMBERS_TIMEOUT);
        await_leader().map_err(|_| BackendError::NoLeader)?;
        Self::call_leader(self.table.root_handle(), Action::Transfer, to.unwrap_or(0))?;
        // The old leader responds when it has stepped down, which precedes the election's end.
        await_leader().map(drop).map_err(|error| BackendError::Uncertain(error.to_string()))
    }

    fn store_stats(&self) -> StoreStats {
        self.table.store_stats()
    }

    fn memory_refusal(&self) -> Option<String> {
        let own = self.table.nearest().serving();
        let memory = &own.as_ref().unwrap_or(self.table.root()).leader.memory;
        memory.refusal().filter(|_| memory.eviction_order().is_none())
    }

    fn users_after(
        &self,
        version: u64,
        is_wanted: IsWanted,
    ) -> Result<Option<Bytes>, BackendError> {
        let calls = vec![Call::internal(Internal::Users, [version.to_string().into()])];
        let batch = Batch { calls, ..Batch::default() };
        let request = Request { read_only: true, ..Request::of(None, batch) };
        // Every partition has each change of the users that was acknowledged.
        let reply =
            self.dispatcher.read_anywhere(&request, is_wanted).map(|mut replies| replies.pop());
        match reply {
            Ok(Some(Frame::Bulk(users))) => Ok(Some(users)),
            Ok(Some(Frame::Error(text))) => Err(ExecuteFailure::Refused(text.into()).into()),
            Ok(_) => Ok(None),
            // A leader of an earlier release has no users.
            Err(ExecuteFailure::Refused(_)) if !self.shared.gauges.store_stats().has_users => {
                Ok(None)
            }
            // The client's request was not sent, so it is not in doubt.
            Err(ExecuteFailure::Indefinite(_)) => Err(BackendError::NoLeader),
            Err(failure) => Err(failure.into()),
        }
    }

    fn redis_version(&self) -> &'static str {
        let level = match self.shared.gauges.level() {
            // The cluster is new, or this node has not replayed its log. Clients keep the version
            // for the life of their connection, so they get the one that is to be expected.
            features::LEVEL_FIRST => self.shared.node.levels.lowest_known(),
            level => level,
        };
        features::redis_version(level)
    }

    fn runs_scripts_as_reads(&self) -> bool {
        // The read may be forwarded, so the leader must support it, too.
        self.shared.gauges.level() >= features::SAFEGUARDS
    }

    fn has_leader(&self) -> bool {
        self.table.nearest().leader().is_some()
    }

    fn leader_loss(&self) -> Option<LeaderLoss> {
        self.directory.leader_loss()
    }

    fn leader_loss_for(&self, batch: &Batch) -> Option<LeaderLoss> {
        let footprint = Footprint::of(&batch.calls, batch.database);
        let home = self.table.routes().home(&footprint, batch.database);
        self.table.of(home.group).leader_loss()
    }

    fn lost_groups(&self) -> Vec<GroupId> {
        self.table.lost().map(GroupHandle::group_id).collect()
    }

    fn keyspace_of(&self, slots: &[SlotRange]) -> DatabaseStats {
        let mut sum = DatabaseStats::default();
        for (range, group) in self.table.routes().slot_ranges(0) {
            if slots.iter().any(|slots| slots.contains(range.start())) {
                sum.add(&self.table.of(group).gauges().current().store_stats().databases[0]);
            }
        }
        sum
    }

    fn leads_key(&self, key: &[u8]) -> bool {
        let routes = self.table.routes();
        let slot = if routes.is_split() { key_slot(key) as u16 } else { 0 };
        self.table.of(routes.partition(0, slot).group).is_leader()
    }

    fn topology(&self) -> Topology {
        self.directory.topology()
    }

    fn confirmed_topology(&self, leaders: Leaders, since: Instant) -> Topology {
        self.directory.confirmed_topology(leaders, since)
    }

    fn save(&self) -> Result<(), String> {
        // The root has the users, settings and functions.
        let mut own = self.table.root_and_partitions();
        own.try_for_each(|replica| replica.shared.group.take_snapshot().map(drop))
            .map_err(|error| error.to_string())
    }

    fn partitions(&self) -> Vec<PartitionInfo> {
        let describe = |handle: &GroupHandle| {
            let ((term, leader), stats) =
                (handle.leadership(), handle.gauges().current().store_stats());
            PartitionInfo {
                partition: handle.partition,
                leader,
                term,
                applied_index: handle.applied(),
                revision: stats.revision,
                keys: stats.databases.iter().map(|database| database.keys).sum(),
                bytes: stats.bytes,
            }
        };
        self.table.serving().filter(|_| self.is_split()).map(describe).collect()
    }

    fn tiers(&self) -> Option<TierStatus> {
        self.shared.node.gauges.tiers.status()
    }

    fn info(&self) -> ServerInfo {
        let status = self.shared.group.status();
        let info = ServerInfo {
            cluster_id: self.cluster_id.clone(),
            node_id: self.shared.id,
            redis_port: self.redis_port,
            uptime_seconds: self.started.elapsed().as_secs(),
            raft_role: reported_role(status.as_ref()).name().into(),
            machine: self.table.machine_stats(),
            ..ServerInfo::default()
        };
        let Some(status) = status else { return info };
        ServerInfo {
            raft_term: status.raft.term,
            raft_leader: status.raft.leader,
            raft_members: status.raft.membership.to_string(),
            raft_commit_index: status.raft.committed,
            raft_applied_index: status.raft.applied,
            raft_first_index: status.raft.first_index,
            raft_last_index: status.raft.last_index,
            raft_log_bytes: status.log_disk_bytes,
            ..info
        }
    }
}
