//! Replies in the public API: the types of RESP2, and maps. The server itself uses [`Frame`].

use std::borrow::Cow;
use std::io::{self, Write};

use bytes::{BufMut, Bytes, BytesMut};

use crate::{DecodeError, Frame, Protocol, format_short};

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A short status such as `OK`.
    Status(Cow<'static, str>),
    /// An error: a code in capitals, a space, and the text.
    Error(Cow<'static, str>),
    /// A signed number.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// The absence of a value.
    Nil,
    /// A list of replies.
    Array(Vec<Reply>),
    /// Pairs of keys and values; a flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
}

impl Reply {
    /// The status `OK`.
    pub const OK: Reply = Reply::Status(Cow::Borrowed("OK"));

    /// Creates an error with a fixed text.
    pub const fn error(text: &'static str) -> Reply {
        Reply::Error(Cow::Borrowed(text))
    }

    /// Copies `bytes` into a bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Creates a bulk string, or nil for `None`.
    pub fn bulk_or_nil(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Nil, Reply::Bulk)
    }

    /// Whether this is an error.
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Converts each frame.
    pub fn all(frames: Vec<Frame>) -> Vec<Reply> {
        frames.into_iter().map(Reply::from).collect()
    }

    /// Writes the reply in `protocol`.
    ///
    /// # Errors
    /// The errors of `out`.
    ///
    /// # Blocking
    /// As `out` does. A large string is written in one piece, without a copy.
    pub fn write_to(&self, protocol: Protocol, out: &mut impl Write) -> io::Result<()> {
        Frame::from(self.clone()).write_to(protocol, out)
    }

    /// Appends the reply to `out` in `protocol`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        self.write_to(protocol, &mut out.writer()).expect("writing to memory cannot fail");
    }

    /// Takes one reply in RESP3 (or RESP2) off the front of `input`. Bulk strings share its memory.
    ///
    /// # Errors
    /// If the input does not begin with a whole reply. Its position is then unspecified.
    pub fn decode(input: &mut Bytes) -> Result<Reply, DecodeError> {
        Frame::decode(input).map(Reply::from)
    }
}

impl From<Frame> for Reply {
    fn from(frame: Frame) -> Reply {
        match frame {
            Frame::Status(text) => Reply::Status(text),
            Frame::Error(text) => Reply::Error(text),
            Frame::Integer(number) => Reply::Integer(number),
            Frame::Bulk(bytes) => Reply::Bulk(bytes),
            Frame::Nil | Frame::NilArray => Reply::Nil,
            Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
                Reply::Array(Reply::all(items))
            }
            Frame::Map(pairs) => Reply::Map(
                pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
            ),
            Frame::Double(number) => Reply::bulk(format_short(number)),
            Frame::Boolean(truth) => Reply::Integer(truth.into()),
            Frame::BigNumber(digits) => Reply::bulk(digits),
            Frame::Verbatim(bytes) => Reply::bulk(bytes.get(4..).unwrap_or_default()),
            Frame::Bulks(..) => frame.expand().into(),
        }
    }
}

impl From<Reply> for Frame {
    fn from(reply: Reply) -> Frame {
        match reply {
            Reply::Status(text) => Frame::Status(text),
            Reply::Error(text) => Frame::Error(text),
            Reply::Integer(number) => Frame::Integer(number),
            Reply::Bulk(bytes) => Frame::Bulk(bytes),
            Reply::Nil => Frame::Nil,
            Reply::Array(items) => Frame::array(items),
            Reply::Map(pairs) => Frame::Map(
                pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(reply: &Reply, resp2: &str, resp3: &str) {
        let encoded = |protocol| {
            let mut out = BytesMut::new();
            reply.encode(protocol, &mut out);
            String::from_utf8(out.to_vec()).unwrap()
        };
        assert_eq!(encoded(Protocol::Resp2), resp2);
        assert_eq!(encoded(Protocol::Resp3), resp3);
        assert_eq!(Reply::decode(&mut Bytes::from(resp3.to_owned())), Ok(reply.clone()));
    }

    #[test]
    fn each_kind_in_both_protocols() {
        check(&Reply::OK, "+OK\r\n", "+OK\r\n");
        check(&Reply::error("ERR no"), "-ERR no\r\n", "-ERR no\r\n");
        check(&Reply::Integer(0), ":0\r\n", ":0\r\n");
        check(&Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n");
        check(&Reply::Integer(i64::MAX), ":9223372036854775807\r\n", ":9223372036854775807\r\n");
        check(&Reply::bulk("a\r\nb"), "$4\r\na\r\nb\r\n", "$4\r\na\r\nb\r\n");
        check(&Reply::bulk(""), "$0\r\n\r\n", "$0\r\n\r\n");
        check(&Reply::Nil, "$-1\r\n", "_\r\n");
        check(&Reply::Array(vec![]), "*0\r\n", "*0\r\n");
        check(
            &Reply::Map(vec![(Reply::bulk("k"), Reply::Array(vec![Reply::Nil]))]),
            "*2\r\n$1\r\nk\r\n*1\r\n$-1\r\n",
            "%1\r\n$1\r\nk\r\n*1\r\n_\r\n",
        );
    }

    #[test]
    fn a_line_break_cannot_be_smuggled_into_a_line() {
        let mut out = BytesMut::new();
        Reply::Error("ERR a\r\n+OK".into()).encode(Protocol::Resp2, &mut out);
        assert_eq!(out, "-ERR a  +OK\r\n");
    }

    fn any_reply() -> impl Strategy<Value = Reply> {
        let leaf = prop_oneof![
            "[ -~]{0,12}".prop_map(|text| Reply::Status(text.into())),
            "[ -~]{0,12}".prop_map(|text| Reply::Error(text.into())),
            any::<i64>().prop_map(Reply::Integer),
            prop::collection::vec(any::<u8>(), 0..40).prop_map(Reply::bulk),
            Just(Reply::Nil),
        ];
        leaf.prop_recursive(4, 32, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Reply::Array),
                prop::collection::vec((inner.clone(), inner), 0..4).prop_map(Reply::Map),
            ]
        })
    }

    proptest! {
        #[test]
        fn resp3_round_trips(reply in any_reply()) {
            let mut out = BytesMut::new();
            reply.encode(Protocol::Resp3, &mut out);
            out.put_slice(b"rest");
            let mut input = out.freeze();
            prop_assert_eq!(Reply::decode(&mut input), Ok(reply));
            prop_assert_eq!(&input[..], b"rest");
        }

        #[test]
        fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = Reply::decode(&mut Bytes::from(bytes));
        }
    }

    #[test]
    fn hostile_replies_are_refused() {
        for bytes in [
            "",
            "+OK",
            "$5\r\nabc",
            "*1000000000\r\n",
            "%9\r\n:1\r\n",
            "$-2\r\n",
            ":x\r\n",
            "!\r\n",
        ] {
            assert!(Reply::decode(&mut Bytes::from(bytes)).is_err(), "{bytes:?}");
        }
        let nested = "*1\r\n".repeat(100_000) + ":1\r\n";
        assert_eq!(
            Reply::decode(&mut Bytes::from(nested)).unwrap_err().to_string(),
            "malformed reply: nested too deeply"
        );
    }
}
