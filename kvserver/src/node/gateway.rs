//! Connects the Redis front end to the cluster: implements [`Cluster`] with the request path.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::features;
use squall_api::partitions::GroupId;
use squall_client::config::MemberAddress;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, Footprint, Internal, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_core::store::export::ExportView;
use squall_kvserver_core::store::hash::key_slot;
use squall_resp::Frame;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersRequest, MembersResponse};
use squall_rpc::{Method, UNTRACED, proto};

use super::cluster::{Broadcast, MajorityCheck};
use super::directory::Directory;
use super::oneshot;
use super::replica::Query;
use super::request::{Messages, Router, SpanQueue};
use super::routing::{Dispatcher, Replica, Replicas, in_parallel};
use super::shared::{Shared, reported_role};
use crate::change_feed::{Compacted, Filter, Page, Selection, SlotRange};
use crate::frontend::{
    BackendError, BatchKind, ClientSession, Cluster, EntryId, IsWanted, LeaderLoss, Leaders,
    LogIndexes, Part, PartitionInfo, Partitioner, ServerInfo, StoreStats, SyncedCopies, Topology,
};
use crate::trace_parent::TraceParent;

/// Longer than a leadership transfer takes with usual election timeouts.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);
/// While a partition has no leader, or its children start.
const VIEW_RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Gateway {
    /// This and `router` are those of the root.
    pub shared: Arc<Shared>,
    pub router: Arc<Router>,
    pub replicas: Arc<Replicas>,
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
        shared: &Shared,
        action: Action,
        node_id: u64,
    ) -> Result<Vec<Member>, BackendError> {
        let request = MembersRequest { action: action.into(), node_id, ..Default::default() };
        let leader = shared.leader().ok_or(BackendError::NoLeader)?;
        let response: MembersResponse = if leader == shared.id {
            shared.new_member_changes().serve(&request, MajorityCheck::Required)
        } else {
            let client = shared.peers.client(leader).ok_or(BackendError::NoLeader)?;
            let (method, body) = (shared.method(Method::KV_MEMBERS), proto::encode(&request));
            let is_leader = || action == Action::Transfer || shared.leader() == Some(leader);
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

    /// Returns a group's last committed index, or `None` without a leader.
    fn committed_index_of(replica: &Replica) -> Option<u64> {
        let index = if replica.shared.is_leader() {
            replica.shared.group.read_index().ok()
        } else {
            replica.router.follower.leaders_committed_index()
        };
        if index.is_none() {
            // A quiesced group would not notice that its leader has failed.
            replica.shared.group.unquiesce();
        }
        index
    }

    /// Returns a group's keys with all that it has committed; `None` if it has split.
    fn view_of(replica: &Replica) -> Result<Option<ExportView>, BackendError> {
        let index = Self::committed_index_of(replica).ok_or(BackendError::NoLeader)?;
        let (sender, receiver) = oneshot::pair();
        let query = Query { wants_export_view: true, ..Query::barrier() };
        replica.shared.group.read_at(index, query, move |output| sender.send(output.ok()));
        let output = receiver.wait_until(Instant::now() + replica.router.leader_wait_timeout);
        let view = output.flatten().and_then(|output| output.export_view);
        let view = view.ok_or(BackendError::Overloaded("it lags behind the leader".into()))?;
        let has_keys = view.revisions().iter().all(|(own, _)| *own == replica.shared.partition);
        Ok(has_keys.then_some(*view))
    }

    /// Whether a group may have split at or before `index`, so that its children have later
    /// entries.
    fn may_have_split(replica: &Replica, index: u64) -> bool {
        let shared = &replica.shared;
        if shared.group.applied() >= index || shared.gauges.level() < features::PARTITIONS {
            return shared.gauges.placement().is_sealed();
        }
        let batch = Batch { calls: vec![Call::of("revision", &[])], ..Batch::default() };
        let read = Request { read_only: true, ..Request::of(None, batch) };
        replica
            .router
            .route(&read, &|| false)
            .map_or(true, |read| BatchOutcome::is_moved(&read.replies))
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
        self.replicas.routes().is_split()
    }

    fn partitioner(&self) -> Partitioner<'_> {
        let routes = self.replicas.routes();
        Box::new(|database, call| routes.group_in_pipeline(call, database))
    }

    fn groups(&self) -> Vec<GroupId> {
        self.replicas.routes().groups().collect()
    }

    fn slot_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)> {
        self.replicas.routes().slot_ranges(database).collect()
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
        let mut footprint = Footprint::default();
        match filter {
            Filter::Key(key) => footprint.add_key(database, key),
            Filter::Prefix(prefix) => footprint.add_prefix(database, prefix),
            Filter::Everything => {}
        }
        let replica = self.replicas.of(self.replicas.routes().home(&footprint, database).group);
        replica.shared.change_feed.read_in(database, seen, filter, count_max, wait)
    }

    fn selected_changes(
        &self,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.replicas.changes(selection, seen, wait)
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
            let replicas = self.replicas.serving().collect();
            let views = in_parallel(replicas, &|| true, |replica, _| Self::view_of(replica));
            let failure = match views.into_iter().collect::<Result<Option<Vec<_>>, _>>() {
                Ok(Some(views)) => {
                    let joined = views.into_iter().reduce(ExportView::join);
                    return Ok(joined.expect("at least one group serves"));
                }
                Ok(None) => BackendError::Overloaded("it has not started all partitions".into()),
                Err(BackendError::NoLeader) if self.is_split() => BackendError::NoLeader,
                Err(failure) => return Err(failure),
            };
            if started.elapsed() >= self.router.leader_wait_timeout {
                return Err(failure);
            }
            std::thread::sleep(VIEW_RETRY_PAUSE);
        }
    }

    fn changes_of_group(&self, group: GroupId, database: u8, seen: u64) -> Result<Page, Compacted> {
        let feed = &self.replicas.of(group).shared.change_feed;
        feed.read_in(database, seen, &Filter::Everything, usize::MAX, Duration::ZERO)
    }

    fn catch_up(&self) {
        self.replicas.all().for_each(|replica| replica.router.follower.catch_up());
    }

    fn committed_index(&self) -> Option<u64> {
        Self::committed_index_of(self.replicas.root())
    }

    fn committed_indexes(&self) -> Option<LogIndexes> {
        let entries = in_parallel(self.replicas.serving().collect(), &|| true, |replica, _| {
            let index = Self::committed_index_of(replica)?;
            (!Self::may_have_split(replica, index))
                .then(|| EntryId { group: replica.group_id(), index })
        });
        entries.into_iter().collect::<Option<_>>().map(LogIndexes::new)
    }

    fn synced_copies(&self, entries: &[EntryId]) -> SyncedCopies {
        let by_entry = in_parallel(entries.to_vec(), &|| true, |EntryId { group, index }, _| {
            let members = Self::call_leader(&self.replicas.of(group).shared, Action::List, 0);
            let synced = members.into_iter().flatten().filter(|member| member.matched >= index);
            BTreeSet::from_iter(synced.map(|member| member.node_id))
        });
        let synced = by_entry.into_iter().reduce(|all, next| &all & &next).unwrap_or_default();
        let is_local = synced.contains(&self.shared.id);
        SyncedCopies { is_local, others: synced.len() - usize::from(is_local) }
    }

    fn standby_copies(&self, entries: &[EntryId]) -> usize {
        let located =
            |entry: &EntryId| (self.replicas.of(entry.group).shared.partition, entry.index);
        let entries = Vec::from_iter(entries.iter().map(located));
        if self.is_standby() { 0 } else { self.shared.sites.standbys_with(&entries) }
    }

    fn is_standby(&self) -> bool {
        self.shared.sites.is_standby(self.shared.id)
    }

    fn is_disk_full(&self) -> bool {
        let mut statuses = self.replicas.all().filter_map(|replica| replica.shared.group.status());
        statuses.any(|status| status.disk_full)
    }

    fn member_addresses(&self) -> Vec<MemberAddress> {
        self.shared.members.get().ids().filter_map(|id| self.shared.peers.address(id)).collect()
    }

    fn transfer_leadership(&self, to: Option<u64>) -> Result<(), BackendError> {
        let await_leader = || self.shared.group.wait_for_leader(MEMBERS_TIMEOUT);
        await_leader().map_err(|_| BackendError::NoLeader)?;
        Self::call_leader(&self.shared, Action::Transfer, to.unwrap_or(0))?;
        // The old leader responds when it has stepped down, which precedes the election's end.
        await_leader().map(drop).map_err(|error| BackendError::Uncertain(error.to_string()))
    }

    fn store_stats(&self) -> StoreStats {
        self.replicas.store_stats()
    }

    fn memory_refusal(&self) -> Option<String> {
        let memory = &self.replicas.nearest().router.leader.memory;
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
            features::LEVEL_FIRST => self.shared.levels.lowest_known(),
            level => level,
        };
        features::redis_version(level)
    }

    fn runs_scripts_as_reads(&self) -> bool {
        // The read may be forwarded, so the leader must support it, too.
        self.shared.gauges.level() >= features::SAFEGUARDS
    }

    fn has_leader(&self) -> bool {
        self.replicas.serving().all(|replica| replica.shared.leader().is_some())
    }

    fn leader_loss(&self) -> Option<LeaderLoss> {
        self.replicas.leader_loss()
    }

    fn leads_key(&self, key: &[u8]) -> bool {
        let routes = self.replicas.routes();
        let slot = if routes.is_split() { key_slot(key) as u16 } else { 0 };
        self.replicas.of(routes.partition(0, slot).group).shared.is_leader()
    }

    fn topology(&self) -> Topology {
        self.directory.topology()
    }

    fn confirmed_topology(&self, leaders: Leaders, since: Instant) -> Topology {
        self.directory.confirmed_topology(leaders, since)
    }

    fn save(&self) -> Result<(), String> {
        let save = |replica: &Arc<Replica>| replica.shared.group.take_snapshot().map(drop);
        // The root has the users, settings and functions.
        let root = self.is_split().then(|| self.replicas.root());
        self.replicas.serving().chain(root).try_for_each(save).map_err(|error| error.to_string())
    }

    fn partitions(&self) -> Vec<PartitionInfo> {
        let describe = |replica: &Arc<Replica>| {
            let shared = &replica.shared;
            let (state, stats) = (shared.group.soft_state(), shared.gauges.store_stats());
            PartitionInfo {
                partition: shared.partition,
                leader: state.leader,
                term: state.term,
                applied_index: shared.group.applied(),
                revision: stats.revision,
                keys: stats.databases.iter().map(|database| database.keys).sum(),
                bytes: stats.bytes,
            }
        };
        self.replicas.serving().filter(|_| self.is_split()).map(describe).collect()
    }

    fn info(&self) -> ServerInfo {
        let status = self.shared.group.status();
        let info = ServerInfo {
            cluster_id: self.cluster_id.clone(),
            node_id: self.shared.id,
            redis_port: self.redis_port,
            uptime_seconds: self.started.elapsed().as_secs(),
            raft_role: reported_role(status.as_ref()).name().into(),
            machine: self.replicas.machine_stats(),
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
