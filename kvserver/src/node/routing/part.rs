//! What one group gets of a request, and which group takes its place after a split.

use squall_api::partitions::Partition;
use squall_kvserver_core::command::{Footprint, Place, Slots};
use squall_kvserver_frontend::Route;

use super::routes::{Routes, Target};
use crate::node::request::Request;

pub(super) struct Part {
    pub request: Request,
    pub route: Route,
    pub successor: Successor,
}

/// Which child continues a part whose group splits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Successor {
    /// The child that can run the batch; see `Footprint::fits`. The part's route must be to those
    /// keys, too.
    OfKeys,
    /// The child that has this slot, whatever the calls are.
    OfSlot(Place),
    /// The batch has no keys, so any child will do.
    Any,
    /// The part is for all keys of the group, so each child needs its own.
    All,
    /// The part is for the group itself, as a seal is.
    None,
}

/// Where a part goes after a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heir {
    /// This group can run the whole part.
    Whole(Route),
    /// No single group can run the part any more. A part in doubt goes to this one all the same,
    /// as placeholders: each child has a copy of its parent's sessions, with their replies.
    NotWhole(Route),
}

impl Part {
    /// `parent` is the partition that has split. Until `routes` have all its children, the heir may
    /// be the parent again.
    pub fn heir(&self, parent: &Partition, routes: &Routes) -> Heir {
        let batch = &self.request.batch;
        match self.successor {
            Successor::OfKeys => match routes.target(batch) {
                Target::One(group) => Heir::Whole(routes.route_to(group)),
                Target::Refused(footprint)
                    if (batch.may_cross() || batch.calls[0].puts_back_several())
                        && routes.group_with_all(&footprint).is_some() =>
                {
                    Heir::Whole(routes.route_of(footprint.first_place(batch.database)))
                }
                _ => {
                    let first_call = Footprint::of(batch.calls.first(), batch.database);
                    Heir::NotWhole(match first_call.slots {
                        Slots::Several => routes.route_of(first_call.first_place(batch.database)),
                        _ => routes.route_to(routes.home(&first_call, batch.database).group),
                    })
                }
            },
            Successor::OfSlot(place) => Heir::Whole(routes.route_of(place)),
            Successor::Any => Heir::Whole(routes.route_of(first_place(parent))),
            Successor::All => Heir::NotWhole(routes.route_of(first_place(parent))),
            Successor::None => Heir::Whole(routes.route_to(parent.group)),
        }
    }
}

pub(super) fn first_place(Partition { scope, .. }: &Partition) -> Place {
    Place { database: scope.databases().first().unwrap_or(0), slot: scope.slots().0 }
}

#[cfg(test)]
mod tests {
    use squall_kvserver_frontend::BatchKind;

    use super::*;
    use crate::node::routing::routes::tests::{after_split, group, pipeline};

    #[test]
    fn part_continues_whole_only_at_a_child_that_has_all_its_keys() {
        let routes = after_split();
        let whole = |number| Heir::Whole(routes.route_to(group(number)));
        let not_whole = |number| Heir::NotWhole(routes.route_to(group(number)));
        // Group 2 has the key `b` and slot 0, and group 3 has `a`.
        for (lines, successor, expected) in [
            ("SET a 1", Successor::OfKeys, whole(3)),
            ("SET a 1; SET {a}2 1", Successor::OfKeys, whole(3)),
            ("SET a 1; SET b 1", Successor::OfKeys, not_whole(3)),
            ("MSET a 1 b 1", Successor::OfKeys, not_whole(2)),
            // Both keys are in group 2, but one command must keep to one slot.
            ("MSET b 1 c 1", Successor::OfKeys, not_whole(2)),
            ("FLUSHALL", Successor::OfKeys, not_whole(2)),
            ("EVAL return 0", Successor::OfSlot(Place { database: 0, slot: 9000 }), whole(3)),
            ("ECHO a", Successor::Any, whole(2)),
            ("FLUSHALL", Successor::All, not_whole(2)),
            ("ECHO a", Successor::None, whole(0)),
        ] {
            let request = Request::new(BatchKind::Write, pipeline(lines));
            let part = Part { request, route: Route::UNSPLIT, successor };
            assert_eq!(part.heir(&Partition::UNSPLIT, &routes), expected, "{lines}");
        }
    }
}
