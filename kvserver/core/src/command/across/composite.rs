//! Replaces a command whose keys are in several partitions by commands of one key each.
//!
//! Most need *probes* first: reads of the locked keys, which see the transaction's earlier writes.
//! A move or a pop only checks types and lengths, so its cost does not grow with the collections.
//! The other commands run on copies of their values; see `transport.rs`.

use alloc::collections::BTreeMap;
use core::ops::Range;
use core::slice;

use squall_api::features::LEVEL;

use super::transport::{self, Copies};
use crate::command::data_types::list::{ends_of_move, push_event};
use crate::command::data_types::stream::ReadOptions;
use crate::command::keyspace::sort;
use crate::command::prelude::*;
use crate::command::{Call, Internal, Reach, flag};
use crate::store::Settings;
use crate::store::types::End;

/// A call of one key, with its database.
pub type Located = (u8, Call);

/// Runs reads, and returns a reply for each.
pub type Probe<'a, Error> = &'a mut dyn FnMut(&[Located]) -> Result<Vec<Frame>, Error>;

/// What a command that runs at the client's node depends on, besides values.
#[derive(Clone, Copy)]
pub struct Setup {
    /// In log time.
    pub time_ms: u64,
    pub protocol: Protocol,
    pub settings: Settings,
    pub value_bytes_max: u64,
    pub copied_bytes_max: u64,
    /// That of the cluster, so that a stored set has the order of those that it replaces.
    pub hash_key: u128,
}

/// How a command is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Composite {
    MoveElement,
    MoveMember,
    /// `length` is the command that counts the elements.
    PopFirst {
        length: &'static str,
    },
    SetAll,
    GetDocuments,
    SetDocuments,
    ReadStreams,
    Unmove,
    Unread,
    OnCopies,
}

/// The calls that run in the place of a command.
pub struct Replacement {
    pub calls: Vec<Located>,
    reply: Reply,
}

/// How the command's reply follows from theirs.
enum Reply {
    Known(Frame),
    First,
    Streams,
    /// Each call has an array with one item.
    Items,
    /// The calls fetch the values on which the command then runs.
    Computed,
}

impl Composite {
    /// Returns `None` for a command that cannot be replaced.
    pub fn of(call: &Call) -> Option<Self> {
        if call.spec.keys.iter().any(|keys| keys.is_ambiguous(&call.args)) {
            return None;
        }
        Some(match call.spec.name {
            "lmove" | "rpoplpush" | "blmove" | "brpoplpush" => Self::MoveElement,
            "smove" => Self::MoveMember,
            "lmpop" | "blmpop" | "blpop" | "brpop" => Self::PopFirst { length: "llen" },
            "zmpop" | "bzmpop" | "bzpopmin" | "bzpopmax" => Self::PopFirst { length: "zcard" },
            "msetnx" | "msetex" => Self::SetAll,
            "json.mget" => Self::GetDocuments,
            "json.mset" => Self::SetDocuments,
            "xread" | "xreadgroup" => Self::ReadStreams,
            "unmove" => Self::Unmove,
            "unread" => Self::Unread,
            _ if transport::runs_on_copies(call) => Self::OnCopies,
            _ => return None,
        })
    }

    /// Whether a call needs locks even if it only reads: a `SORT` finds keys as it runs.
    pub fn finds_keys(call: &Call) -> bool {
        call.spec.action.reach == Reach::Patterns && sort::key_patterns(&call.args).count() > 0
    }

    /// `call` must have passed [`Call::check`]. A blocking command does not wait.
    ///
    /// # Errors
    /// That of a probe, or a reply that refuses the whole request.
    pub fn replace<Error: From<Frame>>(
        self,
        (database, call): (u8, &Call),
        setup: &Setup,
        probe: Probe<Error>,
    ) -> Result<Replacement, Error> {
        let mut replacing = Replacing { call, database, probe };
        match self {
            Self::MoveElement => replacing.move_element(),
            Self::MoveMember => replacing.move_member(),
            Self::PopFirst { length } => replacing.pop_first(length),
            Self::SetAll => replacing.set_all(),
            Self::GetDocuments => Ok(replacing.get_documents()),
            Self::SetDocuments => replacing.set_documents(setup),
            Self::ReadStreams => replacing.read_streams(),
            Self::Unmove => replacing.unmove(),
            Self::Unread => Ok(replacing.unread()),
            Self::OnCopies => replacing.run_on_copies(setup),
        }
    }
}

impl Call {
    /// Returns a [pop](Composite::PopFirst) with only some of its keys.
    pub fn with_popped_keys(&self, kept: Range<usize>) -> Call {
        let first = self.spec.keys[0].positions(&self.args).next().expect("a pop has a key");
        let (keys, options) = self.args[first..].split_at(self.keys().count());
        let mut args = [&self.args[..first], &keys[kept.clone()], options].concat();
        // Unless the keys come first, their number precedes them.
        if first > 1 {
            args[first - 1] = kept.len().to_string().into();
        }
        Call::plain(self.spec, args)
    }
}

impl Replacement {
    fn none(reply: impl Into<Frame>) -> Self {
        Self { calls: Vec::new(), reply: Reply::Known(reply.into()) }
    }

    /// Returns the reply to the command from the `replies` to its calls.
    pub fn reply(
        &self,
        (database, call): (u8, &Call),
        setup: &Setup,
        replies: Vec<Frame>,
    ) -> Frame {
        if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
            return error.clone();
        }
        match &self.reply {
            Reply::Known(reply) => reply.clone(),
            Reply::First => replies.into_iter().next().unwrap_or(Frame::Nil),
            Reply::Streams => replies.into_iter().fold(Frame::NilArray, join_streams),
            Reply::Items => Frame::array(replies.into_iter().map(|reply| match reply {
                Frame::Array(mut items) => items.pop(),
                _ => None,
            })),
            Reply::Computed => {
                let mut copies = Copies::new(setup);
                copies
                    .add(&self.calls, replies)
                    .err()
                    .unwrap_or_else(|| copies.run(call, database).0)
            }
        }
    }
}

fn join_streams(mut all: Frame, next: Frame) -> Frame {
    match (&mut all, next) {
        (Frame::Array(streams), Frame::Array(more)) => streams.extend(more),
        (Frame::Map(streams), Frame::Map(more)) => streams.extend(more),
        (_, Frame::NilArray) => {}
        (_, first) => return first,
    }
    all
}

const ZERO: Frame = Frame::Integer(0);

struct Replacing<'a, 'p, Error> {
    call: &'a Call,
    database: u8,
    probe: Probe<'p, Error>,
}

impl<Error: From<Frame>> Replacing<'_, '_, Error> {
    fn read(&mut self, calls: impl IntoIterator<Item = Call>) -> Result<Vec<Frame>, Error> {
        let calls = self.locate(calls);
        (self.probe)(&calls)
    }

    fn locate(&self, calls: impl IntoIterator<Item = Call>) -> Vec<Located> {
        paced(calls).map(|call| (self.database, call)).collect()
    }

    fn by(&self, calls: impl IntoIterator<Item = Call>, reply: Reply) -> Replacement {
        Replacement { calls: self.locate(calls), reply }
    }

    /// Returns the same command with other arguments.
    fn with_args(&self, parts: &[&[Bytes]]) -> Call {
        Call::plain(self.call.spec, parts.concat())
    }

    fn move_element(&mut self) -> Result<Replacement, Error> {
        let args = &self.call.args;
        let (pop_end, push_end, _) = ends_of_move(args)?;
        let (index, pop) = if pop_end == End::Left { ("0", "lpop") } else { ("-1", "rpop") };
        let peek = Call::of("lindex", &[args[1].clone(), index.into()]);
        let found = self.read([peek, Call::of("llen", &args[2..3])])?;
        Ok(match (&found[0], &found[1]) {
            (Frame::Bulk(element), Frame::Integer(_)) => {
                let push = Call::of(push_event(push_end), &[args[2].clone(), element.clone()]);
                self.by([push, Call::of(pop, &args[1..2])], Reply::Known(element.into()))
            }
            (Frame::Bulk(_), reply) | (reply, _) => Replacement::none(reply.clone()),
        })
    }

    fn move_member(&mut self) -> Result<Replacement, Error> {
        let args = &self.call.args;
        let at = |name, key: usize| Call::of(name, &[args[key].clone(), args[3].clone()]);
        let sizes = [1, 2].map(|key| Call::of("scard", &args[key..=key]));
        let found = self.read(sizes.into_iter().chain([at("sismember", 1)]))?;
        // An absent source hides a wrong type of the destination.
        let refusal =
            found.iter().enumerate().find(|(at, it)| it.is_error() || (*at != 1 && **it == ZERO));
        Ok(match refusal {
            Some((_, reply)) => Replacement::none(reply.clone()),
            None => self.by([at("srem", 1), at("sadd", 2)], Reply::First),
        })
    }

    fn pop_first(&mut self, length: &'static str) -> Result<Replacement, Error> {
        let call = self.call;
        let lengths = self.read(call.keys().map(|key| Call::of(length, slice::from_ref(key))))?;
        Ok(match lengths.iter().position(|length| *length != ZERO) {
            Some(at) => self.by([call.with_popped_keys(at..at + 1)], Reply::First),
            None => Replacement::none(Frame::NilArray),
        })
    }

    /// `MSETNX` is `MSETEX` with the option `NX`.
    fn set_all(&mut self) -> Result<Replacement, Error> {
        let (call, only_new) = (self.call, ["NX".into()]);
        let (pairs, options) = match call.spec.name {
            "msetnx" => (&call.args[1..], &only_new[..]),
            _ => call.args[2..].split_at(2 * call.keys().count()),
        };
        let (conditions, expiry): (Vec<_>, Vec<_>) =
            options.iter().cloned().partition(|option| is(option, "NX") || is(option, "XX"));
        if let Some(condition) = conditions.first() {
            let found = self.read(pairs.chunks(2).map(|pair| Call::of("exists", &pair[..1])))?;
            if found.iter().any(|exists| *exists != is(condition, "XX").into()) {
                return Ok(Replacement::none(false));
            }
        }
        let set = |pair: &[Bytes]| Call::of("msetex", &[&["1".into()], pair, &expiry[..]].concat());
        Ok(self.by(pairs.chunks(2).map(set), Reply::First))
    }

    fn get_documents(&self) -> Replacement {
        let (name, rest) = self.call.args.split_at(1);
        let (keys, path) = rest.split_at(rest.len() - 1);
        self.by(keys.chunks(1).map(|key| self.with_args(&[name, key, path])), Reply::Items)
    }

    fn set_documents(&mut self, setup: &Setup) -> Result<Replacement, Error> {
        let (name, triples) = self.call.args.split_at(1);
        // The triples of one key depend on each other.
        let (mut by_key, mut positions) = (Vec::<Vec<Bytes>>::new(), BTreeMap::new());
        for triple in paced(triples.chunks(3)) {
            let at = *positions.entry(&triple[0]).or_insert(by_key.len());
            by_key.resize_with(positions.len(), Vec::new);
            by_key[at].extend_from_slice(triple);
        }
        let limit = [Bytes::from(setup.value_bytes_max.to_string())];
        let trial =
            |own: &Vec<Bytes>| Call::internal(Internal::TryMset, [&limit, &own[..]].concat());
        Ok(match self.read(by_key.iter().map(trial))?.into_iter().find(Frame::is_error) {
            Some(refusal) => Replacement::none(refusal),
            None => self.by(by_key.iter().map(|own| self.with_args(&[name, own])), Reply::First),
        })
    }

    fn read_streams(&mut self) -> Result<Replacement, Error> {
        let args = &self.call.args;
        let read = match ReadOptions::parse(args, LEVEL) {
            Ok(read) => read,
            Err(error) => return Ok(Replacement::none(error)),
        };
        let (head, keys_and_ids) = args.split_at(args.len() - 2 * read.keys.len());
        let (keys, ids) = keys_and_ids.split_at(read.keys.len());
        let mut wanted = 0..keys.len();
        if self.call.spec.has(flag::WRITE) {
            // If one stream fails, no other may deliver. That one then runs alone, for its error.
            let found =
                self.read(keys.iter().zip(ids).map(|(key, id)| check_group(key, read.group, id)))?;
            wanted = found.iter().position(Frame::is_error).map_or(wanted, |at| at..at + 1);
        }
        let calls = wanted.map(|at| self.with_args(&[head, &keys[at..=at], &ids[at..=at]]));
        Ok(self.by(calls, Reply::Streams))
    }

    fn unmove(&mut self) -> Result<Replacement, Error> {
        let [_name, source @ .., destination, end, element] = &self.call.args[..] else {
            return Ok(Replacement::none(SYNTAX_ERROR));
        };
        let nearest = Bytes::from(if is(end, "LEFT") { "1" } else { "-1" });
        let search = [destination.clone(), element.clone(), "RANK".into(), nearest.clone()];
        let found = self.read([Call::of("llen", &source[..1]), Call::of("lpos", &search)])?;
        if let Some(refusal) = found.iter().find(|it| !matches!(it, Frame::Integer(_))) {
            return Ok(Replacement::none(refusal.clone()));
        }
        let unpop = Call::internal(Internal::Unpop, source.iter().chain([element]).cloned());
        let remove = Call::of("lrem", &[destination.clone(), nearest, element.clone()]);
        Ok(self.by([unpop, remove], Reply::First))
    }

    fn unread(&self) -> Replacement {
        let (reader, ranges) = self.call.args.split_at(4);
        self.by(ranges.chunks(3).map(|range| self.with_args(&[reader, range])), Reply::First)
    }

    fn run_on_copies(&mut self, setup: &Setup) -> Result<Replacement, Error> {
        let (call, database) = (self.call, self.database);
        let fetches = transport::fetches(call, database, setup.copied_bytes_max);
        if call.is_query() && !Composite::finds_keys(call) {
            return Ok(Replacement { calls: fetches, reply: Reply::Computed });
        }
        let mut copies = Copies::new(setup);
        // Later commands may rely on this one, so its failure must refuse them, too.
        copies.add(&fetches, (self.probe)(&fetches)?)?;
        if Composite::finds_keys(call) {
            let fetches = copies.further_fetches(call, database)?;
            copies.add(&fetches, (self.probe)(&fetches)?)?;
        }
        let (reply, mut calls) = copies.run(call, database);
        if call.is_query() {
            // A client's cache tracks only what a piece reads.
            calls.push((database, Call::of("touch", &call.args[1..2])));
        } else if !reply.is_error() {
            calls.extend(transport::source_records(call, database));
        }
        Ok(Replacement { calls, reply: Reply::Known(reply) })
    }
}

/// Returns a read that fails if `XREADGROUP` would fail for this key, group or id.
fn check_group(key: &Bytes, group: &[u8], id: &Bytes) -> Call {
    let from = match id[..] {
        [b'>'] => "0".into(),
        // `XPENDING` would accept these.
        [b'-' | b'+'] | [b'(', ..] => "invalid".into(),
        _ => id.clone(),
    };
    Call::of(
        "xpending",
        &[key.clone(), Bytes::copy_from_slice(group), from, "+".into(), "1".into()],
    )
}
