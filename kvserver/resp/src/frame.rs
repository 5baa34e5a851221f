//! The value of a reply.

use std::borrow::Cow;

use bytes::Bytes;

/// The version of the protocol a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, in which every connection starts.
    #[default]
    Resp2,
    /// RESP3, chosen with `HELLO 3`.
    Resp3,
}

/// A reply with the types of RESP3. Each has a form in RESP2.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// A short status such as `OK`.
    Status(Cow<'static, str>),
    /// A code in capitals, a space, and the text.
    Error(Cow<'static, str>),
    /// A signed number.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// An absent string.
    Nil,
    /// An absent array. RESP3 does not distinguish it from [`Frame::Nil`].
    NilArray,
    /// An ordered sequence.
    Array(Vec<Frame>),
    /// A flat array in RESP2.
    Map(Vec<(Frame, Frame)>),
    /// An array in RESP2.
    Set(Vec<Frame>),
    /// An out-of-band message. An array in RESP2.
    Push(Vec<Frame>),
    /// A string in RESP2.
    Double(f64),
    /// 1 or 0 in RESP2.
    Boolean(bool),
    /// Decimal digits. A string in RESP2.
    BigNumber(String),
    /// A format of three letters, a colon and the text. The text alone in RESP2.
    Verbatim(Bytes),
    /// An aggregate of strings, without an allocation for each.
    Bulks(Aggregate, Bulks),
}

/// What the strings of [`Frame::Bulks`] form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after the variants of `Frame`")]
pub enum Aggregate {
    Array,
    Set,
    Map,
}

/// Bulk strings in their encoding, which both protocols share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bulks {
    /// The number of strings; in a map, keys and values both count.
    pub(crate) count: usize,
    /// `$LENGTH\r\nSTRING\r\n` for each.
    pub(crate) encoded: Vec<u8>,
}

impl Bulks {
    /// Returns the strings.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || {
            let line = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
            let length = crate::parse_integer(&line[1..line.len() - 2])? as usize;
            Some(&rest.split_off(..length + 2)?[..length])
        })
    }

    /// Appends a string.
    #[inline]
    pub fn push(&mut self, string: &[u8]) {
        self.count += 1;
        let out = &mut self.encoded;
        out.reserve(string.len() + 32);
        if string.len() < 10 {
            out.extend_from_slice(&[b'$', b'0' + string.len() as u8, b'\r', b'\n']);
        } else {
            out.push(b'$');
            out.extend_from_slice(itoa::Buffer::new().format(string.len()).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(string);
        out.extend_from_slice(b"\r\n");
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for Bulks {
    fn from_iter<I: IntoIterator<Item = T>>(strings: I) -> Self {
        let strings = strings.into_iter();
        let mut bulks =
            Self { count: 0, encoded: Vec::with_capacity(16 * strings.size_hint().0.min(4096)) };
        // Internal iteration: the iterators of trees and chains are faster with it.
        strings.for_each(|string| bulks.push(string.as_ref()));
        bulks
    }
}

impl Frame {
    /// The status `OK`.
    pub const OK: Frame = Frame::status("OK");
    /// An array without items.
    pub const EMPTY: Frame = Frame::Array(Vec::new());

    /// Makes a status with a fixed text.
    pub const fn status(text: &'static str) -> Frame {
        Frame::Status(Cow::Borrowed(text))
    }

    /// Makes an error with a fixed text.
    pub const fn error(text: &'static str) -> Frame {
        Frame::Error(Cow::Borrowed(text))
    }

    /// Copies `bytes` into a bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Frame {
        Frame::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Makes an array of bulk strings.
    pub fn bulks(strings: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Frame {
        Frame::Bulks(Aggregate::Array, strings.into_iter().collect())
    }

    /// Makes an array.
    pub fn array(items: impl IntoIterator<Item = impl Into<Frame>>) -> Frame {
        Frame::Array(items.into_iter().map(Into::into).collect())
    }

    /// Makes a map whose keys are names.
    pub fn fields<'a>(fields: impl IntoIterator<Item = (&'a str, Frame)>) -> Frame {
        Frame::Map(fields.into_iter().map(|(name, value)| (Frame::bulk(name), value)).collect())
    }

    /// Makes a verbatim string of plain text.
    pub fn text(text: &str) -> Frame {
        Frame::Verbatim(format!("txt:{text}").into())
    }

    /// Whether this is an error.
    pub fn is_error(&self) -> bool {
        matches!(self, Frame::Error(_))
    }

    /// Replaces [`Frame::Bulks`] at every depth by the equivalent aggregate.
    pub fn expand(self) -> Frame {
        let all = |items: Vec<Frame>| items.into_iter().map(Frame::expand).collect();
        match self {
            Frame::Array(items) => Frame::Array(all(items)),
            Frame::Set(items) => Frame::Set(all(items)),
            Frame::Push(items) => Frame::Push(all(items)),
            Frame::Map(pairs) => Frame::Map(
                pairs.into_iter().map(|(key, value)| (key.expand(), value.expand())).collect(),
            ),
            Frame::Bulks(aggregate, bulks) => {
                let mut items = bulks.iter().map(Frame::bulk);
                match aggregate {
                    Aggregate::Array => Frame::Array(items.collect()),
                    Aggregate::Set => Frame::Set(items.collect()),
                    Aggregate::Map => {
                        Frame::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
                    }
                }
            }
            scalar => scalar,
        }
    }

    /// Returns a lower bound of the bytes of its encoding.
    pub fn encoded_bytes_min(&self) -> usize {
        3 + match self {
            Frame::Status(text) | Frame::Error(text) => text.len(),
            Frame::BigNumber(digits) => digits.len(),
            Frame::Bulk(bytes) | Frame::Verbatim(bytes) => bytes.len(),
            Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
                items.iter().map(Frame::encoded_bytes_min).sum()
            }
            Frame::Map(pairs) => pairs
                .iter()
                .map(|(key, value)| key.encoded_bytes_min() + value.encoded_bytes_min())
                .sum(),
            Frame::Bulks(_, bulks) => bulks.encoded.len(),
            Frame::Integer(_)
            | Frame::Nil
            | Frame::NilArray
            | Frame::Double(_)
            | Frame::Boolean(_) => 0,
        }
    }
}

macro_rules! from {
    ($($value:ident: $type:ty => $frame:expr;)*) => {$(
        impl From<$type> for Frame {
            fn from($value: $type) -> Frame {
                $frame
            }
        }
    )*};
}

from! {
    number: i64 => Frame::Integer(number);
    number: u64 => Frame::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    number: usize => (number as u64).into();
    // Commands say yes and no with integers, also in RESP3.
    truth: bool => Frame::Integer(truth.into());
    number: f64 => Frame::Double(number);
    bytes: Bytes => Frame::Bulk(bytes);
    bytes: &Bytes => Frame::bulk(bytes);
    bytes: &[u8] => Frame::bulk(bytes);
    bytes: Vec<u8> => Frame::Bulk(bytes.into());
    text: &str => Frame::bulk(text);
    text: String => Frame::Bulk(text.into());
}

impl<T: Into<Frame>> From<Option<T>> for Frame {
    fn from(value: Option<T>) -> Frame {
        value.map_or(Frame::Nil, Into::into)
    }
}

/// Makes a [`Frame::Error`] from the arguments of `format!`.
#[macro_export]
macro_rules! error {
    ($($argument:tt)*) => { $crate::Frame::Error(format!($($argument)*).into()) };
}

/// Makes a [`Frame::Array`] of values of different types.
#[macro_export]
macro_rules! array {
    ($($item:expr),* $(,)?) => { $crate::Frame::Array(vec![$($crate::Frame::from($item)),*]) };
}
