//! Turns the CBOR in which Redis 8.8 stores a document into JSON text.
//!
//! Redis writes only definite lengths, and an array of numbers as a typed array of RFC 8746. The
//! text has the exact value of each number, so nothing is lost.

use std::io::Write;

// The major types.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

/// Redis reads no deeper document.
const DEPTH_MAX: usize = 128;

/// Returns `None` if `cbor` is malformed, or the text would exceed `bytes_max`.
pub(super) fn to_text(cbor: &[u8], bytes_max: u64) -> Option<Vec<u8>> {
    let mut converter = Converter { rest: cbor, out: Vec::new(), bytes_max };
    converter.value(DEPTH_MAX)?;
    converter.rest.is_empty().then_some(converter.out)
}

/// How the bits of a number are read.
#[derive(Clone, Copy)]
enum Kind {
    Unsigned,
    Signed,
    Float,
    /// The upper half of an `f32`.
    BrainFloat,
}

struct Converter<'a> {
    rest: &'a [u8],
    out: Vec<u8>,
    bytes_max: u64,
}

/// The beginning of an item.
struct Head {
    major: u8,
    argument: u64,
    /// How many bytes the argument takes after the first.
    argument_bytes: usize,
}

impl<'a> Converter<'a> {
    fn head(&mut self) -> Option<Head> {
        let first = *self.rest.split_off_first()?;
        let (major, short) = (first >> 5, first & 0x1f);
        let (start, argument_bytes) = match short {
            ..24 => (short.into(), 0),
            24..28 => (0, 1 << (short - 24)),
            _ => return None,
        };
        let bytes = self.rest.split_off(..argument_bytes)?;
        let argument = bytes.iter().fold(start, |high, low| high << 8 | u64::from(*low));
        Some(Head { major, argument, argument_bytes })
    }

    fn string(&mut self, major: u8) -> Option<&'a [u8]> {
        let length = self.head().filter(|head| head.major == major)?.argument;
        self.rest.split_off(..length.try_into().ok()?)
    }

    fn value(&mut self, depth_max: usize) -> Option<()> {
        if self.rest.first()? >> 5 == TEXT {
            return self.text();
        }
        let Head { major, argument, argument_bytes } = self.head()?;
        match (major, argument_bytes, argument) {
            (UNSIGNED, ..) => write!(self.out, "{argument}").ok(),
            (NEGATIVE, ..) => write!(self.out, "{}", !i64::try_from(argument).ok()?).ok(),
            (ARRAY, ..) => self.list(*b"[]", argument, |own| own.value(depth_max.checked_sub(1)?)),
            (MAP, ..) => self.list(*b"{}", argument, |own| {
                own.text()?;
                own.out.push(b':');
                own.value(depth_max.checked_sub(1)?)
            }),
            (TAG, ..) => self.typed_array(argument),
            (SIMPLE, 0, 20) => write!(self.out, "false").ok(),
            (SIMPLE, 0, 21) => write!(self.out, "true").ok(),
            (SIMPLE, 0, 22) => write!(self.out, "null").ok(),
            (SIMPLE, 2.., _) => self.number(Kind::Float, argument_bytes, argument),
            _ => None,
        }
    }

    fn list(
        &mut self,
        [open, close]: [u8; 2],
        count: u64,
        mut item: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.out.push(open);
        for index in 0..count {
            if index > 0 {
                self.out.push(b',');
            }
            item(self).filter(|()| self.out.len() as u64 <= self.bytes_max)?;
        }
        self.out.push(close);
        Some(())
    }

    fn text(&mut self) -> Option<()> {
        self.out.push(b'"');
        for byte in self.string(TEXT)? {
            match byte {
                b'"' | b'\\' => self.out.extend([b'\\', *byte]),
                b'\n' => self.out.extend(b"\\n"),
                ..b' ' => write!(self.out, "\\u{byte:04x}").ok()?,
                _ => self.out.push(*byte),
            }
            (self.out.len() as u64 <= self.bytes_max).then_some(())?;
        }
        self.out.push(b'"');
        Some(())
    }

    /// Converts an array of little-endian numbers.
    fn typed_array(&mut self, tag: u64) -> Option<()> {
        let (kind, width) = match tag {
            64 => (Kind::Unsigned, 1),
            69..=71 => (Kind::Unsigned, 1 << (tag - 68)),
            72 => (Kind::Signed, 1),
            77..=79 => (Kind::Signed, 1 << (tag - 76)),
            84..=86 => (Kind::Float, 2 << (tag - 84)),
            // Redis's own tag.
            0x1_0000 => (Kind::BrainFloat, 2),
            _ => return None,
        };
        let bytes = self.string(BYTES).filter(|bytes| bytes.len().is_multiple_of(width))?;
        let mut numbers = bytes.chunks_exact(width);
        self.list(*b"[]", numbers.len() as u64, |own| {
            let bits = numbers.next()?.iter().rfold(0, |high, low| high << 8 | u64::from(*low));
            own.number(kind, width, bits)
        })
    }

    /// Writes the number of `width` bytes that has these bits.
    fn number(&mut self, kind: Kind, width: usize, bits: u64) -> Option<()> {
        let float = match (kind, width) {
            (Kind::Unsigned, _) => return write!(self.out, "{bits}").ok(),
            (Kind::Signed, _) => {
                let unused_bits = 8 * (size_of::<u64>() - width);
                return write!(self.out, "{}", (bits << unused_bits) as i64 >> unused_bits).ok();
            }
            (Kind::BrainFloat, _) => f32::from_bits((bits as u32) << 16).into(),
            (Kind::Float, 2) => half_to_f64(bits as u16)?,
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
        };
        // With an exponent, the number stays a float.
        write!(self.out, "{float:e}").ok().filter(|()| float.is_finite())
    }
}

/// Returns `None` unless it is finite.
fn half_to_f64(bits: u16) -> Option<f64> {
    let (exponent, fraction) = (bits >> 10 & 0x1f, u64::from(bits & 0x3ff));
    let in_smallest_units = match exponent {
        0 => fraction,
        0x1f => return None,
        _ => (0x400 | fraction) << (exponent - 1),
    };
    let magnitude = in_smallest_units as f64 / f64::from(1 << 24);
    Some(if bits >> 15 == 0 { magnitude } else { -magnitude })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(cbor: &[u8]) -> Option<String> {
        to_text(cbor, 1000).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn items_become_their_text() {
        for (cbor, expected) in [
            (
                &b"\xa2\x61b\xf5\x62\"\x01\x82\xf6\x38\x63"[..],
                r#"{"b":true,"\"\u0001":[null,-100]}"#,
            ),
            (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
            (
                b"\x83\xf9\x3c\x00\xf9\x80\x01\xfa\x47\xc3\x50\x00",
                "[1e0,-5.960464477539063e-8,1e5]",
            ),
            (b"\xd8\x4d\x44\xfe\xff\x00\x01", "[-2,256]"),
            (b"\xd8\x40\x41\xff", "[255]"),
            (b"\xda\x00\x01\x00\x00\x42\xc0\x3f", "[1.5e0]"),
        ] {
            assert_eq!(text(cbor).as_deref(), Some(expected));
        }
    }

    #[test]
    fn malformed_or_excessive_input_is_refused() {
        let deep = [vec![0x81; 200], vec![0]].concat();
        let long = [&b"\xd8\x40\x59\x04\x00"[..], &[0; 1024]].concat();
        let endless = b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff";
        for cbor in [&b""[..], b"\x00\x00", b"\xf9\x7c\x00", b"\xa1\x00\x00", endless, &deep, &long]
        {
            assert_eq!(text(cbor), None, "{cbor:x?}");
        }
    }
}
