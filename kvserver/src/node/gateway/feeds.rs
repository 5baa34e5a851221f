//! Serves watchers, subscribers, caching clients and live copies from the node's groups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::Setting;
use squall_kvserver_core::store::export::ExportView;
use squall_kvserver_frontend::change_feed::{Compacted, Filter, Page, Selection};
use squall_kvserver_frontend::{BackendError, EntryId, Feeds};

use super::committed::await_committed_entry;
use crate::node::parallel::in_parallel;
use crate::node::request::{GroupHandle, Replica};
use crate::node::routing::RoutingTable;

/// While a partition has no leader, or its children start.
const VIEW_RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct NodeFeeds {
    pub table: Arc<RoutingTable>,
}

impl Feeds for NodeFeeds {
    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted> {
        self.table.changes(selection, seen, wait)
    }

    fn export_view(&self) -> Result<ExportView, BackendError> {
        let started = Instant::now();
        loop {
            let handles = self.table.serving().collect();
            let views = in_parallel(handles, &|| true, |handle, _| {
                view_of(handle, self.table.leader_wait_timeout)
            });
            let failure = match views.into_iter().collect::<Result<Option<Vec<_>>, _>>() {
                Ok(Some(views)) => {
                    let joined = views.into_iter().reduce(ExportView::join);
                    return Ok(joined.expect("at least one group serves"));
                }
                Ok(None) => BackendError::Overloaded("it has not started all partitions".into()),
                Err(BackendError::NoLeader) if self.table.routes().is_split() => {
                    BackendError::NoLeader
                }
                Err(failure) => return Err(failure),
            };
            if started.elapsed() >= self.table.leader_wait_timeout {
                return Err(failure);
            }
            std::thread::sleep(VIEW_RETRY_PAUSE);
        }
    }

    fn export_view_of_one_moment(&self) -> Result<ExportView, BackendError> {
        let table = &self.table;
        if !table.may_cross() {
            return self.export_view();
        }
        table.serving().try_for_each(|handle| own_replica(handle).map(drop))?;
        let views = table.views_of_one_moment(|group, revision| {
            table.of(group).visit_current(table.leader_wait_timeout, move |machine| {
                machine.is_whole_at(revision).then(|| machine.export_view())
            })
        })?;
        Ok(views.into_iter().reduce(ExportView::join).expect("at least one group serves"))
    }

    fn export_view_of(&self, groups: &[GroupId]) -> Result<Option<ExportView>, BackendError> {
        let is_wanted = |handle: &&GroupHandle| groups.contains(&handle.group_id());
        let handles = Vec::from_iter(self.table.serving().filter(is_wanted));
        if handles.len() < groups.len() || handles.iter().any(|handle| handle.serving().is_none()) {
            return Ok(None);
        }
        let views = in_parallel(handles, &|| true, |handle, _| {
            view_of(handle, self.table.leader_wait_timeout)
        });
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

    fn report_committed(
        &self,
        is_wanted: &(dyn Fn() -> bool + Sync),
        report: &(dyn Fn(EntryId) + Sync),
    ) -> bool {
        loop {
            let handles = Vec::from_iter(self.table.serving());
            let keeps_waiting = || is_wanted() && !handles.iter().any(|it| it.has_children());
            let reported = in_parallel(handles.clone(), &|| true, |handle, _| {
                await_committed_entry(handle, &keeps_waiting).map(report)
            });
            let are_all = !reported.contains(&None);
            if are_all || !is_wanted() {
                return are_all;
            }
            // A group has split, and its children start.
            std::thread::sleep(VIEW_RETRY_PAUSE);
        }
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
fn view_of(handle: &GroupHandle, timeout: Duration) -> Result<Option<ExportView>, BackendError> {
    let (partition, started) = (own_replica(handle)?.shared.partition, Instant::now());
    while started.elapsed() < timeout {
        let view = handle.visit_current(timeout, |machine| {
            // An export takes the view of a read-only store for the last, but pieces still run.
            let is_read_only = machine.store().settings().get(Setting::ReadOnly) != 0;
            let awaits_piece = is_read_only && machine.participant().locks().has_writers();
            (!awaits_piece).then(|| machine.export_view())
        })?;
        if let Some(view) = view {
            let has_keys = view.revisions().iter().all(|(own, _)| *own == partition);
            return Ok(has_keys.then_some(view));
        }
        std::thread::sleep(VIEW_RETRY_PAUSE);
    }
    Err(BackendError::NoLeader)
}
