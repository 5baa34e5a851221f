//! The commands that treat a string as bits. Bit 0 is the highest of the first byte.

mod bitfield;
mod bitop;
mod field;

use core::ops::Range;

pub use bitfield::{bitfield, bitfield_ro};
pub use bitop::bitop;
use field::{Field, parse_offset};

use super::string::substring;
use crate::command::prelude::*;

/// A string continues with zeros.
fn bit(string: &[u8], offset: usize) -> bool {
    let mask = 0x80 >> (offset % 8);
    string.get(offset / 8).is_some_and(|byte| byte & mask != 0)
}

/// `GETBIT key offset`
pub fn getbit(args: &[Bytes]) -> Parsed<impl Query> {
    let offset = parse_offset(&args[2])?;
    Ok(move |db: Reader| Ok(bit(db.bytes(&args[1])?, offset).into()))
}

/// `SETBIT key offset value`
pub fn setbit(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let offset = parse_offset(&args[2])?;
    let value = one_of(&args[3], [("0", 0), ("1", 1)])
        .map_err(|_| Frame::error("ERR bit is not an integer or out of range"))?;
    Ok(move |db: &mut Writer| {
        let old = bit(db.read().bytes(key)?, offset);
        let field = Field::bit(offset);
        db.check_length(field.bytes().end)?;
        field.set(db, key, value, Event::string("setbit"))?;
        Ok(old.into())
    })
}

/// What the ends of a range count.
#[derive(Clone, Copy)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn parse(argument: Option<&Bytes>) -> Parsed<Self> {
        let Some(argument) = argument else { return Ok(Unit::Byte) };
        one_of(argument, [("BYTE", Unit::Byte), ("BIT", Unit::Bit)])
    }

    fn bits(self) -> usize {
        match self {
            Unit::Byte => 8,
            Unit::Bit => 1,
        }
    }

    fn len(self, string: &[u8]) -> usize {
        string.len() * 8 / self.bits()
    }
}

/// A range of bits, divided so that its middle can be handled byte by byte.
struct Aligned {
    leading_bits: Range<usize>,
    bytes: Range<usize>,
    trailing_bits: Range<usize>,
}

impl Aligned {
    fn new(range: Range<usize>, unit: Unit) -> Self {
        let start = range.start * unit.bits();
        let end = range.end * unit.bits();
        let aligned_start = start.next_multiple_of(8).min(end);
        let aligned_end = (end / 8 * 8).max(aligned_start);
        Self {
            leading_bits: start..aligned_start,
            bytes: aligned_start / 8..aligned_end / 8,
            trailing_bits: aligned_end..end,
        }
    }
}

/// Whether a `BITCOUNT` has a start and no end, as Valkey allows.
pub fn lacks_end(args: &[Bytes]) -> bool {
    args.len() == 3
}

/// `BITCOUNT key [start [end [BYTE|BIT]]]`
pub fn bitcount(args: &[Bytes]) -> Parsed<impl Query> {
    let parse_range = move |db: Reader| match &args[2..] {
        [] => Ok((0, -1)),
        [start] if db.store.has_safeguards() => Ok((integer(start)?, -1)),
        [start, stop] | [start, stop, _] => Ok((integer(start)?, integer(stop)?)),
        _ => Err(SYNTAX_ERROR),
    };
    Ok(move |db: Reader| {
        // Redis 7.0 looks at the key first.
        if db.store.follows_redis_8() {
            parse_range(db)?;
            Unit::parse(args.get(4))?;
        }
        let Some(string) = db.string(&args[1])?.map(Record::value_slice) else {
            return Ok(Frame::Integer(0));
        };
        let (start, stop) = parse_range(db)?;
        // Redis 7.0 replies to this empty range before it parses the unit.
        let unit = if start < 0 && stop < start { Unit::Byte } else { Unit::parse(args.get(4))? };
        let Aligned { leading_bits, bytes, trailing_bits } =
            Aligned::new(substring(start, stop, unit.len(string)), unit);
        db.store.work.add_bytes(bytes.len());
        let in_bytes: usize = offload_if(bytes.len() >= LONG_BYTES, || {
            string[bytes].iter().map(|byte| byte.count_ones() as usize).sum()
        });
        let at_edges = leading_bits.chain(trailing_bits).filter(|at| bit(string, *at)).count();
        Ok((in_bytes + at_edges).into())
    })
}

/// `BITPOS key bit [start [end [BYTE|BIT]]]`
pub fn bitpos(args: &[Bytes]) -> Parsed<impl Query> {
    const NOT_FOUND: Frame = Frame::Integer(-1);
    let wanted = match integer(&args[2])? {
        0 => false,
        1 => true,
        _ => return Err(Frame::error("ERR The bit argument must be 1 or 0.")),
    };
    let parse_range = move || {
        ensure!(args.len() <= 6, SYNTAX_ERROR);
        let start = args.get(3).map_or(Ok(0), |start| integer(start))?;
        let unit = Unit::parse(args.get(5))?;
        let stop = args.get(4).map(|stop| integer(stop)).transpose()?;
        Ok((start, stop, unit))
    };
    Ok(move |db: Reader| {
        // Redis 7.0 looks at the key first.
        if db.store.follows_redis_8() {
            parse_range()?;
        }
        let Some(string) = db.string(&args[1])?.map(Record::value_slice) else {
            return Ok(if wanted { NOT_FOUND } else { Frame::Integer(0) });
        };
        let (start, stop, unit) = parse_range()?;
        let len = unit.len(string);
        // A `stop` before the string means its first element.
        let range = ranks(start, stop.unwrap_or(-1).max(-(len as i64)), len);
        // Without an end the string counts as padded with zeros.
        let finds_padding = !wanted && stop.is_none() && !range.is_empty();
        Ok(match find_bit(db, string, Aligned::new(range, unit), wanted) {
            Some(offset) => offset.into(),
            None if finds_padding => (string.len() * 8).into(),
            None => NOT_FOUND,
        })
    })
}

fn find_bit(db: Reader, string: &[u8], range: Aligned, wanted: bool) -> Option<usize> {
    let Aligned { leading_bits, bytes, trailing_bits } = range;
    let skipped = if wanted { 0 } else { u8::MAX };
    let found_byte =
        offload_if(bytes.len() >= LONG_BYTES, || bytes.clone().find(|at| string[*at] != skipped));
    db.store.work.add_bytes(found_byte.unwrap_or(bytes.end) - bytes.start);
    let later_bits = found_byte.map_or(trailing_bits, |at| at * 8..at * 8 + 8);
    leading_bits.chain(later_bits).find(|at| bit(string, *at) == wanted)
}
