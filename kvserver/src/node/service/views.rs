//! Serves the RPC `KV_VIEWS`: holds a view of each partition at one moment, and writes each as a
//! snapshot file when the backup requests it. Such a file has no name, and is no part of the node's
//! state. `backups.rs` sends it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::{
    GroupId, VIEWS_IDLE_SECONDS_MAX, ViewsRequest, ViewsStep, WrittenView,
};
use squall_client::execute::ExecuteFailure;
use squall_fiber::run_blocking;
use squall_hook::spawn_named;
use squall_kvserver_core::state_machine::MachineView;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::core::Membership;
use squall_raft::core::types::{NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_rpc::{Method, Status, UNTRACED};

use super::backups::{BACKUPS_MAX, Backups};
use super::failure::failed;
use crate::node::partitions::files;
use crate::node::request::NO_LEADER;
use crate::node::routing::RoutingTable;

const IDLE_MAX: Duration = Duration::from_secs(VIEWS_IDLE_SECONDS_MAX);
const IDLE_POLL: Duration = Duration::from_millis(500);

pub(super) struct Views {
    table: Arc<RoutingTable>,
    backups: Arc<Backups>,
    cluster_id: u128,
    /// Has the files while they are written.
    dir: PathBuf,
    by_backup: StdMutex<BTreeMap<u64, OfBackup>>,
}

struct OfBackup {
    by_group: BTreeMap<GroupId, Stage>,
    idle_at: Instant,
}

enum Stage {
    Held(Box<View>),
    Writing,
    Written(Result<WrittenView, Status>),
}

struct View {
    state: MachineView,
    last: SnapshotMeta,
    revision: u64,
}

impl Views {
    pub fn new(
        table: Arc<RoutingTable>,
        backups: Arc<Backups>,
        cluster_id: u128,
        dir: PathBuf,
    ) -> Self {
        // A crash may have left it.
        let _ = fs::remove_dir_all(&dir);
        Self { table, backups, cluster_id, dir, by_backup: StdMutex::default() }
    }

    pub fn serve(self: &Arc<Self>, body: &[u8]) -> Result<Bytes, Status> {
        let ViewsRequest { id, step } = serde_json::from_slice(body).map_err(failed)?;
        if let Some(views) = self.by_backup.lock().get_mut(&id) {
            let rest = if matches!(step, ViewsStep::Drop) { Duration::ZERO } else { IDLE_MAX };
            views.idle_at = Instant::now() + rest;
        }
        let response = match step {
            ViewsStep::Take { prefers_own } => {
                serde_json::to_vec(&self.take(id, prefers_own).map_err(failed)?)
            }
            ViewsStep::Hold { group, revision } => {
                serde_json::to_vec(&self.hold(id, group, revision).map_err(failed)?)
            }
            ViewsStep::Write { group } => serde_json::to_vec(&self.poll_file(id, group)?),
            ViewsStep::Keep | ViewsStep::Drop => serde_json::to_vec(&()),
        };
        response.map(Bytes::from).map_err(failed)
    }

    fn take(
        self: &Arc<Self>,
        id: u64,
        prefers_own: bool,
    ) -> Result<Vec<(GroupId, NodeId)>, ExecuteFailure> {
        let (table, own) = (&self.table, self.table.node.id);
        if !table.routes().is_split() || !table.may_cross() {
            return Ok(Vec::new());
        }
        if table.lost().next().is_some() {
            return Err(NO_LEADER);
        }
        table.views_of_one_moment(|group, revision| {
            let handle = table.of(group);
            let preferred = (prefers_own && handle.serving().is_some()).then_some(own);
            let holder = preferred.or_else(|| handle.leader()).ok_or(NO_LEADER)?;
            let is_held = match holder == own {
                true => self.hold(id, group, revision)?,
                false => {
                    let request = ViewsRequest { id, step: ViewsStep::Hold { group, revision } };
                    self.call(holder, request).ok_or(NO_LEADER)?
                }
            };
            Ok(is_held.then_some((group, holder)))
        })
    }

    fn call(&self, node: NodeId, request: ViewsRequest) -> Option<bool> {
        let (body, timeout) = (serde_json::to_vec(&request).ok()?, self.table.leader_wait_timeout);
        let client = self.table.node.peers.client(node)?;
        let response = client.call(Method::KV_VIEWS, body.into(), timeout, UNTRACED).ok()?;
        serde_json::from_slice(&response).ok()
    }

    fn hold(
        self: &Arc<Self>,
        id: u64,
        group: GroupId,
        revision: u64,
    ) -> Result<bool, ExecuteFailure> {
        let handle = self.table.handle(group).ok_or(NO_LEADER)?;
        let state = handle.visit_current(self.table.leader_wait_timeout, move |machine| {
            machine.is_whole_at(revision).then(|| machine.view().settled())
        })?;
        let Some(state) = state else { return Ok(false) };
        let last = SnapshotMeta { index: handle.applied(), term: handle.leadership().0 };

        let mut by_backup = self.by_backup.lock();
        let is_other = |(other, views): &(&u64, &OfBackup)| **other != id && !views.is_idle();
        if by_backup.iter().filter(is_other).count() >= BACKUPS_MAX {
            return Err(ExecuteFailure::Overloaded(format!("{BACKUPS_MAX} backups are running")));
        }
        let views = by_backup.entry(id).or_insert_with(|| {
            let own = self.clone();
            spawn_named(format!("views-{}", self.table.node.id), move || own.drop_when_idle(id));
            OfBackup { by_group: BTreeMap::new(), idle_at: Instant::now() + IDLE_MAX }
        });
        // The request of an earlier try may be late.
        let is_newer = |old: &Stage| matches!(old, Stage::Held(old) if old.revision < revision);
        if views.by_group.get(&group).is_none_or(is_newer) {
            views.by_group.insert(group, Stage::Held(Box::new(View { state, last, revision })));
        }
        Ok(true)
    }

    fn drop_when_idle(&self, id: u64) {
        while self.table.root().shared.is_running() && !self.by_backup.lock()[&id].is_idle() {
            std::thread::sleep(IDLE_POLL);
        }
        // They may have the last reference to many values.
        let views = self.by_backup.lock().remove(&id);
        run_blocking(move || drop(views));
    }

    /// Starts to write a view, or returns its file. The client must keep the other nodes' views
    /// meanwhile, so it does not wait here.
    fn poll_file(self: &Arc<Self>, id: u64, group: GroupId) -> Result<Option<WrittenView>, Status> {
        let mut by_backup = self.by_backup.lock();
        let stage = by_backup.get_mut(&id).and_then(|views| views.by_group.get_mut(&group));
        let stage = stage.ok_or_else(|| failed("the backup has expired; start it again"))?;
        if let Stage::Written(result) = stage {
            return result.clone().map(Some);
        }
        if let Stage::Held(view) = std::mem::replace(stage, Stage::Writing) {
            let own = self.clone();
            spawn_named(format!("backup-{}-group-{group}", self.table.node.id), move || {
                let index = view.last.index;
                let file = own.write(id, group, *view).map_err(failed);
                if let Some(views) = own.by_backup.lock().get_mut(&id) {
                    let result = file.and_then(|file| own.backups.add(file, index));
                    views.by_group.insert(group, Stage::Written(result));
                }
            });
        }
        Ok(None)
    }

    fn write(&self, id: u64, group: GroupId, View { state, last, .. }: View) -> io::Result<File> {
        let (dir, node) = (self.dir.join(format!("{id}-{group}")), self.table.node.id);
        let identity = files::identity(self.cluster_id, group, node);
        let write = || {
            let snapshots = SnapshotStore::open(&dir, identity, SnapshotOptions::default())?;
            let mut out = snapshots.create(last, &Membership::of_voters([node]))?;
            state.write_snapshot(&mut out)?;
            File::open(out.finish()?)
        };
        squall_fiber::offload_if(true, || {
            let file = write();
            let removed = fs::remove_dir_all(&dir);
            file.and_then(|file| removed.map(|()| file))
        })
    }
}

impl OfBackup {
    fn is_idle(&self) -> bool {
        self.idle_at <= Instant::now()
    }
}
