//! Finds where a connection's subscriptions begin in the logs; see `log_start.rs`.
//!
//! A task requests the commit indexes, so a partition without a leader delays no other. The
//! connection holds its confirmation back meanwhile. Some clients do not wait for that, and their
//! next subscription must begin at once: it takes over both the search and the wait.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Local, Spec};
use squall_resp::Frame;

use super::Connection;
use crate::{Cluster, EntryId, LogStart, Request};

/// How long confirmations wait for a leader: long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// A subscription with less of that time left makes an attempt of its own.
const LEADER_WAIT_MIN: Duration = Duration::from_millis(100);
/// The pauses between two looks for the next request double within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(8);

/// The starts of the subscriptions that still exist.
#[derive(Clone, Default)]
struct Starts(Vec<Weak<LogStart>>);

impl Starts {
    fn iter(&self) -> impl Iterator<Item = Arc<LogStart>> {
        self.0.iter().filter_map(Weak::upgrade)
    }

    /// Records the indexes until it has all, or until `is_wanted` fails.
    fn find(&self, cluster: &Cluster, is_wanted: &(dyn Fn() -> bool + Sync)) {
        let newest = Mutex::new(GroupId::default());
        let record = |entry: EntryId| {
            self.iter().for_each(|start| start.record(entry));
            let mut newest = newest.lock();
            *newest = entry.group.max(*newest);
        };
        if cluster.feeds.report_committed(is_wanted, &record) {
            let newest = newest.into_inner();
            self.iter().for_each(|start| start.complete(newest));
        }
    }
}

/// A running task, which gives up when this is dropped.
pub(super) struct StartSearch {
    starts: Arc<Starts>,
    /// Closes when the task ends.
    ended: Receiver<()>,
    /// No confirmation waits longer.
    deadline: Instant,
}

impl StartSearch {
    fn spawn(cluster: Cluster, own: Starts, deadline: Instant) -> Self {
        let (starts, (running, ended)) = (Arc::new(own.clone()), mpsc::channel());
        let wanted = Arc::downgrade(&starts);
        squall_hook::spawn_named("redis-subscribe", move || {
            let _running = running;
            own.find(&cluster, &|| wanted.strong_count() > 0);
        });
        Self { starts, ended, deadline }
    }

    fn is_running(&self) -> bool {
        self.ended.try_recv() == Err(TryRecvError::Empty)
    }

    /// Whether a confirmation would wait in vain. The search continues after it.
    fn lacks_only_lost_groups(&self, cluster: &Cluster) -> bool {
        let (mut groups, lost) = (cluster.routing.groups(), cluster.routing.lost_groups());
        groups.retain(|group| !lost.contains(group));
        !lost.is_empty() && self.starts.iter().all(|start| start.has_all(&groups))
    }

    fn ends_within(&self, timeout: Duration) -> bool {
        self.ended.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
    }
}

impl Connection<'_> {
    /// Begins to search for `start`, and for the earlier ones that lack an index.
    pub fn search_start(&mut self, start: &Arc<LogStart>) {
        let (cluster, now) = (&self.front.cluster, Instant::now());
        let earlier = self.subscriptions.search.take();
        let unsettled = earlier.iter().flat_map(|search| search.starts.iter());
        let unsettled = unsettled.filter(|start| !start.is_settled()).chain([start.clone()]);
        let starts = Starts(unsettled.map(|start| Arc::downgrade(&start)).collect());
        let inherited = earlier.filter(StartSearch::is_running).map(|search| search.deadline);
        let deadline = inherited.unwrap_or(now + LEADER_WAIT);
        let search = StartSearch::spawn(cluster.clone(), starts, deadline);
        // A connection that has waited in vain waits only for the partitions that have a leader.
        if deadline <= now + LEADER_WAIT_MIN {
            search.starts.find(cluster, &|| false);
        }
        self.subscriptions.search = Some(search);
    }

    /// Precedes the confirmation of a change of subscriptions. Waits for the search, unless the
    /// next request is another change, which waits in turn before the replies are sent.
    pub fn wait_for_starts(&mut self) {
        let mut pause = PAUSE_MIN;
        while let Some(search) = &self.subscriptions.search
            && search.starts.iter().any(|start| !start.is_confirmed())
            && Instant::now() < search.deadline
            && !search.ends_within(pause)
            && !search.lacks_only_lost_groups(&self.front.cluster)
        {
            if self.can_hold_replies() && self.peek_request().is_some_and(is_change) {
                return;
            }
            pause = (2 * pause).min(PAUSE_MAX);
        }
        let Some(search) = &self.subscriptions.search else { return };
        search.starts.iter().for_each(|start| start.confirm());
        if !search.is_running() {
            self.subscriptions.search = None;
        }
    }

    /// Follows each request. One that has taken over the wait may have been refused before it.
    #[inline]
    pub fn finish_wait_for_starts(&mut self) {
        if self.subscriptions.search.is_some() && self.peeked.is_none() {
            self.wait_for_starts();
        }
    }

    /// Whether the replies so far can stay unsent while the next request runs.
    fn can_hold_replies(&self) -> bool {
        let trailing_bytes = self.trailing.iter().map(Frame::encoded_bytes_min).sum();
        !self.transaction.is_running && self.out.has_ample_room_for(trailing_bytes)
    }
}

fn is_change(request: &Request) -> bool {
    let Request::Command(args) = request else { return false };
    let local = Spec::of(args).ok().and_then(|spec| spec.action.local);
    matches!(local, Some(Local::Subscribe(_) | Local::Unsubscribe(_)))
}
