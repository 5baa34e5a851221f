//! Reads the lists of the serializability check from the files of a restore.

use crate::workloads::Lists;
use anyhow::{Context, Result, anyhow};
use squall_api::partitions::key_slot;
use squall_client::kvctl::replayer::Restored;
use squall_kvserver_core::command::prelude::Frame;
use squall_kvserver_core::command::{Batch, Random};
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_raft::snapshot::SnapshotReader;
use squall_test_support::list_append::{Command, Connection, Reply};
use std::collections::BTreeMap;

/// Requires each transaction to be there wholly or not at all.
pub fn check(parts: &[Restored], lists: &Lists) -> Result<()> {
    let options = MachineOptions { hash_key: 1, sessions: Default::default() };
    let load = |part: &Restored| {
        Ok(KvStateMachine::read_snapshot(options, &mut SnapshotReader::open(&part.file)?)?)
    };
    let mut groups = parts.iter().map(load).collect::<Result<Vec<_>>>()?;
    let outboxes =
        BTreeMap::from_iter(groups.iter().flat_map(|it| it.participant().outboxes().clone()));
    for group in &mut groups {
        group.settle(&outboxes).context("an outbox is malformed")?;
    }
    lists.check_cut(&mut Groups(groups)).map_err(|violation| anyhow!("it is torn: {violation}"))
}

struct Groups(Vec<KvStateMachine>);

impl Connection for Groups {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let read = |words: &Command| {
            let slot = key_slot(words[1].as_bytes()) as u16;
            let owner =
                self.0.iter().find(|it| it.store().placement().partition.scope.has(0, slot))?;
            let batch = Batch::from(vec![words.iter().map(|word| word.clone().into()).collect()]);
            owner.query_batch(0, &batch, &mut Random(0)).replies.pop().map(convert)
        };
        commands.iter().map(read).collect()
    }
}

fn convert(reply: Frame) -> Reply {
    match reply.expand() {
        Frame::Nil => Reply::Nil,
        Frame::Bulk(bytes) => Reply::Text(String::from_utf8_lossy(&bytes).into_owned()),
        Frame::Array(items) => Reply::Array(items.into_iter().map(convert).collect()),
        other => Reply::Error(format!("{other:?}")),
    }
}
