//! The usual forms of `string.format`. `lua/standard.lua` has the others, and all errors.

use std::io::Write;

use mlua::{Result, Value};

use crate::native::{Call, as_number};

/// Numbers below it have at most 14 digits, which is what `%s` prints of an integer.
const INTEGER_END: f64 = 1e14;
/// For each digit of `%f`, which is computed exactly.
const DIGIT_STEPS: usize = 10;

/// What follows a `%`.
struct Conversion {
    /// The flag `-` or `0`.
    flag: Option<u8>,
    width: usize,
    precision: Option<usize>,
    letter: u8,
}

impl Conversion {
    fn take(rest: &mut &[u8]) -> Option<Self> {
        let flag = take_if(rest, |byte| matches!(byte, b'-' | b'0'));
        // That would be a second flag.
        if rest.starts_with(b"0") {
            return None;
        }
        let width = take_number(rest);
        let precision = take_if(rest, |byte| *byte == b'.').map(|_| take_number(rest));
        Some(Self { flag, width, precision, letter: *rest.split_off_first()? })
    }

    /// Appends `value` without padding. Returns `None` for an unusual form or value.
    fn write(&self, value: &Value, out: &mut Vec<u8>) -> Option<()> {
        if let (b's', Value::String(text)) = (self.letter, value) {
            let text = text.as_bytes();
            let is_usual = self.precision.is_none() && memchr::memchr(0, &text).is_none();
            return (is_usual && self.flag != Some(b'0')).then(|| out.extend_from_slice(&text));
        }
        let number = as_number(value).filter(|number| number.abs() < INTEGER_END)?;
        let is_unsigned = number.is_sign_positive();
        let integer = number as i64;
        match (self.letter, self.precision) {
            // Zeros would belong behind the sign.
            _ if self.flag == Some(b'0') && (!is_unsigned || self.letter == b's') => None,
            (b'd' | b'i', None) => write!(out, "{integer}").ok(),
            (b's', None) if is_unsigned && integer as f64 == number => {
                write!(out, "{integer}").ok()
            }
            (b'x', None) if is_unsigned => write!(out, "{integer:x}").ok(),
            (b'f', precision) => write!(out, "{number:.*}", precision.unwrap_or(6)).ok(),
            _ => None,
        }
    }

    /// Pads what `out` has from `start` on.
    fn pad(&self, start: usize, out: &mut Vec<u8>) {
        let missing = self.width.saturating_sub(out.len() - start);
        out.resize(out.len() + missing, if self.flag == Some(b'0') { b'0' } else { b' ' });
        if self.flag != Some(b'-') {
            out[start..].rotate_right(missing);
        }
    }
}

fn take_if(rest: &mut &[u8], accept: fn(&u8) -> bool) -> Option<u8> {
    rest.first().filter(|byte| accept(byte))?;
    rest.split_off_first().copied()
}

/// Lua allows two digits.
fn take_number(rest: &mut &[u8]) -> usize {
    let digits = (0..2).map_while(|_| take_if(rest, u8::is_ascii_digit));
    digits.fold(0, |number, digit| 10 * number + usize::from(digit - b'0'))
}

/// `format(template, value...)` returns nil if the call is not of a usual form.
pub(super) fn format(call: &Call) -> Result<Value> {
    let Value::String(template) = call.value(1) else { return Ok(Value::Nil) };
    let template = template.as_bytes();
    let mut rest = &template[..];
    let mut out = Vec::with_capacity(64);
    let mut position = 1;
    while let Some(percent) = memchr::memchr(b'%', rest) {
        call.append(&mut out, &rest[..percent])?;
        rest = &rest[percent + 1..];
        if let Some(percent) = take_if(&mut rest, |byte| *byte == b'%') {
            out.push(percent);
            continue;
        }
        position += 1;
        let start = out.len();
        let Some(conversion) = Conversion::take(&mut rest) else { return Ok(Value::Nil) };
        if conversion.write(call.value(position), &mut out).is_none() {
            return Ok(Value::Nil);
        }
        conversion.pad(start, &mut out);
        call.charge(DIGIT_STEPS * conversion.precision.unwrap_or(0))?;
        call.charge_bytes(start, out.len() - start)?;
    }
    call.append(&mut out, rest)?;
    call.string(out)
}
