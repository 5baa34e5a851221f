//! Runs a request whose keys are in several partitions, so that its client sees one store.
//!
//! The client's node drives the protocol. `cross/participant.rs` in the core crate explains it.
//!
//! | file | job |
//! |---|---|
//! | `plan.rs` | Divides the commands among the partitions, and joins their replies. |
//! | `read.rs` | Reads several partitions at one moment: for clients, backups and exports. |
//! | `write.rs` | Commits a transaction. |
//! | `driver.rs` | What both need: rounds of requests, locks, and further attempts. |
//! | `settle.rs` | Drops outboxes, and completes the transactions of nodes that have failed. |

mod driver;
mod plan;
mod read;
mod settle;
mod write;

use squall_api::features;
use squall_kvserver_core::command::{Footprint, flag};
use squall_kvserver_frontend::{ClientSession, IsWanted};

use self::driver::Driver;
use super::dispatch::{Dispatched, Dispatcher};
use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::routes::Target;
use super::send::Sent;
use super::table::RoutingTable;
use crate::node::request::Request;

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
        is_atomic && self.table.may_cross() && plan::is_possible(self.table.routes(), batch)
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
        let database = footprint.databases.first().unwrap_or(batch.database);
        let first = routes.partition(database, footprint.lowest_slot());
        if footprint.lies_in(first) {
            let route = routes.route_to(first.group);
            let part = Part { request: request.clone(), route, successor: Successor::All };
            let numbering = &mut Numbering::Pooled(connection);
            if let Sent::Done(executed) = table.send(&part, numbering, is_wanted)? {
                return Ok(executed.outcome);
            }
        }
        let gauges = &table.node.gauges.cross;
        let mut driver = Driver::new(table, connection, is_wanted);
        match request.is_read() {
            true => gauges.reads.measure(|| driver.read(batch)),
            false => gauges.writes.measure(|| driver.write(batch)),
        }
    }
}
