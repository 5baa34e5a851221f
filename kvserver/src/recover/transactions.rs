//! Makes what an operator leaves out of a recovery apply to whole transactions across partitions.
//! One replay finds such a transaction, and the next one omits its pieces in all logs.

use std::collections::BTreeSet;

use squall_kvserver_core::command::Batch;
use squall_kvserver_core::cross::{AttemptId, Position, Step};
use squall_kvserver_core::state_machine::Entry;

use super::Place;

/// The omissions that follow from the operator's, and from the ends of the logs.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Implied {
    /// These transactions take their steps without any commands.
    pub skipped: BTreeSet<AttemptId>,
    /// Their pieces are at these entries or later, so a replay must begin before them.
    pub replayed: BTreeSet<Place>,
    /// As [`Omissions::from`](super::Omissions::from).
    pub from: BTreeSet<Place>,
}

fn place_of(Position { group, index, .. }: Position) -> Place {
    Place { group, index, request: None }
}

impl Implied {
    pub fn add(&mut self, other: &Self) {
        self.skipped.extend(&other.skipped);
        self.replayed.extend(&other.replayed);
        self.from.extend(&other.from);
    }

    /// Notes the entry before which the operator stops. Without this, an outbox would run it.
    pub fn stop_before(&mut self, requests: &[Entry]) {
        for step in requests.iter().filter_map(|request| request.batch().step()) {
            if let Step::Finish { commit, .. } = step {
                self.from.insert(place_of(commit));
            }
        }
    }

    /// Removes the commands from the `batch` of a step, and notes where the others are.
    pub fn skip(&mut self, mut step: Step, batch: &mut Batch) {
        let Some((attempt, _)) = step.piece() else { return };
        let mut empty = std::mem::take(batch);
        empty.calls.remove(0);
        empty.calls.iter_mut().for_each(|piece| piece.inner.clear());
        if let Step::Commit { locks, pieces, .. } = &mut step {
            let others = locks.iter().filter(|lock| lock.group != attempt.home);
            self.replayed.extend(others.map(|it| Place { index: it.index + 1, ..place_of(*it) }));
            pieces.values_mut().for_each(|piece| *piece = empty.to_bytes());
        } else if let Step::Finish { commit, .. } = step {
            self.replayed.insert(place_of(commit));
        }
        self.skipped.insert(attempt);
        *batch = step.with_piece(empty);
    }
}
