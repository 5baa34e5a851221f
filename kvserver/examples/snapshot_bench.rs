//! Measures how long it takes to write and load a snapshot.
//!
//! `cargo run --release -p squall-kvserver --example snapshot_bench [KEYS [VALUE_BYTES]]`

use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use squall_kvserver::session::SessionLimits;
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};
use squall_raft::core::Membership;
use squall_raft::core::types::SnapshotMeta;
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;

const ROUNDS: usize = 3;
const KEYS_PER_ENTRY: usize = 100;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<usize>());
    let keys = arguments.next().transpose().context("KEYS is a number")?.unwrap_or(1_000_000);
    let value_bytes =
        arguments.next().transpose().context("VALUE_BYTES is a number")?.unwrap_or(100);
    // As in a node: on a fiber.
    squall_hook::spawn(move || run(keys, value_bytes)).join().expect("it does not panic")
}

fn fill(machine: &mut KvStateMachine, keys: usize, value_bytes: usize) -> Duration {
    let started = Instant::now();
    let value = Bytes::from(vec![b'x'; value_bytes]);
    for first in (0..keys).step_by(KEYS_PER_ENTRY) {
        let set = |key: usize| {
            vec![Bytes::from_static(b"SET"), Bytes::from(format!("key:{key:012}")), value.clone()]
        };
        let commands = (first..keys.min(first + KEYS_PER_ENTRY)).map(set).collect();
        let proposal =
            Proposal { now_ms: 1, value_bytes_max: u64::MAX, commands, ..Proposal::tick(1) };
        machine.apply(&proposal.encode()).expect("a well-formed entry");
        machine.take_changes().for_each(drop);
    }
    started.elapsed()
}

fn run(keys: usize, value_bytes: usize) -> anyhow::Result<()> {
    let options = MachineOptions { hash_key: 42, sessions: SessionLimits::DEFAULT };
    let mut machine = KvStateMachine::new(options);
    println!(
        "{keys} keys with {value_bytes} bytes each, applied in {:.2?}",
        fill(&mut machine, keys, value_bytes)
    );
    let dir = tempfile::tempdir()?;
    let identity = Identity { cluster_id: [1; 16], node_id: 1 };
    let store = SnapshotStore::open(dir.path(), identity, SnapshotOptions::default())?;
    let meta = SnapshotMeta { index: 1, term: 1 };
    for _ in 0..ROUNDS {
        let started = Instant::now();
        let view = machine.view();
        let viewed = started.elapsed();
        let mut file = store.create(meta, &Membership::of_voters([1]))?;
        view.write_snapshot(&mut file)?;
        file.finish()?;
        println!(
            "written in {:.2?}, of which the state stood still for {viewed:.2?}",
            started.elapsed()
        );
    }
    drop(machine);
    for _ in 0..ROUNDS {
        let started = Instant::now();
        store.verify(meta)?;
        let verified = started.elapsed();
        let mut reader = store.open_reader(meta)?;
        let machine = KvStateMachine::read_snapshot(options, &mut reader)?;
        reader.finish()?;
        println!(
            "loaded {} keys in {:.2?}, of which verifying took {verified:.2?}",
            machine.stats(0).keys,
            started.elapsed()
        );
    }
    Ok(())
}
