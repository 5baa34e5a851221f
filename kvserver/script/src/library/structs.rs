//! The library `struct`, with the sizes and the byte order of x86-64 as its defaults.

use mlua::{MultiValue, Result, Table, Value};

use super::RESULTS_MAX;
use crate::native::{Call, Context, as_number, canonical, raise, to_unsigned};

const INTEGER_BYTES_MAX: usize = 32;
/// The cost of each byte of a format.
const FORMAT_BYTE_STEPS: usize = 4;
/// [`NAN`](crate::native::NAN) as a float. A cast may give any NaN.
const FLOAT_NAN_BITS: u64 = 0xffc0_0000;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    context.define(table, "pack", pack)?;
    context.define(table, "unpack", unpack)?;
    context.define(table, "size", size)
}

#[derive(Clone, Copy)]
enum Kind {
    /// `x`: one byte without a value.
    Padding,
    Number(NumberKind),
    /// `cN`.
    FixedString,
    /// `c0`: all of a string when packing, and as many bytes as the previous value when unpacking.
    CountedString,
    /// `s`: a string that ends with a NUL.
    TerminatedString,
}

#[derive(Clone, Copy)]
enum NumberKind {
    Signed,
    Unsigned,
    Float,
    Double,
}

struct Field {
    kind: Kind,
    /// In bytes. It is 0 for a string whose size depends on the data.
    size: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    /// Appends a number. An integer of more than 8 bytes is extended with zeros.
    fn write(&self, kind: NumberKind, number: f64, out: &mut Vec<u8>) {
        let bits = match kind {
            NumberKind::Float if number.is_nan() => FLOAT_NAN_BITS,
            NumberKind::Float => (number as f32).to_bits().into(),
            NumberKind::Double => canonical(number).to_bits(),
            NumberKind::Signed | NumberKind::Unsigned => to_unsigned(number),
        };
        let start = out.len();
        out.extend(bits.to_le_bytes());
        out.resize(start + self.size, 0);
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    /// Of an integer, only the lowest 8 bytes count.
    fn read(&self, kind: NumberKind, bytes: &[u8]) -> f64 {
        let add = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        let bits =
            if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rfold(0, add) };
        canonical(match kind {
            NumberKind::Float => f32::from_bits(bits as u32).into(),
            NumberKind::Double => f64::from_bits(bits),
            NumberKind::Unsigned => bits as f64,
            NumberKind::Signed => {
                // The two shifts extend the sign.
                let unused_bits = 64 - 8 * self.size.clamp(1, 8);
                ((bits << unused_bits) as i64 >> unused_bits) as f64
            }
        })
    }
}

/// Reads a format one field at a time, so that errors come in the order in which Redis finds them.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment_max: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call, text: &'a [u8]) -> Result<Self> {
        call.charge(FORMAT_BYTE_STEPS * text.len())?;
        Ok(Self { call, rest: text, is_big_endian: false, alignment_max: 1 })
    }

    fn next_field(&mut self) -> Result<Option<Field>> {
        loop {
            match self.rest.split_off_first() {
                None | Some(b'\0') => return Ok(None),
                Some(b' ') => {}
                Some(b'<') => self.is_big_endian = false,
                Some(b'>') => self.is_big_endian = true,
                Some(b'!') => self.alignment_max = self.take_alignment()?,
                Some(&letter) => return self.field(letter).map(Some),
            }
        }
    }

    fn field(&mut self, letter: u8) -> Result<Field> {
        let integer = Kind::Number(if letter.is_ascii_lowercase() {
            NumberKind::Signed
        } else {
            NumberKind::Unsigned
        });
        let (kind, size) = match letter {
            b'x' => (Kind::Padding, 1),
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => (integer, self.take_integer_size()?),
            b'f' => (Kind::Number(NumberKind::Float), 4),
            b'd' => (Kind::Number(NumberKind::Double), 8),
            b's' => (Kind::TerminatedString, 0),
            b'c' => match self.take_number_or(1)? {
                0 => (Kind::CountedString, 0),
                size => (Kind::FixedString, size),
            },
            _ => {
                let letter = char::from(letter);
                return self.call.bad_argument(1, format_args!("invalid format option '{letter}'"));
            }
        };
        let alignment = match kind {
            Kind::Number(_) => size.clamp(1, self.alignment_max),
            _ => 1,
        };
        Ok(Field { kind, size, alignment, is_big_endian: self.is_big_endian })
    }

    fn take_alignment(&mut self) -> Result<usize> {
        let alignment = self.take_number_or(8)?;
        if !alignment.is_power_of_two() {
            return raise(format_args!("alignment {alignment} is not a power of 2"));
        }
        Ok(alignment)
    }

    fn take_integer_size(&mut self) -> Result<usize> {
        let size = self.take_number_or(4)?;
        if size > INTEGER_BYTES_MAX {
            return raise(format_args!(
                "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
            ));
        }
        Ok(size)
    }

    fn take_number_or(&mut self, default: usize) -> Result<usize> {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return Ok(default);
        }
        let mut number = 0;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            number = 10 * number + usize::from(digit - b'0');
            if number > i32::MAX as usize {
                return raise("integral size overflow");
            }
            self.rest = rest;
        }
        Ok(number)
    }
}

/// `struct.size(format)`.
fn size(call: &Call) -> Result<usize> {
    let text = call.bytes(1)?;
    let mut format = Format::new(call, &text)?;
    let mut size = 0usize;
    while let Some(field) = format.next_field()? {
        match field.kind {
            Kind::TerminatedString => return call.bad_argument(1, "option 's' has no fixed size"),
            Kind::CountedString => return call.bad_argument(1, "option 'c0' has no fixed size"),
            _ => size = size.next_multiple_of(field.alignment) + field.size,
        }
    }
    Ok(size)
}

/// `struct.pack(format, value...)`.
fn pack(call: &Call) -> Result<Value> {
    let packed = pack_fields(call)?;
    call.string(packed)
}

fn pack_fields(call: &Call) -> Result<Vec<u8>> {
    let text = call.bytes(1)?;
    let mut format = Format::new(call, &text)?;
    let mut out = Vec::new();
    // Of the next value among the arguments.
    let mut position = 2;
    while let Some(field) = format.next_field()? {
        out.resize(out.len().next_multiple_of(field.alignment), 0);
        match field.kind {
            Kind::Padding => {
                call.append(&mut out, &[0])?;
                continue;
            }
            Kind::Number(kind) => field.write(kind, call.number(position)?, &mut out),
            Kind::FixedString => {
                let string = call.bytes(position)?;
                // Redis's message names the following argument.
                call.require(string.len() >= field.size, position + 1, "string too short")?;
                call.append(&mut out, &string[..field.size])?;
            }
            Kind::CountedString => call.append(&mut out, &call.bytes(position)?)?,
            Kind::TerminatedString => {
                call.append(&mut out, &call.bytes(position)?)?;
                out.push(0);
            }
        }
        position += 1;
    }
    Ok(out)
}

/// `struct.unpack(format, data [, start])` returns the values, then the position after them.
fn unpack(call: &Call) -> Result<MultiValue> {
    let data = call.bytes(2)?;
    let start = call.integer_or(3, 1)?;
    call.require(start > 0, 3, "offset must be 1 or greater")?;
    let text = call.bytes(1)?;
    let mut format = Format::new(call, &text)?;
    let mut values = MultiValue::new();
    let mut at = start as usize - 1;
    while let Some(field) = format.next_field()? {
        if values.len() == RESULTS_MAX {
            return raise("stack overflow (too many results)");
        }
        at = at.next_multiple_of(field.alignment);
        let Some(rest) = data.get(at..) else {
            return call.bad_argument(2, "data string too short");
        };
        let size = match field.kind {
            Kind::TerminatedString => terminated_size(call, rest)?,
            Kind::CountedString => pop_size(&mut values)?,
            _ => field.size,
        };
        let Some(bytes) = rest.get(..size) else {
            return call.bad_argument(2, "data string too short");
        };
        at += size;
        values.push_back(match field.kind {
            Kind::Padding => continue,
            Kind::Number(kind) => Value::Number(field.read(kind, bytes)),
            Kind::FixedString | Kind::CountedString => call.string(bytes)?,
            Kind::TerminatedString => call.string(&bytes[..size - 1])?,
        });
    }
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}

/// Returns the size of the string that `data` starts with, including its NUL.
fn terminated_size(call: &Call, data: &[u8]) -> Result<usize> {
    let Some(length) = memchr::memchr(0, data) else {
        // Otherwise the copy of the string pays for the search.
        call.charge_bytes(0, data.len())?;
        return raise("unfinished string in data");
    };
    Ok(length + 1)
}

/// Removes the latest value, which is the size for `c0`.
fn pop_size(values: &mut MultiValue) -> Result<usize> {
    match values.pop_back().as_ref().and_then(as_number) {
        Some(size) => Ok(to_unsigned(size) as usize),
        None => raise("format 'c0' needs a previous size"),
    }
}
