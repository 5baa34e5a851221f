//! Runs a request whose keys are in several partitions, so that its client sees one store.
//!
//! The client's node drives the protocol. `cross/participant.rs` in the core crate explains it.
//!
//! | file | job |
//! |---|---|
//! | `spread.rs` | Finds the partitions of each command, and the keys to lock. |
//! | `plan.rs`, `piece.rs`, `source.rs` | Divides the commands, and joins their replies. |
//! | `read.rs` | Reads several partitions at one moment: for clients, backups and exports. |
//! | `write.rs` | Commits a transaction. |
//! | `drafts.rs`, `script.rs` | Runs its commands before that, and locks what its scripts find. |
//! | `driver.rs` | What all need: rounds of requests, locks, and further attempts. |
//! | `settle.rs` | Drops outboxes, and completes the transactions of nodes that have failed. |

mod drafts;
mod driver;
mod piece;
mod plan;
mod read;
mod script;
mod settle;
mod source;
mod spread;
mod write;

use squall_api::features;
use squall_kvserver_core::command::{Composite, Footprint, Place, Setup, Waiting, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted};

use self::driver::Driver;
use super::dispatch::{Dispatched, Dispatcher};
use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::routes::Target;
use super::send::Sent;
use super::table::RoutingTable;
use crate::node::parallel::with_stack;
use crate::node::request::Request;

/// For Lua, and for the requests that its calls make.
const SCRIPT_STACK_BYTES: usize = squall_script::STACK_BYTES_MIN + (1 << 20);

impl RoutingTable {
    /// Whether all members know the protocol.
    pub fn may_cross(&self) -> bool {
        let knows = |level| level >= features::CROSS_PARTITION;
        // This node's root may lag behind the partitions, which take their level from a root.
        knows(self.node.level()) || self.serving().any(|it| knows(it.gauges().current().level()))
    }
}

impl Dispatcher {
    /// Whether a request with this target is one for [`Self::execute_across`].
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn must_cross(&self, target: Target, Request { batch, .. }: &Request) -> bool {
        let is_atomic = match target {
            Target::Refused(_) => true,
            // `KEYS` and the flushes. Monitors poll the others, which must not pause writes.
            Target::Each(..) => batch.has(flag::KEY_PATTERN | flag::WRITE),
            Target::One(_) | Target::Shared | Target::Divided => false,
        };
        is_atomic && self.table.may_cross() && spread::is_possible(self.table.routes(), batch)
    }

    /// Runs all calls of a request as one.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_across(
        &self,
        request: &Request,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let (table, batch) = (&self.table, &request.batch);
        let (routes, footprint) = (table.routes(), Footprint::of(&batch.calls, batch.database));
        if let Some(group) = routes.group_with_all(&footprint) {
            let route = routes.route_to(group);
            let part = Part { request: request.clone(), route, successor: Successor::All };
            let numbering = &mut Numbering::Pooled(connection);
            if let sent @ Sent::Done(_) = table.send(&part, numbering, is_wanted)? {
                return self.finish(&part, sent, connection, is_wanted);
            }
        }
        if batch.waiting != Waiting::Never && !batch.calls[0].is_transaction() {
            return Ok(BatchOutcome::complete(vec![batch.calls[0].scattered()]));
        }
        self.transact(request, None, connection, is_wanted)
    }

    /// Runs the protocol. A script is known to need the partition of `place`.
    pub(super) fn transact(
        &self,
        request: &Request,
        place: Option<Place>,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let (table, batch) = (&self.table, &request.batch);
        let gauges = &table.node.gauges.cross;
        let setup = Setup {
            time_ms: 0,
            protocol: batch.protocol,
            settings: table.root().shared.gauges.store_stats().settings,
            value_bytes_max: self.limits.value_bytes_max,
            copied_bytes_max: self.limits.request_bytes_max,
            hash_key: self.hash_key,
        };
        let has_scripts = batch.has(flag::LUA);
        let mut run = |is_wanted: IsWanted| {
            let mut driver = Driver::new(table, connection, is_wanted);
            if request.is_read() && !has_scripts && !batch.calls.iter().any(Composite::finds_keys) {
                gauges.reads.measure(|| driver.read(batch, setup))
            } else {
                gauges.writes.measure(|| driver.write(request, place, setup))
            }
        };
        if !has_scripts {
            return run(is_wanted);
        }
        let outcome = with_stack(SCRIPT_STACK_BYTES, is_wanted, run)?;
        if outcome.stop != Some(Stop::UnknownScript) {
            return Ok(outcome);
        }
        self.transact(&self.with_sought_scripts(request, is_wanted)?, place, connection, is_wanted)
    }
}
