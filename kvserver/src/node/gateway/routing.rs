//! Shows the front end the node's latest routes.

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, Footprint};
use squall_kvserver_core::store::hash::key_slot;
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{Division, Routing};

use crate::node::request::GroupHandle;
use crate::node::routing::RoutingTable;

impl Routing for RoutingTable {
    fn is_split(&self) -> bool {
        self.routes().is_split()
    }

    fn divide(&self, database: u8, calls: &[Call]) -> Division {
        self.routes().divide(database, calls, &self.strays)
    }

    fn has_strayed(&self, call: &Call) -> bool {
        self.strays.has(call)
    }

    fn group_of(&self, database: u8, call: &Call) -> Option<GroupId> {
        self.routes().group_in_pipeline(call, database)
    }

    fn crossing(&self, batch: &Batch) -> Option<Footprint> {
        self.routes().crossing(batch)
    }

    fn groups(&self) -> Vec<GroupId> {
        self.routes().groups().collect()
    }

    fn lost_groups(&self) -> Vec<GroupId> {
        self.lost().map(GroupHandle::group_id).collect()
    }

    fn slot_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)> {
        self.routes().slot_ranges(database).collect()
    }

    fn leads_key(&self, key: &[u8]) -> bool {
        let routes = self.routes();
        let slot = if routes.is_split() { key_slot(key) as u16 } else { 0 };
        self.of(routes.partition(0, slot).group).is_leader()
    }
}
