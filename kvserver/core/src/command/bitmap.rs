//! The commands that treat a string as bits. Bit 0 is the highest of the first byte.

use core::ops::Range;

use super::collection::TOO_LARGE;
use super::prelude::*;
use super::string::substring;

/// Parses a bit offset. With a width, `#n` is the offset of the n-th field.
fn offset(argument: &[u8], width: Option<usize>) -> Parsed<usize> {
    let (digits, factor) = argument.strip_prefix(b"#").zip(width).unwrap_or((argument, 1));
    let offset = parse_integer(digits)
        .and_then(|number| u32::try_from(number.checked_mul(factor as i64)?).ok());
    Ok(offset.ok_or(Frame::error("ERR bit offset is not an integer or out of range"))? as usize)
}

fn bit(string: &[u8], offset: usize) -> bool {
    string.get(offset / 8).is_some_and(|byte| byte & 0x80 >> (offset % 8) != 0)
}

/// An integer of up to 64 bits within a string.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    width: usize,
    is_signed: bool,
}

impl Field {
    fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    fn values(self) -> Range<i128> {
        let min = if self.is_signed { -1 << (self.width - 1) } else { 0 };
        min..min + (1 << self.width)
    }

    fn wrap(self, value: i128) -> i128 {
        (value - self.values().start).rem_euclid(1 << self.width) + self.values().start
    }

    /// Returns the bytes that hold the field as a number, and the bits in it below the field.
    fn window(self, string: &[u8]) -> (i128, usize) {
        let window = self
            .bytes()
            .fold(0, |window, at| window << 8 | i128::from(string.get(at).copied().unwrap_or(0)));
        (window, self.bytes().end * 8 - self.offset - self.width)
    }

    fn get(self, string: &[u8]) -> i128 {
        let (window, shift) = self.window(string);
        self.wrap(window >> shift)
    }

    /// Returns whether the string has changed.
    fn set(self, db: &mut Writer, key: &[u8], value: i128, event: Event) -> Parsed<bool> {
        let string = db.read().bytes(key)?;
        let (old, shift) = self.window(string);
        let mask = ((1 << self.width) - 1) << shift;
        let new = (old & !mask) | (value << shift & mask);
        let changes = new != old || string.len() < self.bytes().end;
        if changes {
            let bytes = &new.to_be_bytes()[16 - self.bytes().len()..];
            db.store.patch(key, self.bytes().start, bytes, event, db.now_ms);
        }
        Ok(changes)
    }
}

pub fn getbit(args: &[Bytes]) -> Parsed<impl Query> {
    let offset = offset(&args[2], None)?;
    Ok(move |db: Reader| Ok(bit(db.bytes(&args[1])?, offset).into()))
}

pub fn setbit(args: &[Bytes]) -> Parsed<impl Update> {
    let field = Field { offset: offset(&args[2], None)?, width: 1, is_signed: false };
    ensure!(args[3] == "0" || args[3] == "1", "ERR bit is not an integer or out of range");
    Ok(move |db: &mut Writer| {
        let old = bit(db.read().bytes(&args[1])?, field.offset);
        db.check_length(field.bytes().end)?;
        field.set(db, &args[1], (args[3] == "1").into(), Event::string("setbit"))?;
        Ok(old.into())
    })
}

/// Returns the bits in a unit of a range.
fn unit(argument: Option<&Bytes>) -> Parsed<usize> {
    match argument.map(|unit| keyword(unit)).as_deref() {
        None | Some("BYTE") => Ok(8),
        Some("BIT") => Ok(1),
        _ => Err(SYNTAX_ERROR),
    }
}

/// Divides bits into those before the first whole byte, the whole bytes, and those after them.
fn align(units: Range<usize>, unit: usize) -> [Range<usize>; 3] {
    let (start, end) = (units.start * unit, units.end * unit);
    let first = start.next_multiple_of(8).min(end);
    let last = (end / 8 * 8).max(first);
    [start..first, first / 8..last / 8, last..end]
}

pub fn bitcount(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(string) = db.string(&args[1])?.map(Record::value_slice) else {
            return Ok(Frame::Integer(0));
        };
        let (start, stop) = match &args[2..] {
            [] => (0, -1),
            [start, stop] | [start, stop, _] => (integer(start)?, integer(stop)?),
            _ => return Err(SYNTAX_ERROR),
        };
        let unit = if start < 0 && stop < start { 8 } else { unit(args.get(4))? };
        let [before, bytes, after] = align(substring(start, stop, string.len() * 8 / unit), unit);
        db.store.work.add_bytes(bytes.len());
        let whole: usize = offload_if(bytes.len() >= LONG_BYTES, || {
            string[bytes].iter().map(|byte| byte.count_ones() as usize).sum()
        });
        Ok((whole + before.chain(after).filter(|at| bit(string, *at)).count()).into())
    })
}

pub fn bitpos(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(matches!(integer(&args[2])?, 0 | 1), "ERR The bit argument must be 1 or 0.");
    let wanted = args[2] == "1";
    Ok(move |db: Reader| {
        let Some(string) = db.string(&args[1])?.map(Record::value_slice) else {
            return Ok(Frame::Integer(-i64::from(wanted)));
        };
        ensure!(args.len() <= 6, SYNTAX_ERROR);
        let number =
            |at: usize, default| args.get(at).map_or(Ok(default), |number| integer(number));
        let (start, unit, stop) = (number(3, 0)?, unit(args.get(5))?, number(4, -1)?);
        let len = string.len() * 8 / unit;
        let units = ranks(start, stop.max(-(len as i64)), len);
        // Without an end the string counts as padded with zeros.
        let padding = (args.len() < 5 && !units.is_empty()).then_some(string.len() * 8);
        let [before, mut bytes, after] = align(units, unit);
        let skipped = if wanted { 0 } else { u8::MAX };
        let first = bytes.start;
        let byte =
            offload_if(bytes.len() >= LONG_BYTES, || bytes.find(|at| string[*at] != skipped));
        db.store.work.add_bytes(byte.unwrap_or(bytes.end) - first);
        let mut candidates =
            before.chain(byte.map_or(after, |at| at * 8..at * 8 + 8)).chain(padding);
        Ok(candidates.find(|at| bit(string, *at) == wanted).map_or(Frame::Integer(-1), Frame::from))
    })
}

pub fn bitop(args: &[Bytes]) -> Parsed<impl Update> {
    type Combine = fn(&mut [u8], &[u8]);
    let (initial, combine): (u8, Combine) = match &*keyword(&args[1]) {
        "AND" => (u8::MAX, |result, source| {
            result.iter_mut().zip(source).for_each(|(result, byte)| *result &= byte);
            result[source.len()..].fill(0);
        }),
        "OR" => (0, |result, source| {
            result.iter_mut().zip(source).for_each(|(result, byte)| *result |= byte)
        }),
        "NOT" if args.len() > 4 => {
            return Err(Frame::error("ERR BITOP NOT must be called with a single source key."));
        }
        operation @ ("XOR" | "NOT") => {
            (if operation == "NOT" { u8::MAX } else { 0 }, |result, source| {
                result.iter_mut().zip(source).for_each(|(result, byte)| *result ^= byte);
            })
        }
        _ => return Err(SYNTAX_ERROR),
    };
    Ok(move |db: &mut Writer| {
        let sources: Vec<&[u8]> =
            args[3..].iter().map(|key| db.read().bytes(key)).collect::<Result<_, _>>()?;
        let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
        db.store.work.add_bytes(length * sources.len());
        let result = offload_if(length * sources.len() >= LONG_BYTES, || {
            let mut result = vec![initial; length];
            sources.iter().for_each(|source| combine(&mut result, source));
            result
        });
        if length == 0 {
            _ = db.delete(&args[2])
        } else {
            offload_if(length >= LONG_BYTES, || db.store.set(&args[2], &result, None))
        }
        Ok(length.into())
    })
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// `SET` or `INCRBY` of `BITFIELD`.
struct Assignment {
    is_increment: bool,
    operand: i64,
    overflow: Overflow,
}

fn operations(args: &[Bytes]) -> Parsed<Vec<(Field, Option<Assignment>)>> {
    let (mut operations, mut overflow, mut options) =
        (Vec::new(), Overflow::Wrap, Options(&args[2..]));
    while let Some(option) = options.keyword() {
        let operands = match &*option {
            "GET" => options.values(2)?,
            "SET" | "INCRBY" => options.values(3)?,
            "OVERFLOW" => {
                overflow = match &*keyword(options.value()?) {
                    "WRAP" => Overflow::Wrap,
                    "SAT" => Overflow::Saturate,
                    "FAIL" => Overflow::Fail,
                    _ => return Err(Frame::error("ERR Invalid OVERFLOW type specified")),
                };
                continue;
            }
            _ => return Err(SYNTAX_ERROR),
        };
        let (is_signed, width) =
            match operands[0].split_first().map(|(sign, width)| (sign, parse_integer(width))) {
                Some((b'i', Some(width @ 1..=64))) => (true, width as usize),
                Some((b'u', Some(width @ 1..=63))) => (false, width as usize),
                _ => return Err(INVALID_TYPE),
            };
        let field = Field { offset: offset(&operands[1], Some(width))?, width, is_signed };
        let operand = operands.get(2).map(|operand| integer(operand)).transpose()?;
        let assign = |operand| Assignment { is_increment: &*option == "INCRBY", operand, overflow };
        operations.push((field, operand.map(assign)));
    }
    Ok(operations)
}

const INVALID_TYPE: Frame = Frame::error(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

pub fn bitfield_ro(args: &[Bytes]) -> Parsed<impl Query> {
    let operations = operations(args)?;
    ensure!(
        operations.iter().all(|(_, assignment)| assignment.is_none()),
        "ERR BITFIELD_RO only supports the GET subcommand"
    );
    Ok(move |db: Reader| {
        let string = db.bytes(&args[1])?;
        Ok(Frame::array(operations.iter().map(|(field, _)| field.get(string) as i64)))
    })
}

pub fn bitfield(args: &[Bytes]) -> Parsed<impl Update> {
    let (key, operations) = (&args[1], operations(args)?);
    Ok(move |db: &mut Writer| {
        db.read().string(key)?;
        // Each operation looks up the key, and enters the change log with a copy of it.
        ensure!(!db.read().is_excessive(key.len() * operations.len()), TOO_LARGE);
        let mut written = operations.iter().filter(|(_, assignment)| assignment.is_some());
        written.try_for_each(|(field, _)| db.check_length(field.bytes().end))?;
        let (mut replies, mut is_changed) = (Vec::new(), false);
        for (field, assignment) in operations {
            let old = field.get(db.read().bytes(key)?);
            let Some(Assignment { is_increment, operand, overflow }) = assignment else {
                replies.push(Some(old as i64));
                continue;
            };
            let exact = match (is_increment, field.is_signed) {
                (true, _) => old + i128::from(operand),
                (false, true) => operand.into(),
                (false, false) => (operand as u64).into(),
            };
            let new = match overflow {
                Overflow::Wrap => Some(field.wrap(exact)),
                Overflow::Saturate => {
                    Some(exact.clamp(field.values().start, field.values().end - 1))
                }
                Overflow::Fail => field.values().contains(&exact).then_some(exact),
            };
            is_changed |= field.set(db, key, new.unwrap_or(old), Event::silent("setbit"))?;
            replies.push(new.map(|new| if is_increment { new } else { old } as i64));
        }
        if is_changed {
            db.store.notify(key, Event::string("setbit"));
        }
        Ok(Frame::array(replies))
    })
}
