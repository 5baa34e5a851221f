//! Which nodes must have the data of each partition, for `kvctl status` and `kvctl check`.

use std::collections::BTreeMap;

use squall_api::partitions::{Assignment, AssignmentState, NodeReport, Partition};

use super::AdminClient;

/// The seats of each partition, without those whose data are still on their way.
#[doc(hidden)]
pub struct Seats(BTreeMap<u8, Vec<Assignment>>);

impl Seats {
    /// Returns `None` if every node has every partition.
    fn of(report: &NodeReport) -> Option<Self> {
        if report.map.splits.is_empty() {
            return None;
        }
        let of_partition = |Partition { group, parent, .. }| {
            let seats = report.layout.assignments(group, parent)?.iter().copied();
            Some((
                group.into(),
                seats.filter(|seat| seat.state != AssignmentState::Joining).collect(),
            ))
        };
        report.map.partitions().into_iter().map(of_partition).collect::<Option<_>>().map(Self)
    }

    pub fn groups(&self) -> impl Iterator<Item = u8> {
        self.0.keys().copied()
    }

    pub fn has(&self, node: u64, group: u8) -> bool {
        self.0.get(&group).is_some_and(|seats| seats.iter().any(|seat| seat.node == node))
    }

    /// Removes the seats that nodes have left by the time of `later`.
    pub fn retain(&mut self, later: &Self) {
        for (group, seats) in &mut self.0 {
            let Some(later) = later.0.get(group) else { continue };
            let key = |seat: &Assignment| (seat.node, seat.epoch);
            seats.retain(|seat| later.iter().any(|other| key(other) == key(seat)));
        }
    }
}

impl AdminClient {
    /// Returns `None` if every node has every partition, or if no member responds.
    #[doc(hidden)]
    pub fn seats(&mut self) -> Option<Seats> {
        Seats::of(&self.root_report()?)
    }
}
