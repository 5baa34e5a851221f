//! What the tests of the state machine share: above all [`Replicas`], which applies each entry
//! twice and compares the results.

mod bundles;
mod deliveries;
mod entries;
mod fuzz;
mod later_commands;
mod locks;
mod memory;
mod redis_8;
mod replicas;
mod scripts;
mod split;
mod streams;

use squall_api::features;
use squall_resp::split_inline;

use super::*;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, Owner, Random, Spec, Waiting};

const OPTIONS: MachineOptions = MachineOptions { hash_key: 9, sessions: SessionLimits::DEFAULT };

/// Decodes and applies an entry, as the applier does.
fn apply(machine: &mut KvStateMachine, entry: &Bytes) -> Result<Vec<Frame>, ApplyError> {
    let outcome = machine.apply_entry(&Entry::decode(entry)?, LogPosition::default(), None)?;
    assert_eq!(outcome.stop, None);
    Ok(outcome.replies)
}

fn snapshot(machine: &KvStateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.view().write_snapshot(&mut bytes).unwrap();
    bytes
}

fn words(line: &str) -> Vec<Bytes> {
    split_inline(line.as_bytes()).unwrap()
}

/// Each client is on a node of its own.
fn owner_of(client: u64) -> Owner {
    Owner { node_id: client, run: 0 }
}

/// Splits commands at `;`.
fn batch(lines: &str) -> Batch {
    Vec::from_iter(lines.split_terminator(';').map(words)).into()
}

fn show(reply: &Frame) -> String {
    match reply.clone().expand() {
        Frame::Status(text) | Frame::Error(text) => text.into(),
        Frame::Integer(number) => number.to_string(),
        Frame::Double(number) => number.to_string(),
        Frame::Bulk(bytes) => text(&bytes).into(),
        Frame::Array(items) | Frame::Set(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// All that an entry produces on one replica.
#[derive(Debug, PartialEq)]
struct Effects {
    /// With the reason for a stop as the last one.
    replies: Vec<String>,
    woken: Vec<String>,
    messages: Vec<crate::store::Message>,
    changes: Vec<crate::store::Change>,
}

impl Effects {
    fn of(machine: &mut KvStateMachine, entry: &Entry, position: LogPosition) -> Self {
        let outcome = machine.apply_entry(entry, position, None).unwrap();
        let mut replies = Vec::from_iter(outcome.replies.iter().map(show));
        replies.extend(outcome.stop.map(|stop| format!("{stop:?}")));
        let Notifications { messages, wakeups } = machine.take_notifications();
        let woken = wakeups.iter().map(|Wakeup { token, cause, .. }| match cause {
            WakeupCause::Reply(reply) => format!("{token}: {}", show(reply)),
            WakeupCause::Suspended => format!("{token}: repeat"),
        });
        let changes = machine.take_changes().collect();
        Self { replies, woken: woken.collect(), messages, changes }
    }
}

/// Two state machines. Before each request, the second is restored from its snapshot.
struct Replicas {
    machines: [KvStateMachine; 2],
    now_ms: u64,
    term: u64,
    /// Tokens with their replies.
    woken: Vec<String>,
}

impl Replicas {
    fn new() -> Self {
        Self {
            machines: [OPTIONS; 2].map(KvStateMachine::new),
            now_ms: 1_000_000,
            term: 1,
            woken: Vec::new(),
        }
    }

    /// Applies the first request of `client`, which has no session if it is 0.
    fn apply(&mut self, client: u64, batch: &Batch) -> String {
        let session = (client > 0).then_some((client.into(), 1));
        let proposal = Proposal {
            session,
            value_bytes_max: 1 << 16,
            ..Proposal::raise(features::TYPES, self.now_ms)
        };
        let entry =
            Entry::decode(&proposal.map(|_| batch).encode_batch(LeaderMemory::default())).unwrap();
        let position = LogPosition { index: self.now_ms, term: self.term };
        let [first, second] =
            self.machines.each_mut().map(|machine| Effects::of(machine, &entry, position));
        assert_eq!(first, second, "{batch:?}");
        self.woken.extend(first.woken);
        first.replies.join(", ")
    }

    fn restore_one(&mut self) {
        let [first, second] = self.machines.each_ref().map(snapshot);
        assert!(first == second && self.machines[0].stats(0) == self.machines[1].stats(0));
        self.machines[1] = KvStateMachine::read_snapshot(OPTIONS, &mut &second[..]).unwrap();
    }

    fn request(&mut self, client: u64, waiting: Waiting, lines: &str) -> String {
        self.restore_one();
        self.apply(client, &Batch { waiting, ..batch(lines) })
    }

    fn run(&mut self, lines: &str) -> String {
        self.request(0, Waiting::Never, lines)
    }

    fn block(&mut self, client: u64, line: &str) -> String {
        self.request(client, Waiting::Allowed { owner: owner_of(client), token: client }, line)
    }

    fn woken(&mut self) -> String {
        std::mem::take(&mut self.woken).join(", ")
    }

    fn raise(&mut self, level: u32) {
        let entry = Proposal::raise(level, self.now_ms).encode();
        for machine in &mut self.machines {
            apply(machine, &entry).unwrap();
        }
    }

    fn at_level(level: u32) -> Self {
        let mut replicas = Self::new();
        replicas.raise(level);
        replicas
    }

    /// Runs a batch outside the log, on the first replica only.
    fn read(&mut self, later_ms: u64, batch: &Batch) -> ScriptRead {
        let context = Context { now_ms: self.now_ms + later_ms, value_bytes_max: 1 << 16 };
        self.machines[0].query_scripts(context, batch, 7, None)
    }
}
