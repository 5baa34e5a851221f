//! Keeps the elements that an omitted request has removed from queues.
//!
//! A consumer that has popped a new job would pop an old one in the wanted state. The old job would
//! be lost, and the new one would run twice. So before a key's first pop, its *surplus* moves to a
//! third state machine, and the wanted key becomes the actual one. A repair joins them again.
//! Elements that an omitted request has added are *unwanted*; the repair removes those that are
//! left.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use squall_client::kvctl::replayer::Key;
use squall_kvserver_core::command::{Batch, Call, Random, flag};
use squall_kvserver_core::state_machine::{Dump, Entry, KvStateMachine, LogPosition, Proposal};
use squall_kvserver_core::store::{ChangeKind, ChangeLog, Unreadable};
use squall_resp::Frame;

use super::{request, restore, run};

/// The commands that a surplus gets too, since they may mean its elements.
const REMOVALS: [&str; 15] = [
    "del",
    "unlink",
    "flushdb",
    "flushall",
    "swapdb",
    "lrem",
    "srem",
    "zrem",
    "zremrangebyscore",
    "zremrangebylex",
    "expire",
    "pexpire",
    "expireat",
    "pexpireat",
    "persist",
];
/// The events that give a key a value which does not depend on its old one.
const REPLACEMENTS: [&str; 11] = [
    "rename_to",
    "copy_to",
    "restore",
    "sortstore",
    "sunionstore",
    "sinterstore",
    "sdiffstore",
    "zunionstore",
    "zinterstore",
    "zdiffstore",
    "zrangestore",
];
/// The elements that one command reads.
const PAGE_LENGTH: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// With the end at which new elements arrive.
    List(End),
    Set,
    SortedSet,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Head,
    Tail,
}

/// What a request has done to the actual keys.
#[derive(Default)]
pub(super) struct Observed {
    pub popped: Vec<Bytes>,
    /// Their surplus is void.
    pub replaced: Vec<Key>,
}

pub(super) struct Queues {
    surplus: KvStateMachine,
    /// Invariant: it has each key of `surplus`.
    shapes: BTreeMap<Key, Shape>,
    /// Counts each element. Invariant: its keys are in `shapes`.
    unwanted: BTreeMap<Key, BTreeMap<Bytes, usize>>,
}

impl Queues {
    pub fn beside(other: &KvStateMachine) -> Self {
        let mut surplus = KvStateMachine::new(other.options());
        let now_ms = other.stored_stats().log_time_ms;
        for proposal in [
            Proposal::raise(crate::features::LEVEL, now_ms),
            Proposal::set_skew(other.skew_ms(), now_ms),
        ] {
            let entry = Entry::new(proposal.map(Batch::from), Default::default(), 0);
            let _ = surplus.apply_entry(&entry, LogPosition::default(), None);
        }
        Self { surplus, shapes: BTreeMap::new(), unwanted: BTreeMap::new() }
    }

    /// Returns those of some keys, for a new partition.
    pub fn share(&self, is_own: impl Fn(&Key) -> bool) -> Result<Self, Unreadable> {
        let mut share = Self::beside(&self.surplus);
        for (key, shape) in self.shapes.iter().filter(|(key, _)| is_own(key)) {
            share.run(key, restore(&key.name, self.surplus.dump(key.database, &key.name)?));
            share.shapes.insert(key.clone(), *shape);
            share.unwanted.extend(self.unwanted.get(key).map(|it| (key.clone(), it.clone())));
        }
        Ok(share)
    }

    pub fn keys_in(&self, database: u8) -> impl Iterator<Item = &[u8]> {
        self.surplus.keys_in(database)
    }

    pub fn bytes_of(&self, key: &Key) -> u64 {
        self.surplus.bytes_of(key.database, &key.name).unwrap_or(0)
    }

    fn run(&mut self, key: &Key, call: Call) -> Frame {
        let reply = run(&mut self.surplus, key.database, call, LogPosition::default());
        self.surplus.store_mut().discard_output();
        reply
    }

    /// Sets the surplus aside for each key that `batch` may pop. A script may pop any of its lists.
    /// Returns the names of those keys.
    pub fn prepare(
        &mut self,
        batch: &Batch,
        actual: &KvStateMachine,
        wanted: &mut KvStateMachine,
        position: LogPosition,
    ) -> Result<Vec<Bytes>, Unreadable> {
        let mut popped = Vec::new();
        request::for_each_call(batch, |database, call| {
            self.confirm(database, call);
            let is_script = call.spec.has(flag::LUA);
            let keys = call.keys().take(if is_script { usize::MAX } else { count_popped(call) });
            popped.extend(keys.map(|name| (Key { database, name: name.clone() }, is_script)));
        });
        let names = popped.iter().map(|(key, _)| key.name.clone()).collect();
        for (key, is_script) in popped {
            let shape = self.shape_of(&key, wanted).or_else(|| self.shape_of(&key, actual));
            let Some(shape) = shape else { continue };
            let lengths = length(wanted, &key, shape).zip(length(actual, &key, shape));
            let differs = lengths.is_some_and(|(wanted, actual)| wanted != actual);
            if differs && (!is_script || matches!(shape, Shape::List(_))) {
                self.set_aside(&key, shape, actual, wanted, position)?;
            }
        }
        Ok(names)
    }

    fn shape_of(&self, key: &Key, wanted: &KvStateMachine) -> Option<Shape> {
        let Frame::Status(name) = query(wanted, key, "type", &[]) else { return None };
        match (&*name, self.shapes.get(key)) {
            ("list", Some(known @ Shape::List(_))) => Some(*known),
            ("list", _) => Some(Shape::List(End::Tail)),
            ("set", _) => Some(Shape::Set),
            ("zset", _) => Some(Shape::SortedSet),
            _ => None,
        }
    }

    fn set_aside(
        &mut self,
        key: &Key,
        mut shape: Shape,
        actual: &KvStateMachine,
        wanted: &mut KvStateMachine,
        position: LogPosition,
    ) -> Result<(), Unreadable> {
        let new = elements(actual, key, shape);
        // If the actual elements are the first of the wanted ones, they were pushed at the head.
        let head = |machine| query(machine, key, "lindex", &["0".into()]);
        if shape == Shape::List(End::Tail) && !new.is_empty() && head(actual) == head(wanted) {
            shape = Shape::List(End::Head);
        }
        let whole = self.whole_value(key, wanted)?;
        self.run(key, restore(&key.name, whole));
        let unwanted = self.remove(key, shape, new);
        // The name must not keep its whole entry in memory.
        let own = Key { name: Bytes::copy_from_slice(&key.name), ..*key };
        self.unwanted.remove(key);
        self.unwanted.extend((!unwanted.is_empty()).then(|| (own.clone(), unwanted)));
        self.shapes.insert(own, shape);
        let value = actual.dump(key.database, &key.name)?;
        run(wanted, key.database, restore(&key.name, value), position);
        Ok(())
    }

    /// Removes elements from a surplus, and counts those that it lacks.
    fn remove(&mut self, key: &Key, shape: Shape, all: Vec<Element>) -> BTreeMap<Bytes, usize> {
        let mut lacking = BTreeMap::new();
        for Element { value, .. } in all {
            let (command, words) = match shape {
                Shape::List(End::Head) => ("lrem", vec!["1".into(), value.clone()]),
                Shape::List(End::Tail) => ("lrem", vec!["-1".into(), value.clone()]),
                Shape::Set => ("srem", vec![value.clone()]),
                Shape::SortedSet => ("zrem", vec![value.clone()]),
            };
            if self.run(key, call(command, key, &words)) == Frame::Integer(0) {
                *lacking.entry(value).or_default() += 1;
            }
        }
        lacking
    }

    pub fn has_set_aside(&self, key: &Key) -> bool {
        self.shapes.contains_key(key)
    }

    /// Takes the elements of `value` from a surplus, because the wanted key gets them.
    pub fn subtract(&mut self, key: &Key, value: Option<Dump>) {
        let Some(&shape) = self.shapes.get(key) else { return };
        let mut scratch = Self::beside(&self.surplus);
        scratch.run(key, restore(&key.name, value));
        let unwanted = self.remove(key, shape, elements(&scratch.surplus, key, shape));
        self.unwanted.insert(key.clone(), unwanted);
    }

    /// A write that names an unwanted element may add it on purpose.
    fn confirm(&mut self, database: u8, call: &Call) {
        if self.unwanted.is_empty() || call.spec.has(flag::READONLY) {
            return;
        }
        for name in call.keys() {
            if let Some(unwanted) = self.unwanted.get_mut(&Key { database, name: name.clone() }) {
                call.args.iter().for_each(|word| _ = unwanted.remove(word));
            }
        }
    }

    /// Follows the actual `changes`: it learns at which end new elements arrive.
    pub fn observe(&mut self, changes: &ChangeLog) -> Observed {
        let mut observed = Observed::default();
        for change in changes.iter() {
            let kind = match change.to_kind() {
                ChangeKind::InDatabase(_, kind) => *kind,
                kind => kind,
            };
            let ChangeKind::Modified { key, event } = kind else { continue };
            let key = Key { database: change.database, name: Bytes::copy_from_slice(&key) };
            match (self.shapes.get_mut(&key), &*event) {
                (Some(Shape::List(end)), "lpush") => *end = End::Head,
                (Some(Shape::List(end)), "rpush") => *end = End::Tail,
                (Some(_), event) if REPLACEMENTS.contains(&event) => observed.replaced.push(key),
                (_, "lpop" | "rpop" | "zpopmin" | "zpopmax") => observed.popped.push(key.name),
                _ => {}
            }
        }
        observed
    }

    /// Applies a request's [`REMOVALS`]. Returns the keys whose surplus has changed.
    pub fn follow_removals(&mut self, request: &Entry) -> Vec<super::Changed> {
        if self.shapes.is_empty() {
            return Vec::new();
        }
        let mut calls = Vec::new();
        request::for_each_call(request.batch(), |database, call| {
            if REMOVALS.contains(&call.spec.name) {
                calls.push((database, call.clone()));
            }
        });
        let tick = Proposal::tick(request.proposal.now_ms).map(Batch::from);
        let tick = Entry::new(tick, Default::default(), 0);
        let _ = self.surplus.apply_entry(&tick, LogPosition::default(), None);
        for (database, call) in calls {
            if let ("swapdb", [_, one, other]) = (call.spec.name, &call.args[..]) {
                self.swap_shapes([one, other].map(|index| squall_resp::parse_integer(index)));
            }
            run(&mut self.surplus, database, call, LogPosition::default());
        }
        super::take_changed_keys(&mut self.surplus)
    }

    fn swap_shapes(&mut self, databases: [Option<i64>; 2]) {
        let [Some(one @ 0..16), Some(other @ 0..16)] = databases else { return };
        let swapped = |key: Key| match i64::from(key.database) {
            database if database == one => Key { database: other as u8, ..key },
            database if database == other => Key { database: one as u8, ..key },
            _ => key,
        };
        let (shapes, unwanted) = (take(&mut self.shapes), take(&mut self.unwanted));
        self.shapes = shapes.into_iter().map(|(key, it)| (swapped(key), it)).collect();
        self.unwanted = unwanted.into_iter().map(|(key, it)| (swapped(key), it)).collect();
    }

    /// Returns the wanted value with its surplus, and without the unwanted elements.
    pub fn whole_value(
        &mut self,
        key: &Key,
        wanted: &KvStateMachine,
    ) -> Result<Option<Dump>, Unreadable> {
        let value = wanted.dump(key.database, &key.name)?;
        let Some(&shape) = self.shapes.get(key) else { return Ok(value) };
        let surplus = self.surplus.dump(key.database, &key.name)?;
        let mut unwanted = self.unwanted.get(key).cloned().unwrap_or_default();
        let has_other_type = value.is_some() && self.shape_of(key, wanted) != Some(shape);
        if has_other_type || (surplus.is_none() && unwanted.is_empty()) {
            return Ok(value);
        }
        let mut elements = elements(wanted, key, shape);
        elements.retain(|element| match unwanted.get_mut(&element.value) {
            Some(count @ 1..) => {
                *count -= 1;
                false
            }
            _ => true,
        });
        if shape == Shape::List(End::Head) {
            elements.reverse();
        }
        for Element { value, score } in elements {
            let command = match shape {
                Shape::List(End::Head) => "lpush",
                Shape::List(End::Tail) => "rpush",
                Shape::Set => "sadd",
                Shape::SortedSet => "zadd",
            };
            self.run(key, call(command, key, &Vec::from_iter(score.into_iter().chain([value]))));
        }
        let joined = self.surplus.dump(key.database, &key.name)?;
        let expiry_ms = value.iter().chain(&surplus).find_map(|dump| dump.expiry_ms);
        self.run(key, restore(&key.name, surplus));
        Ok(joined.map(|joined| Dump { expiry_ms, ..joined }))
    }

    pub fn forget(&mut self, key: &Key) {
        self.unwanted.remove(key);
        if self.shapes.remove(key).is_some() {
            self.run(key, restore(&key.name, None));
        }
    }
}

pub fn is_push(call: &Call) -> bool {
    matches!(call.spec.name, "lpush" | "rpush" | "lpushx" | "rpushx" | "zadd")
}

/// Returns from how many of its first keys a call takes elements by their position.
fn count_popped(call: &Call) -> usize {
    let bound = |at: usize| call.args.get(at).and_then(|word| squall_resp::parse_integer(word));
    match (call.spec.name, bound(2), bound(3)) {
        ("lpop" | "rpop" | "spop" | "zpopmin" | "zpopmax", ..)
        | ("lmove" | "blmove" | "rpoplpush" | "brpoplpush", ..) => 1,
        ("blpop" | "brpop" | "bzpopmin" | "bzpopmax", ..)
        | ("lmpop" | "blmpop" | "zmpop" | "bzmpop", ..) => usize::MAX,
        // These remove some elements that the client has read. The other forms keep a number of
        // elements, which the old ones should fill.
        ("ltrim", Some(1..), _) | ("ltrim", Some(0), Some(..-1)) => 1,
        ("zremrangebyrank", Some(0), Some(0..)) | ("zremrangebyrank", Some(..0), Some(-1)) => 1,
        _ => 0,
    }
}

struct Element {
    value: Bytes,
    score: Option<Bytes>,
}

fn call(command: &'static str, key: &Key, words: &[Bytes]) -> Call {
    Call::of(command, &[std::slice::from_ref(&key.name), words].concat())
}

fn query(machine: &KvStateMachine, key: &Key, command: &'static str, words: &[Bytes]) -> Frame {
    let calls = vec![call(command, key, words)];
    let batch = Batch { database: key.database, calls, ..Batch::default() };
    let mut outcome = machine.query_batch(0, &batch, &mut Random(0));
    outcome.replies.pop().map_or(Frame::Nil, Frame::expand)
}

/// Returns `None` if the key has another type.
fn length(machine: &KvStateMachine, key: &Key, shape: Shape) -> Option<i64> {
    let command = match shape {
        Shape::List(_) => "llen",
        Shape::Set => "scard",
        Shape::SortedSet => "zcard",
    };
    if let Frame::Integer(length) = query(machine, key, command, &[]) { Some(length) } else { None }
}

fn elements(machine: &KvStateMachine, key: &Key, shape: Shape) -> Vec<Element> {
    let bulks = |reply| match reply {
        Frame::Array(items) | Frame::Set(items) => items,
        _ => Vec::new(),
    };
    let range = |command| {
        let starts = (0..length(machine, key, shape).unwrap_or(0) as usize).step_by(PAGE_LENGTH);
        let page =
            move |start: usize| [start, start + PAGE_LENGTH - 1].map(|at| at.to_string().into());
        Vec::from_iter(starts.flat_map(|start| bulks(query(machine, key, command, &page(start)))))
    };
    let values = match shape {
        Shape::List(_) => range("lrange"),
        Shape::SortedSet => range("zrange"),
        Shape::Set => {
            let (mut members, mut cursor) = (Vec::new(), Bytes::from("0"));
            let count = Bytes::from(PAGE_LENGTH.to_string());
            loop {
                let words = [cursor, "COUNT".into(), count.clone()];
                let reply = <[Frame; 2]>::try_from(bulks(query(machine, key, "sscan", &words)));
                let Ok([Frame::Bulk(next), page]) = reply else { break members };
                members.extend(bulks(page.expand()));
                if next == "0" {
                    break members;
                }
                cursor = next;
            }
        }
    };
    let element = |item| {
        let Frame::Bulk(value) = item else { return None };
        let score = (shape == Shape::SortedSet)
            .then(|| query(machine, key, "zscore", std::slice::from_ref(&value)));
        let score = score.and_then(|score| match score {
            Frame::Double(score) => Some(format!("{score:e}").into()),
            Frame::Bulk(score) => Some(score),
            _ => None,
        });
        Some(Element { value, score })
    };
    values.into_iter().filter_map(element).collect()
}
