//! Reads frames. The input is not trusted.

use bytes::{Buf, Bytes};

use crate::Frame;

/// The deepest nesting that [`Frame::decode`] accepts.
pub const DEPTH_MAX: usize = 64;

/// The bytes are not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed reply: {0}")]
pub struct DecodeError(&'static str);

const MALFORMED_NUMBER: DecodeError = DecodeError("a malformed number");

impl Frame {
    /// Takes one frame of either protocol off the front of `input`. Strings share its memory.
    ///
    /// # Errors
    /// If the input does not begin with a whole frame. Its position is then unspecified.
    pub fn decode(input: &mut Bytes) -> Result<Frame, DecodeError> {
        decode(input, 0)
    }
}

fn decode(input: &mut Bytes, depth: usize) -> Result<Frame, DecodeError> {
    if depth > DEPTH_MAX {
        return Err(DecodeError("nested too deeply"));
    }
    let end =
        input.windows(2).position(|pair| pair == b"\r\n").ok_or(DecodeError("no end of line"))?;
    let (&kind, text) = input[..end].split_first().ok_or(DecodeError("an empty line"))?;
    let text = std::str::from_utf8(text).map_err(|_| DecodeError("text that is not UTF-8"))?;
    if let Some(frame) = scalar(kind, text)? {
        input.advance(end + 2);
        return Ok(frame);
    }
    let count: usize = text.parse().map_err(|_| MALFORMED_NUMBER)?;
    input.advance(end + 2);
    if count > input.len() {
        return Err(DecodeError("a count beyond the input"));
    }
    if let b'$' | b'=' = kind {
        let bytes = input.split_to(count);
        if !input.starts_with(b"\r\n") {
            return Err(DecodeError("a bulk string without an end"));
        }
        input.advance(2);
        return Ok(if kind == b'$' { Frame::Bulk(bytes) } else { Frame::Verbatim(bytes) });
    }
    let mut next = || decode(input, depth + 1);
    let sequence = match kind {
        b'*' => Frame::Array,
        b'~' => Frame::Set,
        b'>' => Frame::Push,
        b'%' => {
            return (0..count)
                .map(|_| Ok((next()?, next()?)))
                .collect::<Result<_, _>>()
                .map(Frame::Map);
        }
        _ => return Err(DecodeError("an unknown type")),
    };
    (0..count).map(|_| next()).collect::<Result<_, _>>().map(sequence)
}

/// Decodes a frame that is one line.
fn scalar(kind: u8, text: &str) -> Result<Option<Frame>, DecodeError> {
    Ok(Some(match (kind, text) {
        (b'+', "OK") => Frame::OK,
        (b'+', _) => Frame::Status(text.to_owned().into()),
        (b'-', _) => Frame::Error(text.to_owned().into()),
        (b':', _) => Frame::Integer(text.parse().map_err(|_| MALFORMED_NUMBER)?),
        (b',', _) => Frame::Double(text.parse().map_err(|_| MALFORMED_NUMBER)?),
        (b'(', _) => Frame::BigNumber(text.to_owned()),
        (b'#', "t" | "f") => Frame::Boolean(text == "t"),
        (b'_', "") | (b'$', "-1") => Frame::Nil,
        (b'*', "-1") => Frame::NilArray,
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Aggregate, Protocol, array};

    #[test]
    fn every_type_has_its_form_in_both_protocols_and_survives_storage() {
        for (frame, resp2, resp3) in [
            (Frame::NilArray, "*-1|", "_|"),
            (Frame::Double(f64::NEG_INFINITY), "$4|-inf|", ",-inf|"),
            (Frame::Boolean(true), ":1|", "#t|"),
            (Frame::BigNumber("12".into()), "$2|12|", "(12|"),
            (Frame::text("a"), "$1|a|", "=5|txt:a|"),
            (Frame::Set(vec![Frame::Nil]), "*1|$-1|", "~1|_|"),
            (Frame::Push(vec![array![1_i64]]), "*1|*1|:1|", ">1|*1|:1|"),
            (
                Frame::Bulks(Aggregate::Map, ["", "0123456789"].iter().collect()),
                "*2|$0||$10|0123456789|",
                "%1|$0||$10|0123456789|",
            ),
        ] {
            for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
                let mut out = Vec::new();
                frame.encode(protocol, &mut out);
                assert_eq!(String::from_utf8(out).unwrap().replace("\r\n", "|"), expected);
            }
            let mut stored = Vec::new();
            frame.encode_lossless(&mut stored);
            assert_eq!(Frame::decode(&mut stored.into()), Ok(frame.expand()));
        }
    }
}
