//! The commands of streams. Those of consumer groups are in `stream_group.rs`.

use core::ops::RangeInclusive;

use super::Blocking;
use super::budget::reply_bytes;
use super::collection::TOO_LARGE;
use super::list::or_all;
use super::prelude::*;
use crate::store::types::Direction;
use crate::store::types::Stream;
use crate::store::types::stream::{Entry, Id};

const INVALID_ID: Frame =
    Frame::error("ERR Invalid stream ID specified as stream command argument");
const ID_TOO_SMALL: Frame = Frame::error(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);

impl From<Id> for Frame {
    fn from(id: Id) -> Frame {
        id.to_string().into()
    }
}

impl From<Entry<'_>> for Frame {
    fn from(entry: Entry) -> Frame {
        array![entry.id, Frame::bulks(entry.fields())]
    }
}

fn number(digits: &[u8]) -> Parsed<u64> {
    text(digits).trim_start().parse().ok().filter(|_| digits.len() < 128).ok_or(INVALID_ID)
}

fn parse_id(argument: &[u8], default_sequence: u64) -> Parsed<Id> {
    let mut parts = argument.splitn(2, |byte| *byte == b'-').map(number);
    Ok(Id::new(parts.next().ok_or(INVALID_ID)??, parts.next().unwrap_or(Ok(default_sequence))?))
}

pub fn id(argument: &Bytes) -> Parsed<Id> {
    parse_id(argument, 0)
}

/// Parses the first or the last id of a range: also `-`, `+`, and `(id` to exclude it.
pub fn bound(argument: &[u8], is_last: bool) -> Parsed<Id> {
    let (sequence, step, name) = if is_last { (u64::MAX, -1, "end") } else { (0, 1, "start") };
    match argument {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        [b'(', id @ ..] => parse_id(id, sequence)?
            .0
            .checked_add_signed(step)
            .map(Id)
            .ok_or_else(|| error!("ERR invalid {name} ID for the interval")),
        _ => parse_id(argument, sequence),
    }
}

pub fn interval(first: &[u8], last: &[u8]) -> Parsed<RangeInclusive<Id>> {
    Ok(bound(first, false)?..=bound(last, true)?)
}

#[derive(Clone, Copy)]
enum Threshold {
    Len(usize),
    Id(Id),
}

#[derive(Clone, Copy, Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

impl Trim {
    /// Takes the next option if it is about trimming, and returns whether it was.
    fn take(&mut self, options: &mut Options) -> Parsed<bool> {
        let [option, _, ..] = options.0 else { return Ok(false) };
        if options.flag("LIMIT") {
            let limit = options.integer()?;
            ensure!(limit >= 0, "ERR The LIMIT argument must be >= 0.");
            self.limit = Some(limit as usize);
        } else if options.flag("MAXLEN") || options.flag("MINID") {
            ensure!(
                self.threshold.is_none(),
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
            );
            self.is_approximate = options.0.len() > 1 && !options.flag("=") && options.flag("~");
            self.threshold = Some(if is(option, "MINID") {
                Threshold::Id(id(options.value()?)?)
            } else {
                let len = options.integer()?;
                ensure!(len >= 0, "ERR The MAXLEN argument must be >= 0.");
                Threshold::Len(len as usize)
            });
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn check(self, is_required: bool) -> Parsed<()> {
        let has_threshold = self.threshold.is_some();
        ensure!(
            has_threshold || self.limit <= Some(0),
            "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
        );
        ensure!(
            has_threshold || !is_required,
            "ERR syntax error, XTRIM must be called with a trimming strategy"
        );
        ensure!(
            self.is_approximate || self.limit.is_none(),
            "ERR syntax error, LIMIT cannot be used without the special ~ option"
        );
        Ok(())
    }

    fn run(self, db: &mut Writer, key: &[u8]) -> Parsed<usize> {
        let Some(threshold) = self.threshold else { return Ok(0) };
        let unit = db.read().setting(Setting::StreamNodeEntries).max(1);
        db.edit(key, "xtrim", |stream: &mut Stream| {
            let mut count = match threshold {
                Threshold::Len(len) => stream.len().saturating_sub(len),
                Threshold::Id(id) => stream.count_below(id),
            };
            if self.is_approximate {
                // Redis removes whole nodes, and programs expect a short stream to stay as it is.
                count = count.min(self.limit.map_or(unit.saturating_mul(100), or_all));
                let gone = (stream.counters().entries_added as usize).saturating_sub(stream.len());
                count -= if count < stream.len() { count.min((gone + count) % unit) } else { 0 };
            }
            stream.trim(count);
            count
        })
    }
}

pub fn xtrim(args: &[Bytes]) -> Parsed<impl Update> {
    let (mut trim, mut options) = (Trim::default(), Options(&args[2..]));
    while trim.take(&mut options)? {}
    options.end()?;
    trim.check(true)?;
    Ok(move |db: &mut Writer| trim.run(db, &args[1]).map(Frame::from))
}

pub fn xadd(args: &[Bytes]) -> Parsed<impl Update> {
    let (mut trim, mut must_exist, mut options) = (Trim::default(), false, Options(&args[2..]));
    loop {
        if options.flag("NOMKSTREAM") {
            must_exist = true;
        } else if !trim.take(&mut options)? {
            break;
        }
    }
    // The lowest and the highest id that the client accepts.
    let wanted = match options.value().map_or(&b"*"[..], |id| id) {
        b"*" => None,
        [ms @ .., b'-', b'*'] => Some((Id::new(number(ms)?, 0), Id::new(number(ms)?, u64::MAX))),
        id => Some((parse_id(id, 0)?, parse_id(id, 0)?)),
    };
    trim.check(false)?;
    let fields = options.0;
    ensure!(!fields.is_empty() && fields.len().is_multiple_of(2), wrong_arity("xadd"));
    ensure!(
        wanted != Some((Id::MIN, Id::MIN)),
        "ERR The ID specified in XADD must be greater than 0-0"
    );
    Ok(move |db: &mut Writer| {
        if must_exist && db.read().record(&args[1]).is_none() {
            return Ok(Frame::Nil);
        }
        let (lowest, highest) =
            wanted.unwrap_or((Id::new(db.store.to_unix_ms(db.now_ms), 0), Id::MAX));
        let id = db.edit(&args[1], "xadd", |stream: &mut Stream| {
            let exhausted = Frame::error(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            );
            let id = stream.counters().last_id.next().ok_or(exhausted)?.max(lowest);
            ensure!(id <= highest, ID_TOO_SMALL);
            stream.add(id, fields);
            Ok(id)
        })??;
        trim.run(db, &args[1])?;
        Ok(id.into())
    })
}

pub fn xdel(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        if db.read().find::<Stream>(&args[1])?.is_none() {
            return Ok(Frame::Integer(0));
        }
        let ids: Vec<Id> = args[2..].iter().map(id).collect::<Parsed<_>>()?;
        db.edit(&args[1], "xdel", |stream: &mut Stream| {
            ids.iter().filter(|id| stream.delete(**id)).count().into()
        })
    })
}

pub fn xrange(args: &[Bytes], is_reverse: bool) -> Parsed<impl Query> {
    let ids =
        if is_reverse { interval(&args[3], &args[2])? } else { interval(&args[2], &args[3])? };
    let (mut count, mut options) = (usize::MAX, Options(&args[4..]));
    while options.flag("COUNT") {
        count = options.integer()?.max(0) as usize;
    }
    options.end()?;
    Ok(move |db: Reader| {
        let Some(stream) = db.find::<Stream>(&args[1])? else { return Ok(Frame::EMPTY) };
        Ok(if count == 0 {
            Frame::NilArray
        } else {
            Frame::array(stream.range(ids, Direction::reverse_if(is_reverse)).take(count))
        })
    })
}

pub fn xsetid(args: &[Bytes]) -> Parsed<impl Update> {
    let (last_id, mut added, mut deleted_id, mut options) =
        (id(&args[2])?, None, Id::MIN, Options(&args[3..]));
    while let Some(option) = options.keyword() {
        match &*option {
            "ENTRIESADDED" => {
                ensure!(
                    *added.insert(options.integer()?) >= 0,
                    "ERR entries_added must be positive"
                )
            }
            "MAXDELETEDID" => deleted_id = id(options.value()?)?,
            _ => return Err(SYNTAX_ERROR),
        }
        ensure!(
            deleted_id <= last_id,
            "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
        );
    }
    Ok(move |db: &mut Writer| {
        db.read().record(&args[1]).ok_or(NO_SUCH_KEY)?;
        db.edit(&args[1], "xsetid", |stream: &mut Stream| {
            let mut counters = stream.counters();
            ensure!(
                stream.last().is_none_or(|last| last.id <= last_id),
                "ERR The ID specified in XSETID is smaller than the target stream top item"
            );
            ensure!(
                added.is_none_or(|added| added as usize >= stream.len()),
                "ERR The entries_added specified in XSETID is smaller than the target stream length"
            );
            counters.last_id = last_id;
            counters.entries_added = added.map_or(counters.entries_added, |added| added as u64);
            if deleted_id != Id::MIN {
                counters.max_deleted_id = deleted_id;
            }
            stream.set_counters(counters);
            Ok(Frame::OK)
        })?
    })
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Clone, Copy, Default)]
pub struct Read<'a> {
    /// The names of the group and of the consumer.
    pub names: &'a [Bytes],
    pub count: usize,
    pub timeout_ms: Option<u64>,
    pub is_unacknowledged: bool,
    pub keys: &'a [Bytes],
    pub ids: &'a [Bytes],
}

impl<'a> Read<'a> {
    pub fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        Self::fill(&mut Self::default(), args)
    }

    /// Whether `BLOCK` comes before the first error, if there is any.
    pub fn names_timeout(args: &'a [Bytes]) -> bool {
        let mut read = Self::default();
        _ = Self::fill(&mut read, args);
        read.timeout_ms.is_some()
    }

    fn fill(read: &mut Self, args: &'a [Bytes]) -> Parsed<Self> {
        let mut options = Options(&args[1..]);
        read.count = usize::MAX;
        let has_group = is(&args[0], "XREADGROUP");
        while !options.flag("STREAMS") {
            let option = &*keyword(options.value()?);
            match option {
                "COUNT" => read.count = or_all(options.integer()?.max(0) as usize),
                "BLOCK" => {
                    let (text, timeout) = (options.value()?, read.timeout_ms.insert(0));
                    *timeout = timeout_ms(text)?;
                }
                "GROUP" => read.names = options.values(2)?,
                "NOACK" => read.is_unacknowledged = true,
                _ => return Err(SYNTAX_ERROR),
            }
            ensure!(
                has_group || matches!(option, "COUNT" | "BLOCK"),
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            );
        }
        (read.keys, read.ids) = options.0.split_at(options.0.len() / 2);
        ensure!(!read.ids.is_empty(), SYNTAX_ERROR);
        ensure!(
            read.keys.len() == read.ids.len(),
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
             specified."
        );
        ensure!(!has_group || !read.names.is_empty(), "ERR Missing GROUP option for XREADGROUP");
        Ok(*read)
    }

    /// Returns the id after which a stream is read, and the entries, if there are any.
    fn entries(
        &self,
        db: Reader,
        key: &Bytes,
        after: &Bytes,
    ) -> Parsed<(Id, Option<(Frame, Frame)>)> {
        let stream = db.get::<Stream>(key)?;
        ensure!(
            after != ">",
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option."
        );
        let after = if after == "$" { stream.counters().last_id } else { id(after)? };
        let entries = Frame::array(stream.after(after).take(self.count));
        Ok((after, (entries != Frame::EMPTY).then(|| (key.into(), entries))))
    }
}

/// The keys and entries that a read has found. It can name one stream many times.
#[derive(Default)]
pub struct Found {
    streams: Vec<(Frame, Frame)>,
    bytes: usize,
}

impl Found {
    pub fn add(&mut self, stream: Option<(Frame, Frame)>) {
        self.bytes += stream.as_ref().map_or(0, |(_, entries)| reply_bytes(entries));
        self.streams.extend(stream);
    }

    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn is_excessive(&self, db: Reader) -> bool {
        db.is_excessive(self.bytes)
    }

    pub fn reply(self, protocol: Protocol) -> Frame {
        match protocol {
            _ if self.is_empty() => Frame::NilArray,
            Protocol::Resp2 => {
                Frame::array(self.streams.into_iter().map(|(key, entries)| array![key, entries]))
            }
            Protocol::Resp3 => Frame::Map(self.streams),
        }
    }
}

pub fn xread(args: &[Bytes]) -> Parsed<impl Query> {
    let read = Read::parse(args)?;
    Ok(move |db: Reader| {
        let mut found = Found::default();
        for (key, after) in read.keys.iter().zip(read.ids) {
            ensure!(!found.is_excessive(db), TOO_LARGE);
            found.add(read.entries(db, key, after)?.1);
        }
        Ok(found.reply(db.protocol))
    })
}

/// `XREAD` within an entry of the log, where it can wait.
pub fn xread_blocking(args: &[Bytes]) -> Parsed<impl Update> {
    let read = Read::parse(args)?;
    Ok(move |db: &mut Writer| {
        let (mut found, mut resolved) =
            (Found::default(), args[..args.len() - read.ids.len()].to_vec());
        for (key, after) in read.keys.iter().zip(read.ids).filter(|(key, _)| db.tries(key)) {
            ensure!(!found.is_excessive(db.read()), TOO_LARGE);
            let (after, entries) = match read.entries(db.read(), key, after) {
                // The client keeps waiting while the key has another type.
                Err(_) if matches!(db.blocking, Blocking::Woken(_)) => continue,
                result => result?,
            };
            found.add(entries);
            resolved.push(after.to_string().into());
        }
        if found.is_empty() {
            db.wait(&resolved, read.keys, Type::Stream, read.timeout_ms);
        }
        Ok(found.reply(db.protocol))
    })
}
