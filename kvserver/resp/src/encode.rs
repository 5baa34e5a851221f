//! Writes frames.

use std::io::{self, Write};

use crate::{Aggregate, Frame, Protocol, format_double, format_short};

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Resp2,
    Resp3,
    /// RESP3 with the absent array of RESP2.
    Lossless,
}

impl Frame {
    /// Writes the frame in `protocol`.
    ///
    /// # Errors
    /// The errors of `out`.
    ///
    /// # Blocking
    /// As `out` does. A large string is written in one piece.
    pub fn write_to(&self, protocol: Protocol, out: &mut impl Write) -> io::Result<()> {
        self.write(if protocol == Protocol::Resp2 { Form::Resp2 } else { Form::Resp3 }, out)
    }

    /// Appends the frame to `out` in `protocol`.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        // Writing to memory cannot fail.
        let _ = self.write_to(protocol, out);
    }

    /// Appends the frame so that [`Frame::decode`] restores its form in both protocols.
    pub fn encode_lossless(&self, out: &mut Vec<u8>) {
        let _ = self.write(Form::Lossless, out);
    }

    fn write(&self, form: Form, out: &mut impl Write) -> io::Result<()> {
        let is_resp2 = form == Form::Resp2;
        let header = |out: &mut _, kind, items: usize| match kind {
            _ if is_resp2 => number(out, b'*', items as i64),
            b'%' => number(out, kind, items as i64 / 2),
            _ => number(out, kind, items as i64),
        };
        let sequence = |out: &mut _, kind, items: &[Frame]| {
            header(out, kind, items.len())?;
            items.iter().try_for_each(|item| item.write(form, out))
        };
        match self {
            Frame::Status(text) => line(out, b'+', text),
            Frame::Error(text) => line(out, b'-', text),
            Frame::Integer(integer) => number(out, b':', *integer),
            Frame::Bulk(bytes) => string(out, b'$', bytes),
            Frame::Nil if is_resp2 => out.write_all(b"$-1\r\n"),
            Frame::NilArray if form != Form::Resp3 => out.write_all(b"*-1\r\n"),
            Frame::Nil | Frame::NilArray => out.write_all(b"_\r\n"),
            Frame::Array(items) => sequence(out, b'*', items),
            Frame::Set(items) => sequence(out, b'~', items),
            Frame::Push(items) => sequence(out, b'>', items),
            Frame::Map(pairs) => {
                header(out, b'%', 2 * pairs.len())?;
                pairs
                    .iter()
                    .flat_map(|(key, value)| [key, value])
                    .try_for_each(|item| item.write(form, out))
            }
            Frame::Double(double) if is_resp2 => {
                string(out, b'$', format_short(*double).as_bytes())
            }
            // Snapshots store replies, so this text must be equal in all releases.
            Frame::Double(double) if form == Form::Lossless => {
                line(out, b',', &format_double(*double))
            }
            Frame::Double(double) => line(out, b',', &format_short(*double)),
            Frame::Boolean(truth) if is_resp2 => number(out, b':', (*truth).into()),
            Frame::Boolean(truth) => line(out, b'#', if *truth { "t" } else { "f" }),
            Frame::BigNumber(digits) if is_resp2 => string(out, b'$', digits.as_bytes()),
            Frame::BigNumber(digits) => line(out, b'(', digits),
            Frame::Verbatim(bytes) if is_resp2 => {
                string(out, b'$', bytes.get(4..).unwrap_or_default())
            }
            Frame::Verbatim(bytes) => string(out, b'=', bytes),
            Frame::Bulks(aggregate, bulks) => {
                let kind = match aggregate {
                    Aggregate::Array => b'*',
                    Aggregate::Set => b'~',
                    Aggregate::Map => b'%',
                };
                header(out, kind, bulks.count)?;
                out.write_all(&bulks.encoded)
            }
        }
    }
}

fn string(out: &mut impl Write, kind: u8, bytes: &[u8]) -> io::Result<()> {
    number(out, kind, bytes.len() as i64)?;
    out.write_all(bytes)?;
    out.write_all(b"\r\n")
}

/// A line break becomes a space: in a quoted argument it would let a client forge replies.
fn line(out: &mut impl Write, kind: u8, text: &str) -> io::Result<()> {
    out.write_all(&[kind])?;
    if text.bytes().any(|byte| matches!(byte, b'\r' | b'\n')) {
        out.write_all(text.replace(['\r', '\n'], " ").as_bytes())?;
    } else {
        out.write_all(text.as_bytes())?;
    }
    out.write_all(b"\r\n")
}

fn number(out: &mut impl Write, kind: u8, number: i64) -> io::Result<()> {
    let digit = |digit: i64| b'0' + digit as u8;
    // Most lengths and counts are short, and then take one write of a constant size.
    match number {
        0..10 => out.write_all(&[kind, digit(number), b'\r', b'\n']),
        10..100 => out.write_all(&[kind, digit(number / 10), digit(number % 10), b'\r', b'\n']),
        _ => {
            out.write_all(&[kind])?;
            out.write_all(itoa::Buffer::new().format(number).as_bytes())?;
            out.write_all(b"\r\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_numbers_are_decimal() {
        for integer in (-101..=101).chain([i64::MIN, i64::MAX]) {
            let mut out = Vec::new();
            Frame::Integer(integer).encode(Protocol::Resp2, &mut out);
            assert_eq!(out, format!(":{integer}\r\n").as_bytes());
        }
    }
}
