//! Checksums of the whole state at one log entry, which reveal replicas that have diverged.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use squall_hook::spawn_named;
use squall_kvserver_core::state_machine::MachineView;
use squall_raft::core::types::Index;

use crate::{features, lock};

/// The number of the leader's own checks. `kvctl check` draws smaller ones.
pub(super) const PERIODIC: u64 = 1 << 32;
/// Checks that a node keeps for peers that finish later.
const RECENT_MAX: usize = 8;

/// The checks of one node. The applier starts them, and `comparison.rs` compares them.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The latest completed check that a client has requested.
    requested: Mutex<Option<Check>>,
    /// Only the latest periodic check waits, because a replayed log may have thousands.
    waiting: Mutex<Option<(Index, MachineView)>>,
    recent: Mutex<BTreeMap<Index, Check>>,
}

impl Checks {
    /// Starts the check of a state at feature level `level`. Does not block.
    pub fn start(self: &Arc<Self>, number: u64, index: Index, level: u32, view: MachineView) {
        let is_comparable = level >= features::SAFEGUARDS;
        if number == PERIODIC && is_comparable {
            *lock(&self.waiting) = Some((index, view));
            return;
        }
        let checks = Arc::clone(self);
        spawn_named("check", move || {
            let check = Check::of(number, index, view);
            *lock(&checks.requested) = Some(check);
            if is_comparable {
                checks.keep(check);
            }
        });
    }

    /// Computes the periodic check that waits, if any. Blocks for as long as the rate requires.
    pub fn compute_periodic(&self, bytes_per_second: u64) {
        let Some((index, view)) = lock(&self.waiting).take() else { return };
        self.keep(Check::at_rate(PERIODIC, index, view, Some(bytes_per_second)));
    }

    /// Releases the state that a periodic check holds.
    pub fn skip_periodic(&self) {
        *lock(&self.waiting) = None;
    }

    fn keep(&self, check: Check) {
        let mut recent = lock(&self.recent);
        recent.insert(check.index, check);
        if recent.len() > RECENT_MAX {
            recent.pop_first();
        }
    }

    pub fn requested(&self) -> Option<Check> {
        *lock(&self.requested)
    }

    /// Returns the checks that all members must agree on, in log order.
    pub fn recent(&self) -> Vec<Check> {
        lock(&self.recent).values().copied().collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Check {
    /// The argument of the `CHECK` command.
    pub number: u64,
    pub index: Index,
    /// The CRC-32C that ends a snapshot of the state.
    pub checksum: u32,
    /// The size of that snapshot.
    pub bytes: u64,
}

impl Check {
    /// Computes the checksum. Takes about 1 s per GB, and yields meanwhile.
    fn of(number: u64, index: Index, view: MachineView) -> Self {
        Self::at_rate(number, index, view, None)
    }

    fn at_rate(
        number: u64,
        index: Index,
        view: MachineView,
        bytes_per_second: Option<u64>,
    ) -> Self {
        let mut sum = Sum { last_write: [0; 4], bytes: 0, bytes_per_second };
        view.write_snapshot(&mut sum).expect("adding up cannot fail");
        Self { number, index, checksum: u32::from_le_bytes(sum.last_write), bytes: sum.bytes }
    }

    pub fn to_json(self) -> Value {
        let Self { number, index, checksum, bytes } = self;
        let checksum = format!("{checksum:08x}");
        json!({ "number": number, "index": index, "checksum": checksum, "bytes": bytes })
    }
}

struct Sum {
    /// Ends up as the snapshot's own CRC. A CRC over all bytes, including it, would be constant.
    last_write: [u8; 4],
    bytes: u64,
    bytes_per_second: Option<u64>,
}

impl Write for Sum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.last_write = bytes.last_chunk().copied().unwrap_or_default();
        self.bytes += bytes.len() as u64;
        if let Some(rate) = self.bytes_per_second {
            std::thread::sleep(Duration::from_secs_f64(bytes.len() as f64 / rate as f64));
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
            Check::of(1, 2, machine.view())
        };
        assert_eq!(sum(&[&["SET", "a", "1"]]), sum(&[&["SET", "a", "1"]]));
        assert_ne!(sum(&[&["SET", "a", "1"]]).checksum, sum(&[&["SET", "a", "2"]]).checksum);
        assert_ne!(sum(&[&["SET", "a", "1"]]).checksum, sum(&[]).checksum);
    }
}
