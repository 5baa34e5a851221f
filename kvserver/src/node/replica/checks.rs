//! Checksums of the whole state at one log entry, which reveal replicas that have diverged.
//!
//! The applier starts a check at each `CHECK` entry; `upkeep/comparison.rs` compares the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use squall_api::features;
use squall_api::status::Check;
use squall_hook::spawn_named;
use squall_kvserver_core::state_machine::MachineView;
use squall_raft::core::types::Index;

/// The number of the leader's own checks. `kvctl check` draws smaller ones.
pub(crate) const PERIODIC_CHECK: u64 = 1 << 32;
/// Checks that a node keeps for peers that finish later.
const RECENT_MAX: usize = 8;

/// The checks of one node.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The latest completed check that a client has requested.
    requested: Mutex<Option<Check>>,
    /// Only the latest periodic check waits, because a replayed log may have thousands.
    waiting: Mutex<Option<(Index, MachineView)>>,
    /// The latest checks, at most [`RECENT_MAX`].
    recent: Mutex<BTreeMap<Index, Check>>,
}

impl Checks {
    /// Starts the check of a state at feature level `level`. Does not block.
    pub(super) fn start(
        self: &Arc<Self>,
        number: u64,
        index: Index,
        level: u32,
        view: MachineView,
    ) {
        // Below this level, members of an earlier release may run scripts by other rules.
        let is_comparable = level >= features::SAFEGUARDS;
        if number == PERIODIC_CHECK && is_comparable {
            self.set_waiting(Some((index, view)));
            return;
        }
        let checks = Arc::clone(self);
        spawn_named("check", move || {
            let Some(check) = compute(number, index, view, None) else { return };
            *checks.requested.lock() = Some(check.clone());
            if is_comparable {
                checks.keep(check);
            }
        });
    }

    /// Computes the periodic check that waits, if any. Blocks for as long as the rate requires.
    pub fn compute_periodic(&self, bytes_per_second: u64) {
        let Some((index, view)) = self.waiting.lock().take() else { return };
        if let Some(check) = compute(PERIODIC_CHECK, index, view, Some(bytes_per_second)) {
            self.keep(check);
        }
    }

    /// Releases the state that a periodic check holds.
    pub fn skip_periodic(&self) {
        self.set_waiting(None);
    }

    fn set_waiting(&self, waiting: Option<(Index, MachineView)>) {
        // The earlier view may hold much memory, which is freed after the lock is released.
        let _earlier = std::mem::replace(&mut *self.waiting.lock(), waiting);
    }

    fn keep(&self, check: Check) {
        let mut recent = self.recent.lock();
        recent.insert(check.index, check);
        if recent.len() > RECENT_MAX {
            recent.pop_first();
        }
    }

    pub fn requested(&self) -> Option<Check> {
        self.requested.lock().clone()
    }

    /// Returns the checks that all members must agree on, in log order.
    pub fn recent(&self) -> Vec<Check> {
        self.recent.lock().values().cloned().collect()
    }
}

/// Computes the checksum. Without a rate it takes about 1 s per GB in memory, and yields.
/// Returns `None` if a command has lacked a cold value, which has its own repair.
fn compute(
    number: u64,
    index: Index,
    view: MachineView,
    bytes_per_second: Option<u64>,
) -> Option<Check> {
    let mut pace = |bytes| {
        if let Some(rate) = bytes_per_second {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / rate as f64));
        }
    };
    let (checksum, bytes) = view.checksum(&mut pace).ok()?;
    Some(Check { number, index, checksum: format!("{checksum:08x}"), bytes })
}

#[cfg(test)]
mod tests {
    use squall_api::limits::SessionLimits;
    use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions, Proposal};

    use super::*;

    #[test]
    fn different_states_have_different_sums_and_equal_ones_the_same() {
        let sum = |lines: &[&[&str]]| {
            let mut machine = KvStateMachine::new(MachineOptions {
                hash_key: 1,
                sessions: SessionLimits::DEFAULT,
            });
            let words =
                |line: &&[&str]| line.iter().map(|word| (*word).to_owned().into()).collect();
            let commands: Vec<Vec<bytes::Bytes>> = lines.iter().map(words).collect();
            let proposal =
                Proposal { now_ms: 1, value_bytes_max: 100, commands, ..Proposal::default() };
            machine.apply(&proposal.encode()).unwrap();
            compute(1, 2, machine.view(), None).unwrap()
        };
        assert_eq!(sum(&[&["SET", "a", "1"]]), sum(&[&["SET", "a", "1"]]));
        assert_ne!(sum(&[&["SET", "a", "1"]]).checksum, sum(&[&["SET", "a", "2"]]).checksum);
        assert_ne!(sum(&[&["SET", "a", "1"]]).checksum, sum(&[]).checksum);
    }
}
