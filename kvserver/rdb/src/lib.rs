//! Reads and writes the RDB files and `DUMP` payloads of Redis 2.8 to 8 and of Valkey.
//!
//! A value is a sequence of [`Element`]s, whatever its encoding. [`Reader`] and [`Payload`] deliver
//! one at a time, so a collection need not fit in memory. [`Encoder`] turns elements into a payload
//! or into a value for a [`Writer`]. This crate must not depend on the store or the log.
//!
//! ```
//! use squall_rdb::{Element, Encoder, Error, Format, Item, Kind, Reader, Writer};
//!
//! let mut list = Encoder::new(Kind::List);
//! list.push(Element::Bytes(b"milk"));
//! let mut writer = Writer::new(Vec::new(), Format::Redis70)?;
//! writer.write_key(0, b"shopping", None, list)?;
//! let file = writer.finish()?;
//!
//! let mut reader = Reader::new(&file[..])?;
//! while let Some(Item::Key(key)) = reader.next_item()? {
//!     assert_eq!(key.name, b"shopping");
//!     reader.read_value(|element| Ok::<_, Error>(println!("{element:?}")))?;
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod array;
mod code;
mod encoder;
mod error;
mod input;
mod module;
mod packed;
mod producers;
mod reader;
mod stream;
mod value;
mod writer;

pub use array::{ARRAY_INDEX_MAX, ArrayKey, ArrayPart};
pub use encoder::Encoder;
pub use error::{Cause, Error};
#[doc(hidden)]
pub use module::{Filter, FilterHeader, LayerHeader, ModuleKey, ModuleValue};
pub use producers::{Message, Producers};
pub use reader::{Item, Key, Payload, Reader, Record};
pub use writer::{Format, Writer};

type Crc = crc::Crc<u64, crc::Table<16>>;
type Digest = crc::Digest<'static, u64, crc::Table<16>>;
static CRC: Crc = Crc::new(&crc::CRC_64_REDIS);

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are Redis's")]
pub enum Kind {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// The id of a stream entry: milliseconds in the upper half, a sequence number in the lower.
pub type StreamId = u128;

/// A part of a value. Times are Unix times.
///
/// A stream has its entries in ascending order, then its counters, then its groups.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "the fields have the names of Redis's commands")]
pub enum Element<'a> {
    /// A whole string, an element of a list, or a member of a set.
    Bytes(&'a [u8]),
    /// A member of a sorted set. The score is not NaN.
    Scored { member: &'a [u8], score: f64 },
    /// A field of a hash.
    Field { name: &'a [u8], value: &'a [u8], expiry_ms: Option<u64> },
    /// An entry of a stream, with names and values in turn.
    Entry { id: StreamId, fields: &'a [&'a [u8]] },
    /// The counters of a stream.
    Counters { last_id: StreamId, max_deleted_id: StreamId, entries_added: u64 },
    /// A consumer group.
    Group { name: &'a [u8], last_id: StreamId, entries_read: Option<u64> },
    /// A consumer of the latest group. One without a name owns what `XNACK` has released.
    Consumer { name: &'a [u8], seen_ms: u64 },
    /// An entry that the latest consumer has not acknowledged.
    Pending { id: StreamId, delivered_ms: u64, deliveries: u64 },
}

impl Element<'_> {
    /// Estimates its size in bytes, with an overhead for lengths and numbers.
    pub fn size(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len() + 5,
            Self::Scored { member, .. } => member.len() + 13,
            Self::Field { name, value, .. } => name.len() + value.len() + 19,
            Self::Entry { fields, .. } => fields.iter().fold(32, |sum, one| sum + one.len() + 10),
            Self::Group { name, .. } | Self::Consumer { name, .. } => name.len() + 128,
            Self::Counters { .. } | Self::Pending { .. } => 64,
        }
    }
}
