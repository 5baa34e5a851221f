//! Runs a read that any partition can serve, such as the confirmation of the users.
//!
//! All requests of the node may wait for it, so it must not depend on one partition. It starts at
//! the nearest, and adds another whenever those so far are slow.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use squall_client::execute::{ExecuteFailure, Request};
use squall_hook::spawn_named;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::IsWanted;
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use crate::node::request::{GroupHandle, NO_LEADER};

/// The wait before a further partition gets the read.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

/// `None` if the partition has split.
type Replies = Result<Option<Vec<Frame>>, ExecuteFailure>;

impl Dispatcher {
    /// Returns the replies of the first partition that responds.
    pub fn read_anywhere(
        &self,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<Vec<Frame>, ExecuteFailure> {
        loop {
            let routes = self.table.routes();
            let replies = match routes.is_split() {
                true => self.read_hedged(request, is_wanted)?,
                false => read_at(self.table.root_handle(), request, is_wanted)?,
            };
            if let Some(replies) = replies {
                return Ok(replies);
            }
            if !self.table.wait_for_routes(routes, request.received, is_wanted) {
                return Err(NO_LEADER);
            }
        }
    }

    fn read_hedged(&self, request: &Request<Batch>, is_wanted: IsWanted) -> Replies {
        let mut untried = self.table.by_distance().into_iter().map(GroupHandle::group_id);
        let has_ended = Arc::new(AtomicBool::new(false));
        let (sender, results) = mpsc::channel();
        let replies = loop {
            if let Some(group) = untried.next() {
                let (table, request) = (Arc::clone(&self.table), request.clone());
                let (has_ended, sender) = (Arc::clone(&has_ended), sender.clone());
                spawn_named("read-anywhere", move || {
                    let is_wanted = || !has_ended.load(Relaxed);
                    // Another partition may have responded first.
                    _ = sender.send(read_at(table.of(group), &request, &is_wanted));
                });
            }
            // A partition fails only after the whole wait for a leader, which the others had too.
            match results.recv_timeout(HEDGE_DELAY) {
                Ok(replies) => break replies,
                Err(_) if is_wanted() => {}
                Err(_) => break Err(NO_LEADER),
            }
        };
        has_ended.store(true, Relaxed);
        replies
    }
}

fn read_at(handle: &GroupHandle, request: &Request<Batch>, is_wanted: IsWanted) -> Replies {
    match handle.route(request, is_wanted) {
        Ok(executed) => Ok(Some(executed.replies).filter(|it| !BatchOutcome::is_moved(it))),
        Err(_) if handle.has_passed_on(&request.commands) => Ok(None),
        Err(failure) => Err(failure),
    }
}
