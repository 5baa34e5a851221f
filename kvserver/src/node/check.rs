//! Checksums of the whole state at one log entry, which reveal replicas that have diverged.

use std::io::{self, Write};

use serde_json::{Value, json};
use squall_raft::core::types::Index;

use crate::state_machine::MachineView;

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
    pub fn of(number: u64, index: Index, view: MachineView) -> Self {
        let mut sum = Sum { last_write: [0; 4], bytes: 0 };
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
}

impl Write for Sum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.last_write = bytes.last_chunk().copied().unwrap_or_default();
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::SessionLimits;
    use crate::state_machine::{KvStateMachine, MachineOptions, Proposal};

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
