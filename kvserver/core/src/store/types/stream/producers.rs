//! The messages that producers have recently added to a stream, with which `XADD` detects a repeat.
//!
//! An expired message is invisible at once, and later additions to the stream free its memory.
//! Times are Unix times, as those of ids are.

use alloc::vec::Vec;
use core::ops::Range;

use super::id::Id;
use super::{Contents, Direction, Sink, Tree};
use crate::codec::{self, Varint};
use crate::store::types::{join_u64, split_u64};

/// An addition makes at most one producer, so removing two keeps pace with any load.
const PURGED_PRODUCERS_MAX: usize = 2;
/// Above the first byte of every time in the trees.
const AFTER_ALL_TIMES: u8 = 0x80;

/// How long messages are remembered, and how many of each producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    pub seconds: u64,
    pub messages_max: usize,
}

impl Retention {
    pub const MAX: Self = Self { seconds: 86_400, messages_max: 10_000 };

    /// Returns `None` if a number is out of range.
    pub fn new(seconds: u64, messages_max: u64) -> Option<Self> {
        let messages_max = usize::try_from(messages_max).ok()?;
        let is_valid = (1..=Self::MAX.seconds).contains(&seconds)
            && (1..=Self::MAX.messages_max).contains(&messages_max);
        is_valid.then_some(Self { seconds, messages_max })
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self { seconds: 100, messages_max: 100 }
    }
}

/// Identifies a message: Redis's producer id and idempotent id.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub producer: &'a [u8],
    pub name: &'a [u8],
}

impl Message<'_> {
    fn key(self) -> Vec<u8> {
        let mut key = prefix(self.producer);
        codec::put_bytes(&mut key, self.name);
        key
    }
}

/// Returns the bytes with which the entries of a producer begin.
fn prefix(producer: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    codec::put_bytes(&mut prefix, producer);
    prefix
}

/// An entry of [`Producers::by_age`].
struct Remembered<'a> {
    message: Message<'a>,
    since_ms: u64,
    id: Id,
}

impl<'a> Remembered<'a> {
    fn decode(mut entry: &'a [u8]) -> Self {
        let producer = codec::take_slice(&mut entry).unwrap_or_default();
        let (since_ms, mut name) = split_u64(entry);
        let id = Id::take(&mut name).unwrap_or_default();
        Self { message: Message { producer, name }, since_ms, id }
    }
}

/// Invariant: the trees are sorted, and describe the same messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    retention: Retention,
    /// How many messages were ever remembered.
    pub added: u64,
    /// How many repeats were ever detected.
    pub duplicates: u64,
    /// For each message: its key, its time and its id.
    by_name: Tree,
    /// For each message: the prefix of its producer, its time, its id and its name.
    by_age: Tree,
    /// For each producer: the time of its newest message, and its name.
    by_activity: Tree,
}

impl Producers {
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Forgets all messages if the retention changes, as Redis does.
    pub fn set_retention(&mut self, retention: Retention) {
        if retention != self.retention {
            let Self { added, duplicates, .. } = *self;
            *self = Self { retention, added, duplicates, ..Self::default() };
        }
    }

    /// Returns the time of the oldest messages that have not expired.
    fn earliest_ms(&self, now_ms: u64) -> u64 {
        (now_ms + 1).saturating_sub(self.retention.seconds * 1000)
    }

    /// Returns the id of the entry that a message has become.
    pub fn find(&self, message: Message, now_ms: u64) -> Option<Id> {
        let (_, rest) = self.by_name.find(&message.key()).ok()?;
        let (since_ms, id) = split_u64(rest);
        (since_ms >= self.earliest_ms(now_ms)).then(|| Id::of(id))
    }

    /// Returns the ranks in `by_age` of a producer's messages from `earliest_ms` on.
    fn ranks(&self, producer: &[u8], earliest_ms: u64) -> Range<usize> {
        let prefix = prefix(producer);
        let rank = |time: &[u8]| self.by_age.count_below(&[&prefix, time].concat());
        rank(&earliest_ms.to_be_bytes())..rank(&[AFTER_ALL_TIMES])
    }

    /// Returns the entry of a producer in `by_activity`.
    fn activity(&self, producer: &[u8]) -> Option<Vec<u8>> {
        let newest = self.by_age.get(self.ranks(producer, 0).next_back()?)?;
        Some(join_u64(Remembered::decode(newest).since_ms, producer))
    }

    /// Returns the producers that have messages, each with the ranks of those.
    fn active(&self, now_ms: u64) -> impl Iterator<Item = Range<usize>> {
        let earliest_ms = self.earliest_ms(now_ms);
        let first = self.by_activity.count_below(&earliest_ms.to_be_bytes());
        let entries = self.by_activity.range(first..self.by_activity.len(), Direction::Forward);
        entries.map(move |entry| self.ranks(split_u64(entry).1, earliest_ms))
    }

    /// Counts the producers and their messages.
    pub fn counts(&self, now_ms: u64) -> (usize, usize) {
        self.active(now_ms).fold((0, 0), |(producers, all), own| (producers + 1, all + own.len()))
    }

    /// Returns the messages with their ids, producer by producer and oldest first.
    pub fn messages(&self, now_ms: u64) -> impl Iterator<Item = (Message<'_>, Id)> {
        let entries =
            self.active(now_ms).flat_map(|own| self.by_age.range(own, Direction::Forward));
        entries.map(Remembered::decode).map(|remembered| (remembered.message, remembered.id))
    }

    /// Remembers a message from `since_ms` on, unless it is remembered at `now_ms`.
    pub fn remember(&mut self, message: Message, id: Id, since_ms: u64, now_ms: u64) {
        if self.find(message, now_ms).is_some() {
            return;
        }
        let producer = message.producer;
        if let Some(activity) = self.activity(producer) {
            self.by_activity.remove_sorted(&activity);
        }
        let live = self.ranks(producer, self.earliest_ms(now_ms));
        let first_kept = live.start.max((live.end + 1).saturating_sub(self.retention.messages_max));
        self.forget(self.ranks(producer, 0).start..first_kept);

        let stamp = join_u64(since_ms.min(i64::MAX as u64), &id.key());
        self.by_name.insert_sorted(&[&message.key()[..], &stamp].concat());
        self.by_age.insert_sorted(&[&prefix(producer)[..], &stamp, message.name].concat());
        if let Some(activity) = self.activity(producer) {
            self.by_activity.insert_sorted(&activity);
        }
    }

    /// Removes some of the producers whose messages have all expired.
    pub(super) fn purge(&mut self, now_ms: u64) {
        let expired = self.by_activity.count_below(&self.earliest_ms(now_ms).to_be_bytes());
        for _ in 0..expired.min(PURGED_PRODUCERS_MAX) {
            let (_, producer) = split_u64(self.by_activity.get(0).unwrap_or_default());
            self.forget(self.ranks(producer, 0));
            self.by_activity.remove(0..1);
        }
    }

    /// Removes messages by their ranks in `by_age`.
    fn forget(&mut self, ranks: Range<usize>) {
        for entry in self.by_age.range(ranks.clone(), Direction::Forward) {
            self.by_name.remove_sorted(&Remembered::decode(entry).message.key());
        }
        self.by_age.remove(ranks);
    }

    pub(super) fn bytes(&self) -> usize {
        self.by_name.bytes() + self.by_age.bytes() + self.by_activity.bytes()
    }

    pub(super) fn encode(&self, out: &mut Sink<'_>) {
        let Retention { seconds, messages_max } = self.retention;
        for number in [seconds, messages_max as u64, self.added, self.duplicates] {
            out(&Varint::new(number));
        }
        for tree in [&self.by_name, &self.by_age, &self.by_activity] {
            tree.encode(out);
        }
    }

    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        Some(Self {
            retention: Retention::new(codec::take_varint(input)?, codec::take_varint(input)?)?,
            added: codec::take_varint(input)?,
            duplicates: codec::take_varint(input)?,
            by_name: Tree::decode(input)?,
            by_age: Tree::decode(input)?,
            by_activity: Tree::decode(input)?,
        })
    }
}
