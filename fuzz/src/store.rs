//! A state machine at the latest feature level, without Raft.

use bytes::Bytes;
use squall_kvserver::features;
use squall_kvserver::resp::Reply;
use squall_kvserver::session::SessionLimits;
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};

const OPTIONS: MachineOptions = MachineOptions { hash_key: 1, sessions: SessionLimits::DEFAULT };

const CRC: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_REDIS);
const RDB_VERSION: u16 = 12;

/// Appends the version and the checksum of a `DUMP`, which a fuzzer cannot guess.
pub fn payload(value: &[u8]) -> Vec<u8> {
    let mut payload = [value, &RDB_VERSION.to_le_bytes()].concat();
    payload.extend(CRC.checksum(&payload).to_le_bytes());
    payload
}

pub struct Store(KvStateMachine);

impl Default for Store {
    fn default() -> Self {
        let mut machine = KvStateMachine::new(OPTIONS);
        machine.apply(&Proposal::raise(features::LEVEL, 1).encode()).unwrap();
        Self(machine)
    }
}

impl Store {
    /// Applies an entry with one command: the words of `line`, then `rest`.
    pub fn run<'a>(&mut self, line: &'a str, rest: impl IntoIterator<Item = &'a [u8]>) -> Reply {
        let words = line.split(' ').map(str::as_bytes).chain(rest);
        let commands = vec![words.map(Bytes::copy_from_slice).collect()];
        let proposal = Proposal { commands, value_bytes_max: 1 << 20, ..Proposal::tick(1000) };
        self.0.apply(&proposal.encode()).unwrap().remove(0)
    }

    /// Checks that a node which restarts from a snapshot has the same state.
    pub fn check_snapshot(&self) {
        let write = |machine: &KvStateMachine| {
            let mut bytes = Vec::new();
            machine.view().write_snapshot(&mut bytes).unwrap();
            bytes
        };
        let bytes = write(&self.0);
        let restarted = KvStateMachine::read_snapshot(OPTIONS, &mut &bytes[..]).unwrap();
        assert!(write(&restarted) == bytes, "the state differs after a restart");
    }
}
