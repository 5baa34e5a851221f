//! The grammar of replies, and their decoding from memory. The input is not trusted.

use bytes::{Buf, Bytes};

use crate::Frame;

/// The deepest nesting that [`Frame::decode`] accepts.
pub const DEPTH_MAX: usize = 64;

/// The bytes are not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed reply: {0}")]
pub struct DecodeError(pub(crate) &'static str);

pub(crate) const MALFORMED_NUMBER: DecodeError = DecodeError("a malformed number");
const UNKNOWN_TYPE: DecodeError = DecodeError("an unknown type");
pub(crate) const UNTERMINATED_STRING: DecodeError = DecodeError("a bulk string without an end");

impl Frame {
    /// Takes one frame of either protocol off the front of `input`. Strings share its memory.
    ///
    /// # Errors
    /// If the input does not begin with a whole frame. Its position is then unspecified.
    pub fn decode(input: &mut Bytes) -> Result<Frame, DecodeError> {
        frame(input, 0)
    }
}

/// Where frames come from: memory or a stream.
pub(crate) trait Input {
    type Error: From<DecodeError>;

    fn line(&mut self) -> Result<Line, Self::Error>;

    /// Takes a string and the line end after it.
    fn string(&mut self, length: usize) -> Result<Bytes, Self::Error>;
}

/// The first line of a frame.
pub(crate) enum Line {
    /// The line is the whole frame.
    Scalar(Frame),
    /// `count` bytes, items or pairs follow.
    Header { kind: u8, count: usize },
}

impl Line {
    /// Parses a line from its first byte and the text between that and its end.
    #[inline]
    pub fn parse(kind: u8, text: &str) -> Result<Line, DecodeError> {
        Ok(Line::Scalar(match (kind, text) {
            (b'+', "OK") => Frame::OK,
            (b'+', _) => Frame::Status(text.to_owned().into()),
            (b'-', _) => Frame::Error(text.to_owned().into()),
            (b':', _) => Frame::Integer(text.parse().map_err(|_| MALFORMED_NUMBER)?),
            (b',', _) => Frame::Double(text.parse().map_err(|_| MALFORMED_NUMBER)?),
            (b'(', _) => Frame::BigNumber(text.to_owned()),
            (b'#', "t" | "f") => Frame::Boolean(text == "t"),
            (b'_', "") | (b'$', "-1") => Frame::Nil,
            (b'*', "-1") => Frame::NilArray,
            (b'$' | b'=' | b'*' | b'~' | b'>' | b'%', _) => {
                let count = text.parse().map_err(|_| MALFORMED_NUMBER)?;
                return Ok(Line::Header { kind, count });
            }
            _ => return Err(UNKNOWN_TYPE),
        }))
    }
}

/// Takes a frame that is inside `depth` aggregates.
pub(crate) fn frame<I: Input>(input: &mut I, depth: usize) -> Result<Frame, I::Error> {
    if depth > DEPTH_MAX {
        return Err(DecodeError("nested too deeply").into());
    }
    let (kind, count) = match input.line()? {
        Line::Scalar(frame) => return Ok(frame),
        Line::Header { kind, count } => (kind, count),
    };
    match kind {
        b'$' => input.string(count).map(Frame::Bulk),
        b'=' => input.string(count).map(Frame::Verbatim),
        b'*' => items(input, count, depth + 1).map(Frame::Array),
        b'~' => items(input, count, depth + 1).map(Frame::Set),
        b'>' => items(input, count, depth + 1).map(Frame::Push),
        b'%' => pairs(input, count, depth + 1).map(Frame::Map),
        _ => Err(UNKNOWN_TYPE.into()),
    }
}

fn items<I: Input>(input: &mut I, count: usize, depth: usize) -> Result<Vec<Frame>, I::Error> {
    (0..count).map(|_| frame(input, depth)).collect()
}

fn pairs<I: Input>(
    input: &mut I,
    count: usize,
    depth: usize,
) -> Result<Vec<(Frame, Frame)>, I::Error> {
    (0..count).map(|_| Ok((frame(input, depth)?, frame(input, depth)?))).collect()
}

impl Input for Bytes {
    type Error = DecodeError;

    #[inline]
    fn line(&mut self) -> Result<Line, DecodeError> {
        let end = self.windows(2).position(|pair| pair == b"\r\n");
        let end = end.ok_or(DecodeError("no end of line"))?;
        let (&kind, text) = self[..end].split_first().ok_or(DecodeError("an empty line"))?;
        let text = std::str::from_utf8(text).map_err(|_| DecodeError("text that is not UTF-8"))?;
        let line = Line::parse(kind, text)?;
        self.advance(end + 2);
        match line {
            Line::Header { count, .. } if count > self.len() => {
                Err(DecodeError("a count beyond the input"))
            }
            line => Ok(line),
        }
    }

    /// `line` has checked that `length` bytes are present.
    #[inline]
    fn string(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        let string = self.split_to(length);
        if !self.starts_with(b"\r\n") {
            return Err(UNTERMINATED_STRING);
        }
        self.advance(2);
        Ok(string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Aggregate, Protocol, array};

    #[test]
    fn line_of_another_protocol_has_an_unknown_type() {
        let mut input = Bytes::from("HTTP/1.1 400 Bad Request\r\n");
        assert_eq!(Frame::decode(&mut input), Err(UNKNOWN_TYPE));
    }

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
