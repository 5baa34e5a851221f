//! The library `struct`, with the sizes and the byte order of x86-64 as its defaults.

use mlua::{MultiValue, Result, Table, Value};

use super::RESULTS_MAX;
use crate::native::{Call, Context, as_number, canonical, fail, to_unsigned};

const INTEGER_BYTES_MAX: usize = 32;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    context.define(table, "pack", pack)?;
    context.define(table, "unpack", unpack)?;
    context.define(table, "size", |call| {
        let mut size = 0usize;
        for_each_field(call, |field| {
            call.require(field.letter != b's', 1, "option 's' has no fixed size")?;
            call.require(
                field.letter != b'c' || field.size > 0,
                1,
                "option 'c0' has no fixed size",
            )?;
            size = size.next_multiple_of(field.alignment) + field.size;
            Ok(())
        })?;
        Ok(size)
    })
}

struct Field {
    letter: u8,
    size: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    fn write(&self, number: f64, out: &mut Vec<u8>) {
        let bits = match self.letter {
            b'f' if number.is_nan() => 0xffc0_0000,
            b'f' => (number as f32).to_bits().into(),
            b'd' => canonical(number).to_bits(),
            _ => to_unsigned(number),
        };
        let start = out.len();
        out.extend(bits.to_le_bytes());
        out.resize(start + self.size, 0);
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    fn read(&self, bytes: &[u8]) -> f64 {
        let add = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        let bits =
            if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rfold(0, add) };
        let unused = 64 - 8 * self.size.clamp(1, 8);
        canonical(match self.letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            b'a'.. => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        })
    }
}

fn for_each_field(call: &Call, mut visit: impl FnMut(Field) -> Result<()>) -> Result<()> {
    let format = call.bytes(1)?;
    call.charge(4 * format.len())?;
    let (mut rest, mut is_big_endian, mut alignment_max) = (&format[..], false, 1);
    while let Some(&letter @ 1..) = rest.split_off_first() {
        let size = match letter {
            b' ' => continue,
            b'<' | b'>' => {
                is_big_endian = letter == b'>';
                continue;
            }
            b'!' => {
                alignment_max = take_number(&mut rest, 8)?;
                if !alignment_max.is_power_of_two() {
                    return fail(format_args!("alignment {alignment_max} is not a power of 2"));
                }
                continue;
            }
            b's' => 0,
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => take_number(&mut rest, 1)?,
            b'i' | b'I' => match take_number(&mut rest, 4)? {
                size @ ..=INTEGER_BYTES_MAX => size,
                size => {
                    return fail(format_args!("integral size {size} is larger than limit of 32"));
                }
            },
            _ => {
                return call.bad(1, format_args!("invalid format option '{}'", char::from(letter)));
            }
        };
        let alignment = if letter == b'c' { 1 } else { size.clamp(1, alignment_max) };
        visit(Field { letter, size, alignment, is_big_endian })?;
    }
    Ok(())
}

fn take_number(format: &mut &[u8], default: usize) -> Result<usize> {
    let mut number = None;
    while let [digit @ b'0'..=b'9', rest @ ..] = *format {
        (number, *format) = (Some(10 * number.unwrap_or(0) + usize::from(digit - b'0')), rest);
        if number > Some(i32::MAX as usize) {
            return fail("integral size overflow");
        }
    }
    Ok(number.unwrap_or(default))
}

fn pack(call: &Call) -> Result<Value> {
    let (mut out, mut position) = (Vec::new(), 1);
    for_each_field(call, |field| {
        out.resize(out.len().next_multiple_of(field.alignment), 0);
        if field.letter == b'x' {
            return call.append(&mut out, &[0]);
        }
        position += 1;
        if !matches!(field.letter, b'c' | b's') {
            return call.number(position).map(|number| field.write(number, &mut out));
        }
        let string = call.bytes(position)?;
        call.require(string.len() >= field.size, position + 1, "string too short")?;
        call.append(&mut out, if field.size == 0 { &string } else { &string[..field.size] })?;
        out.extend((field.letter == b's').then_some(0));
        Ok(())
    })?;
    call.string(out)
}

fn unpack(call: &Call) -> Result<MultiValue> {
    let (data, start) = (call.bytes(2)?, call.integer_or(3, 1)?);
    call.require(start > 0, 3, "offset must be 1 or greater")?;
    let (mut values, mut at) = (MultiValue::new(), start as usize - 1);
    for_each_field(call, |field| {
        if values.len() == RESULTS_MAX {
            return fail("stack overflow (too many results)");
        }
        at = at.next_multiple_of(field.alignment);
        let Some(rest) = data.get(at..) else { return call.bad(2, "data string too short") };
        let size = match (field.letter, field.size) {
            (b's', _) => match memchr::memchr(0, rest) {
                Some(length) => length + 1,
                None => return call.grow(0, rest.len()).and(fail("unfinished string in data")),
            },
            (b'c', 0) => match values.pop_back().as_ref().and_then(as_number) {
                Some(size) => to_unsigned(size) as usize,
                None => return fail("format 'c0' needs a previous size"),
            },
            (_, size) => size,
        };
        let Some(bytes) = rest.get(..size) else { return call.bad(2, "data string too short") };
        at += size;
        values.push_back(match field.letter {
            b'x' => return Ok(()),
            b'c' => call.string(bytes)?,
            b's' => call.string(&bytes[..size - 1])?,
            _ => Value::Number(field.read(bytes)),
        });
        Ok(())
    })?;
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}
