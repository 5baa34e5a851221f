//! `XREAD`, and the arguments and the reply that it shares with `XREADGROUP`.

use super::id::parse_id;
use crate::command::Blocking;
use crate::command::budget::reply_bytes;
use crate::command::data_types::collection::{TIMEOUT_MS_END, TOO_LARGE};
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::Id;

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Clone, Copy, Default)]
pub struct ReadOptions<'a> {
    /// Empty for `XREAD`, like `consumer`.
    pub group: &'a [u8],
    pub consumer: &'a [u8],
    /// The most entries from each stream.
    pub count: usize,
    /// `BLOCK`, where 0 waits forever.
    pub timeout_ms: Option<u64>,
    /// `CLAIM`
    pub claim_idle_ms: Option<u64>,
    /// `NOACK`
    pub is_unacknowledged: bool,
    pub keys: &'a [Bytes],
    /// One for each key. They are parsed after the key's type is checked.
    pub ids: &'a [Bytes],
}

impl<'a> ReadOptions<'a> {
    pub fn parse(args: &'a [Bytes], level: u32) -> Parsed<Self> {
        let mut read = Self::default();
        read.fill(args, level)?;
        Ok(read)
    }

    /// Whether `BLOCK` comes before the first error, if there is any.
    pub fn names_timeout(args: &'a [Bytes], level: u32) -> bool {
        let mut read = Self::default();
        _ = read.fill(args, level);
        read.timeout_ms.is_some()
    }

    /// After an error, the options before it are set.
    fn fill(&mut self, args: &'a [Bytes], level: u32) -> Parsed<()> {
        let is_xreadgroup = is(&args[0], "XREADGROUP");
        let mut names_group = false;
        let mut options = Options(&args[1..]);
        self.count = usize::MAX;
        while !options.flag("STREAMS") {
            let option = &*keyword(options.value()?);
            match option {
                "COUNT" => self.count = unlimited_if_zero(options.integer()?.max(0) as usize),
                "BLOCK" => {
                    let parsed = timeout_ms(options.value()?);
                    // A malformed timeout counts for `names_timeout`, too.
                    self.timeout_ms = Some(0);
                    let parsed = parsed?;
                    let is_in_range = level < SAFEGUARDS || parsed < TIMEOUT_MS_END;
                    ensure!(is_in_range, "ERR timeout is out of range");
                    self.timeout_ms = Some(parsed);
                }
                "GROUP" => {
                    let [group, consumer] = options.array()?;
                    self.group = group;
                    self.consumer = consumer;
                    names_group = true;
                }
                "CLAIM" if level >= SAFEGUARDS => {
                    let idle_ms = options.value()?;
                    if is_xreadgroup {
                        self.claim_idle_ms = Some(parse_idle_ms(idle_ms)?);
                    }
                }
                "NOACK" => self.is_unacknowledged = true,
                _ => return Err(SYNTAX_ERROR),
            }
            ensure!(
                is_xreadgroup || matches!(option, "COUNT" | "BLOCK"),
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            );
        }
        let streams = options.rest();
        ensure!(!streams.is_empty(), SYNTAX_ERROR);
        let (name, ids) = match (level >= SAFEGUARDS, is_xreadgroup) {
            (false, _) => ("XREAD", " or '$'"),
            (true, false) => ("'xread'", ", '+', or '$'"),
            (true, true) => ("'xreadgroup'", " or '>'"),
        };
        ensure!(
            streams.len().is_multiple_of(2),
            "ERR Unbalanced {name} list of streams: for each stream key an ID{ids} must be \
             specified."
        );
        ensure!(names_group || !is_xreadgroup, "ERR Missing GROUP option for XREADGROUP");
        (self.keys, self.ids) = streams.split_at(streams.len() / 2);
        Ok(())
    }

    /// Returns each key with its id.
    pub fn streams(&self) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
        self.keys.iter().zip(self.ids)
    }
}

fn parse_idle_ms(argument: &[u8]) -> Parsed<u64> {
    let idle_ms = parse_integer(argument)
        .ok_or(Frame::error("ERR min-idle-time is not an integer or out of range"))?;
    idle_ms.try_into().map_err(|_| Frame::error("ERR min-idle-time must be a positive integer"))
}

/// The reply of a read while it grows. The read can name one stream many times.
#[derive(Default)]
pub struct ReadReply {
    /// Keys with their entries.
    streams: Vec<(Frame, Frame)>,
    bytes: usize,
}

impl ReadReply {
    pub fn add(&mut self, key: &Bytes, entries: Frame) {
        self.bytes += reply_bytes(&entries);
        self.streams.push((key.into(), entries));
    }

    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn is_excessive(&self, db: Reader) -> bool {
        db.is_excessive(self.bytes)
    }

    pub fn into_frame(self, protocol: Protocol) -> Frame {
        if self.is_empty() {
            return Frame::NilArray;
        }
        match protocol {
            Protocol::Resp2 => {
                Frame::array(self.streams.into_iter().map(|(key, entries)| array![key, entries]))
            }
            Protocol::Resp3 => Frame::Map(self.streams),
        }
    }

    /// Adds up to `count` entries after the id in `after`, and returns that id.
    fn read(&mut self, db: Reader, key: &Bytes, after: &[u8], count: usize) -> Parsed<Id> {
        let stream = db.get::<Stream>(key)?;
        ensure!(
            after != b">",
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option."
        );
        let last_id = stream.counters().last_id;
        let after = match after {
            b"$" => last_id,
            // The last entry, or else the next.
            b"+" if db.store.has_safeguards() => {
                stream.last().map_or(last_id, |last| Id(last.id.0.saturating_sub(1)))
            }
            id => parse_id(id)?,
        };
        let entries = Frame::array(stream.after(after).take(count));
        if entries != Frame::EMPTY {
            self.add(key, entries);
        }
        Ok(after)
    }
}

/// Whether an `XREAD` has the id `+`.
pub fn reads_last(args: &[Bytes]) -> bool {
    ReadOptions::parse(args, SAFEGUARDS).is_ok_and(|read| read.ids.iter().any(|id| id == "+"))
}

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key ... id ...`
pub fn xread(args: &[Bytes], level: u32) -> Parsed<impl Query> {
    let read = ReadOptions::parse(args, level)?;
    Ok(move |db: Reader| {
        let mut reply = ReadReply::default();
        for (key, after) in read.streams() {
            ensure!(!reply.is_excessive(db), TOO_LARGE);
            reply.read(db, key, after, read.count)?;
        }
        Ok(reply.into_frame(db.protocol))
    })
}

/// `XREAD` within an entry of the log, where it can wait.
pub fn xread_blocking(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let read = ReadOptions::parse(args, level)?;
    Ok(move |db: &mut Writer| {
        let mut reply = ReadReply::default();
        // The command to repeat when the client is woken. `$` would then skip the new entry.
        let mut resolved = args[..args.len() - read.ids.len()].to_vec();
        for (key, after) in read.streams().filter(|(key, _)| db.tries(key)) {
            ensure!(!reply.is_excessive(db.read()), TOO_LARGE);
            match reply.read(db.read(), key, after, read.count) {
                Ok(after) => resolved.push(after.to_string().into()),
                // The client keeps waiting while the key has another type.
                Err(_) if matches!(db.blocking, Blocking::Woken(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if reply.is_empty() {
            db.wait(&resolved, read.keys, Type::Stream, read.timeout_ms);
        }
        Ok(reply.into_frame(db.protocol))
    })
}
