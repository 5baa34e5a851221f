//! What clients have sent and received, as data. The generator writes it, and the checker reads it.

use super::Form;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

/// The numbers of each key. An absent key has an empty list.
pub type Lists = BTreeMap<String, Vec<u64>>;

/// A place in the real-time order of one generator's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub(super) u64);

/// A part of a transaction. A key that begins with `text` is a string such as `1,2,`, and any other
/// key is a Redis list.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Appends a number that no other operation of the history appends.
    Append(String, u64),
    /// Reads all numbers of a key. The list has a meaning only once the transaction is done.
    Read(String, Vec<u64>),
}

impl Operation {
    pub(super) fn key(&self) -> &str {
        let (Self::Append(key, _) | Self::Read(key, _)) = self;
        key
    }
}

pub(super) fn keys_of<'a>(all: impl IntoIterator<Item = &'a Operation>) -> BTreeSet<&'a str> {
    all.into_iter().map(Operation::key).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// The transaction has had no effect, and will have none.
    Refused,
    /// The transaction may have run, or may run at any later time.
    Uncertain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Client(Form),
    Cut,
    FinalRead,
}

#[derive(Debug, Clone)]
pub(super) struct Transaction {
    pub source: Source,
    pub operations: Vec<Operation>,
    /// From before the first request until after the last reply.
    pub time: Range<Moment>,
    pub outcome: Outcome,
}

impl Transaction {
    pub fn appends(&self) -> impl Iterator<Item = (&str, u64)> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Append(key, number) => Some((&key[..], *number)),
            Operation::Read(..) => None,
        })
    }

    /// Returns the reads that have a result.
    pub fn reads(&self) -> impl Iterator<Item = (&str, &[u64])> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Read(key, list) if self.outcome == Outcome::Done => {
                Some((&key[..], &list[..]))
            }
            _ => None,
        })
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let form = match self.source {
            Source::Client(form) => form,
            Source::Cut => return f.write_str("the cut"),
            Source::FinalRead => return f.write_str("the final read"),
        };
        let show = |operation: &Operation| match operation {
            Operation::Append(key, number) => format!("append {key} {number}"),
            Operation::Read(key, _) if self.outcome != Outcome::Done => format!("read {key}"),
            Operation::Read(key, list) => match list[..] {
                [_, _, .., before, last] => format!("read {key} [.., {before}, {last}]"),
                _ => format!("read {key} {list:?}"),
            },
        };
        let operations = Vec::from_iter(self.operations.iter().map(show)).join("; ");
        let Range { start: Moment(start), end: Moment(end) } = self.time;
        write!(f, "{form:?}({operations}) {:?} at {start}..{end}", self.outcome)
    }
}

/// The transactions of all clients. A check needs all of them, so the clients must have ended.
#[derive(Debug, Clone, Default)]
pub struct History(pub(super) Vec<Transaction>);

impl History {
    pub(super) fn keys(&self) -> BTreeSet<&str> {
        keys_of(self.0.iter().flat_map(|transaction| &transaction.operations))
    }

    /// Adds a transaction that has read all keys.
    pub(super) fn add_state(&mut self, source: Source, lists: &Lists, time: Range<Moment>) {
        let mut all = Lists::from_iter(self.keys().into_iter().map(|key| (key.into(), Vec::new())));
        all.extend(lists.clone());
        let operations = all.into_iter().map(|(key, list)| Operation::Read(key, list)).collect();
        self.0.push(Transaction { source, operations, time, outcome: Outcome::Done });
    }
}
