//! Runs a request whose keys are in several partitions, so that its client sees one store.
//!
//! The client's node drives the protocol. `cross/participant.rs` in the core crate explains it.
//!
//! | file | job |
//! |---|---|
//! | `spread.rs` | Finds the partitions of each command, and the keys to lock. |
//! | `plan.rs` | Divides the commands among the partitions, and joins their replies. |
//! | `read.rs` | Reads several partitions at one moment: for clients, backups and exports. |
//! | `write.rs` | Commits a transaction. |
//! | `driver.rs` | What both need: rounds of requests, locks, and further attempts. |
//! | `settle.rs` | Drops outboxes, and completes the transactions of nodes that have failed. |

mod driver;
mod plan;
mod read;
mod settle;
mod spread;
mod write;

use squall_api::features;
use squall_kvserver_core::command::{Composite, Footprint, Setup, flag};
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
            if let Sent::Done(executed) = table.send(&part, numbering, is_wanted)? {
                return Ok(executed.outcome);
            }
        }
        let gauges = &table.node.gauges.cross;
        let mut driver = Driver::new(table, connection, is_wanted);
        let setup = Setup {
            time_ms: 0,
            protocol: batch.protocol,
            settings: table.root().shared.gauges.store_stats().settings,
            value_bytes_max: self.limits.value_bytes_max,
            copied_bytes_max: self.limits.request_bytes_max,
            hash_key: self.hash_key,
        };
        match request.is_read() && !batch.calls.iter().any(Composite::finds_keys) {
            true => gauges.reads.measure(|| driver.read(batch, setup)),
            false => gauges.writes.measure(|| driver.write(batch, setup)),
        }
    }
}
