//! Runs a read that any partition can serve, such as the confirmation of the users.
//!
//! All requests of the node may wait for it, so it must not depend on one partition. It starts at
//! the nearest, and adds another whenever those so far are slow.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use squall_hook::spawn_named;
use squall_kvserver_frontend::IsWanted;

use super::dispatch::{Dispatched, Dispatcher};
use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::send::{SendResult, Sent};
use super::table::RoutingTable;
use crate::node::request::{NO_LEADER, Request};

/// The wait before a further partition gets the read.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

impl Dispatcher {
    /// Returns the outcome of the first partition that responds.
    pub fn read_anywhere(&self, request: &Request, is_wanted: IsWanted) -> Dispatched {
        match self.read_hedged(request, is_wanted)? {
            Sent::Done(executed) => Ok(executed.outcome),
            Sent::NeedsRouting => self.read_anywhere(request, is_wanted),
        }
    }

    fn read_hedged(&self, request: &Request, is_wanted: IsWanted) -> SendResult {
        let routes = self.table.routes();
        let by_distance = self.table.by_distance();
        let mut untried = by_distance.iter().map(|handle| Part {
            request: request.clone(),
            route: routes.route_to(handle.group_id()),
            // The read must not depend on one child either.
            successor: Successor::All,
        });
        if by_distance.len() == 1
            && let Some(only) = untried.next()
        {
            return read(&self.table, &only, is_wanted);
        }
        let has_ended = Arc::new(AtomicBool::new(false));
        let (sender, results) = mpsc::channel();
        let result = loop {
            if let Some(part) = untried.next() {
                let table = Arc::clone(&self.table);
                let (has_ended, sender) = (Arc::clone(&has_ended), sender.clone());
                spawn_named("read-anywhere", move || {
                    // Another partition may have responded first.
                    _ = sender.send(read(&table, &part, &|| !has_ended.load(Relaxed)));
                });
            }
            // A partition fails only after the whole wait for a leader, which the others had too.
            match results.recv_timeout(HEDGE_DELAY) {
                Ok(result) => break result,
                Err(_) if is_wanted() => {}
                Err(_) => break Err(NO_LEADER),
            }
        };
        has_ended.store(true, Relaxed);
        result
    }
}

fn read(table: &RoutingTable, part: &Part, is_wanted: IsWanted) -> SendResult {
    table.send(part, &mut Numbering::AsGiven, is_wanted)
}
