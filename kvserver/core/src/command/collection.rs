//! What the commands of several types share: length, scans, random members, and pops from the
//! first of several keys.

use alloc::collections::BTreeMap;

use super::Random;
use super::prelude::*;
use super::put_back::Place;
use crate::store::types::{End, Typed};

/// The most that one command may produce by repeating what is stored.
pub const REPEATED_BYTES_MAX: usize = 512 << 20;
pub const TOO_LARGE: Frame =
    Frame::error("ERR value is out of range: the result would exceed 512 MiB");

pub fn len<T: Typed>(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.get::<T>(&args[1])?.len().into()))
}

/// Makes a command that reads the collection of `key`, or an empty one.
pub fn read<T: Typed>(key: &[u8], reply: impl FnOnce(&T) -> Frame) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(reply(&*db.get(key)?)))
}

/// Makes a command that changes the collection of `key`, or an empty one.
pub fn edit<T: Typed>(
    key: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut T) -> Outcome,
) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| db.edit(key, event, change)?)
}

/// Replies with pairs: nested in RESP3, flat in RESP2.
pub fn pairs<'a>(
    protocol: Protocol,
    pairs: impl Iterator<Item = (&'a [u8], impl Into<Frame>)>,
) -> Frame {
    let pairs = pairs.map(|(member, value)| [member.into(), value.into()]);
    if protocol == Protocol::Resp3 {
        Frame::array(pairs.map(Frame::array))
    } else {
        Frame::array(pairs.flatten())
    }
}

/// The arguments of `SCAN` and its relatives.
#[derive(Default)]
pub struct Scan<'a> {
    pub cursor: u64,
    pub count: usize,
    pub pattern: Option<&'a [u8]>,
    pub type_name: Option<&'a [u8]>,
    pub with_values: bool,
}

impl<'a> Scan<'a> {
    /// Accepts what C's `strtoul` accepts.
    fn cursor(argument: &[u8]) -> Parsed<u64> {
        let cursor = match &*text(argument) {
            "" => Ok(0),
            text => text
                .strip_prefix('-')
                .map_or(text.parse(), |digits| digits.parse().map(u64::wrapping_neg)),
        };
        cursor.map_err(|_| Frame::error("ERR invalid cursor"))
    }

    /// Parses a cursor and options, for a collection of this type or for keys.
    pub fn parse(args: &'a [Bytes], of: Option<Type>) -> Parsed<Self> {
        let cursor = Self::cursor(&args[0])?;
        let mut scan = Self { cursor, count: 10, with_values: true, ..Self::default() };
        let mut options = Options(&args[1..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "MATCH" => scan.pattern = Some(options.value()?),
                "COUNT" => scan.count = options.integer()?.max(0) as usize,
                "TYPE" if of.is_none() => scan.type_name = Some(options.value()?),
                "NOVALUES" if of == Some(Type::Hash) => scan.with_values = false,
                _ => return Err(SYNTAX_ERROR),
            }
            ensure!(scan.count > 0, SYNTAX_ERROR);
        }
        Ok(scan)
    }

    pub fn matches(&self, member: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob_matches(pattern, member))
    }
}

pub fn scan<T: Typed>(args: &[Bytes], page: fn(&T, &Scan) -> (u64, Frame)) -> Parsed<impl Query> {
    Scan::cursor(&args[2])?;
    Ok(move |db: Reader| {
        let Some(collection) = db.find::<T>(&args[1])? else {
            return Ok(array!["0", Frame::EMPTY]);
        };
        let scan = Scan::parse(&args[2..], Some(T::TYPE))?;
        db.store.work.add_elements(scan.count.min(collection.len()));
        let (cursor, items) = page(&collection, &scan);
        Ok(array![cursor.to_string(), items])
    })
}

/// Draws ranks below `len`: distinct ones unless `count` is negative.
fn sample(mut random: Random, len: usize, count: i64) -> impl Iterator<Item = usize> {
    let wanted =
        if count < 0 && len > 0 { count.unsigned_abs() as usize } else { len.min(count as usize) };
    // A Fisher-Yates shuffle that stores only the places which it has changed.
    let mut moved = BTreeMap::new();
    paced(0..wanted).map(move |drawn| match count {
        ..0 => random.below(len),
        _ if wanted == len => drawn,
        _ => {
            let (place, first) = (drawn + random.below(len - drawn), moved.get(&drawn).copied());
            moved.insert(place, first.unwrap_or(drawn)).unwrap_or(place)
        }
    })
}

/// Returns the member at a rank with its value.
type MemberAt<T> = fn(&T, usize) -> Option<(&[u8], Frame)>;

/// `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`. `option` asks for the values, too.
pub fn random<T: Typed>(
    args: &[Bytes],
    option: Option<&'static str>,
    at: MemberAt<T>,
) -> Parsed<impl Query> {
    const ITEM_BYTES: usize = 128;
    ensure!(option.is_some() || args.len() <= 3, SYNTAX_ERROR);
    let mut options = Options(&args[2..]);
    let count = options.value().ok().map(|count| signed_count(count)).transpose()?;
    let with_values = option.is_some_and(|option| options.flag(option));
    options.end()?;
    ensure!(
        !with_values || count.is_some_and(|count| count.abs() <= i64::MAX / 2),
        "ERR value is out of range"
    );
    Ok(move |db: Reader| {
        let collection = db.get::<T>(&args[1])?;
        let count_min = -((REPEATED_BYTES_MAX / ITEM_BYTES) as i64);
        ensure!(collection.len() == 0 || count.is_none_or(|count| count >= count_min), TOO_LARGE);
        let (mut drawn, mut bytes) = (Vec::new(), 0);
        for (member, value) in sample(db.random, collection.len(), count.unwrap_or(1))
            .filter_map(|rank| at(&collection, rank))
        {
            bytes += ITEM_BYTES + member.len() + value.encoded_bytes_min();
            ensure!(count > Some(0) || bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
            drawn.push((member, value));
        }
        Ok(match count {
            None => drawn.pop().map(|(member, _)| member).into(),
            Some(_) if with_values => pairs(db.protocol, paced(drawn)),
            Some(_) => Frame::bulks(paced(drawn).map(|(member, _)| member)),
        })
    })
}

/// Parses a timeout in seconds, and returns milliseconds.
pub fn timeout(argument: &[u8]) -> Parsed<u64> {
    let seconds =
        parse_double(argument).ok_or(Frame::error("ERR timeout is not a float or out of range"))?;
    let timeout_ms = (seconds * 1000.0).ceil();
    ensure!(timeout_ms >= 0.0, "ERR timeout is negative");
    ensure!(timeout_ms < (1_u64 << 62) as f64, "ERR timeout is out of range");
    Ok(timeout_ms as u64)
}

/// Parses one of the two words for the ends.
pub fn end(argument: &[u8], [left, right]: [&str; 2]) -> Parsed<End> {
    ensure!(is(argument, left) || is(argument, right), SYNTAX_ERROR);
    Ok(if is(argument, left) { End::Left } else { End::Right })
}

/// A collection that commands pop from.
pub trait Queue: Typed {
    /// The keywords for the left and the right end.
    const ENDS: [&'static str; 2];
    const POP_EVENTS: [&'static str; 2];
    /// Removes up to `count` elements, and returns the reply for each.
    fn pop(&mut self, end: End, count: usize) -> Vec<Frame>;
}

pub fn pop<T: Queue>(db: &mut Writer, key: &[u8], end: End, count: usize) -> Parsed<Vec<Frame>> {
    db.edit(key, T::POP_EVENTS[end as usize], |queue: &mut T| queue.pop(end, count))
}

/// Replaces arrays by their items.
pub fn flatten(items: impl IntoIterator<Item = Frame>) -> Frame {
    let unnest = |item| if let Frame::Array(items) = item { items } else { vec![item] };
    Frame::array(items.into_iter().flat_map(unnest))
}

/// Pops from the first key that has elements, or waits. Without a count the reply is flat.
fn pop_first<T: Queue>(
    args: &[Bytes],
    keys: &[Bytes],
    end: End,
    count: Option<usize>,
    timeout_ms: Option<u64>,
) -> impl Update {
    move |db: &mut Writer| {
        for key in keys {
            if !db.tries(key) {
                continue;
            }
            let place = Place::before_pop(db, key, end);
            let popped = pop::<T>(db, key, end, count.unwrap_or(1))?;
            if popped.is_empty() {
                continue;
            }
            db.receipt = place.map(|place| place.receipt_of_pop(T::TYPE));
            return Ok(match count {
                Some(_) => array![key, Frame::Array(popped)],
                None => flatten([key.into()].into_iter().chain(popped)),
            });
        }
        db.wait(args, keys, T::TYPE, timeout_ms);
        Ok(Frame::NilArray)
    }
}

/// `BLPOP`, `BRPOP`, `BZPOPMIN` and `BZPOPMAX`.
pub fn blocking_pop<T: Queue>(args: &[Bytes], end: End) -> Parsed<impl Update> {
    let last = args.len() - 1;
    Ok(pop_first::<T>(args, &args[1..last], end, None, Some(timeout(&args[last])?)))
}

/// `LMPOP` and `ZMPOP`, and their blocking forms.
pub fn multi_pop<T: Queue>(args: &[Bytes], is_blocking: bool) -> Parsed<impl Update> {
    let mut options = Options(&args[1 + usize::from(is_blocking)..]);
    let keys = at_least(1, options.value()?, "ERR numkeys should be greater than 0")?;
    let (keys, end) = (options.values(keys)?, end(options.value()?, T::ENDS)?);
    let count = if options.flag("COUNT") {
        at_least(1, options.value()?, "ERR count should be greater than 0")?
    } else {
        1
    };
    options.end()?;
    let timeout_ms = is_blocking.then(|| timeout(&args[1])).transpose()?;
    Ok(pop_first::<T>(args, keys, end, Some(count), timeout_ms))
}
