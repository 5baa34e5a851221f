//! Runs commands as a node does: a write as an encoded log entry, and a read beside the log.
//!
//! Most cases are in `kvserver/transcripts/store/`, where a new one belongs.

mod documents;
mod replies;
mod table;
mod tier;
mod transcripts;

use bytes::Bytes;
use squall_api::features::LEVEL;
use squall_api::limits::{Limits, SessionLimits};
use squall_resp::{Frame, Protocol, Reply};

use super::{Batch, Call, Random};
use crate::state_machine::{
    Entry, KvStateMachine, LeaderMemory, LogPosition, MachineOptions, Proposal,
};

const OPTIONS: MachineOptions = MachineOptions { hash_key: 1, sessions: SessionLimits::DEFAULT };

/// A state machine with a manual clock, and the state of one connection to it.
struct Client {
    machine: KvStateMachine,
    /// Of the last log entry.
    index: u64,
    now_ms: u64,
    value_bytes_max: u64,
    random: Random,
    database: u8,
    protocol: Protocol,
}

impl Client {
    fn new() -> Self {
        let mut client = Self {
            machine: KvStateMachine::new(OPTIONS),
            index: 0,
            now_ms: 1_000_000,
            value_bytes_max: Limits::DEFAULT.value_bytes_max,
            random: Random(0),
            database: 0,
            protocol: Protocol::Resp2,
        };
        client.apply(&Proposal::raise(LEVEL, 0).encode());
        client
    }

    fn run(&mut self, line: &str) -> Reply {
        self.call(words(line)).unwrap_or_else(|refusal| refusal).into()
    }

    /// An error is the reply to a command that a node refuses before the log.
    fn call(&mut self, arguments: Vec<Bytes>) -> Result<Frame, Frame> {
        let call = Call::find(arguments)?;
        call.check_limits(&Limits::DEFAULT)?;
        call.check()?;
        let is_query = call.is_query();
        let batch = Batch {
            database: self.database,
            protocol: self.protocol,
            calls: vec![call],
            ..Batch::default()
        };
        if !is_query {
            return Ok(self.log(&batch));
        }
        let mut outcome = match self.machine.store().has_tier() {
            true => self.machine.query_warming(self.now_ms, &batch, &mut self.random),
            false => self.machine.query_batch(self.now_ms, &batch, &mut self.random),
        };
        Ok(outcome.replies.remove(0))
    }

    fn log(&mut self, batch: &Batch) -> Frame {
        let proposal = Proposal {
            session: None,
            trace: None,
            level: None,
            now_ms: self.now_ms,
            value_bytes_max: self.value_bytes_max,
            commands: batch,
        };
        self.apply(&proposal.encode_batch(LeaderMemory::default())).remove(0)
    }

    fn apply(&mut self, entry: &Bytes) -> Vec<Frame> {
        self.index += 1;
        let position = LogPosition { index: self.index, term: 1 };
        self.machine.apply_entry(&Entry::decode(entry).unwrap(), position, None).unwrap().replies
    }
}

/// Splits a line at its spaces. `''` is an empty word.
pub(crate) fn words(line: &str) -> Vec<Bytes> {
    squall_resp::split_inline(line.as_bytes()).expect("the quotes match")
}

/// Formats a reply roughly as `redis-cli` does.
pub(crate) fn show(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) => text.to_string(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("\"{}\"", String::from_utf8_lossy(bytes)),
        Reply::Nil => "nil".into(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) => format!(
            "{{{}}}",
            pairs
                .iter()
                .map(|(key, value)| format!("{}: {}", show(key), show(value)))
                .collect::<Vec<_>>()
                .join(" ")
        ),
    }
}
