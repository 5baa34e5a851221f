//! Lets a request that has met a lock wait for its turn, outside any bundle.

use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Demand, flag};
use squall_kvserver_core::cross::{IfLocked, Step};

use super::{Leader, Write};
use crate::node::replica::{Waited, visit};
use crate::node::request::types::{ExecuteResult, Executed, Request};

/// A request returns to its node if the queue stands still for this long. The node sends it again,
/// possibly to a new leader, unless it has waited for as long as it would for a leader.
const STANDSTILL_MAX: Duration = Duration::from_secs(1);
/// Below the timeout of a follower that has forwarded the request.
const WAIT_MAX: Duration = Duration::from_secs(20);

impl Leader {
    /// Executes a request once no lock is in its way.
    #[cold]
    #[inline(never)]
    pub fn execute_in_turn(&self, request: &Request) -> ExecuteResult {
        let (shared, started) = (&self.shared, Instant::now());
        let mut place = shared.gauges.lock_queue.join(Demand::of(&request.batch));
        let result = shared.node.gauges.cross.lock_waits.measure(|| {
            while started.elapsed() < WAIT_MAX && shared.is_leader() {
                let waited = place.wait(STANDSTILL_MAX, |inspection| {
                    visit(&shared.group, |machine| {
                        inspection(machine.participant(), machine.log_time_ms())
                    });
                });
                // A script waits for all locks, and the one that stays may not be in its way.
                let executed = match waited {
                    Waited::Advanced => continue,
                    Waited::Stuck if !request.batch.has(flag::LUA) => break,
                    _ if request.is_read() => self.read(request)?,
                    _ => self.submit(request, |it| Write { has_turn: true, ..Write::of(it) })?,
                };
                place.is_served = !executed.is_locked();
                if place.is_served || waited == Waited::Stuck {
                    return Ok(executed);
                }
            }
            Ok(Executed::locked())
        });
        if let Some(key) = place.leave() {
            shared.gauges.contention.lock().add(key, started);
        }
        result
    }

    /// Whether a write is a Lock that must let waiting requests go first.
    #[inline]
    pub(super) fn would_overtake(&self, Write { request, has_turn, .. }: &Write) -> bool {
        let queue = &self.shared.gauges.lock_queue;
        let overtakes = |step| {
            matches!(step, Step::Lock { claim, if_locked, .. }
                if if_locked != IfLocked::Overtake && queue.is_overtaken_by(&claim))
        };
        queue.is_used() && !has_turn && request.batch.step().is_some_and(overtakes)
    }
}
