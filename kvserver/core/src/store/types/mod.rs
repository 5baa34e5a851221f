//! The values that are not strings: one file or folder for each type. Most are made of [`Tree`].
//!
//! A collection has one encoding. Snapshots use it, and so does the record of a small collection.

mod array;
pub(crate) mod bloom;
mod hash;
pub(crate) mod json;
mod list;
mod set;
mod sorted_set;
pub mod stream;
mod table;
mod tree;

use alloc::vec::Vec;

pub(crate) use self::array::Array;
pub(crate) use self::bloom::Bloom;
pub(crate) use self::hash::Hash;
pub(crate) use self::json::Json;
pub(crate) use self::list::{End, List};
pub(crate) use self::set::Set;
pub(crate) use self::sorted_set::SortedSet;
pub(crate) use self::stream::Stream;
use self::table::Table;
pub(crate) use self::table::member_hash;
use self::tree::Tree;
use crate::codec::Sink;

/// The order in which the elements of a range are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Reverse,
}

/// The operations that the store needs of every collection.
pub(crate) trait Contents: Sized {
    /// Makes an empty one. `seed` keys the hash that orders members.
    fn new(seed: u64) -> Self;
    /// Counts the elements.
    fn len(&self) -> usize;
    /// Returns the size of the content, the same on every replica.
    fn bytes(&self) -> usize;
    /// Returns a number that every change raises.
    fn edits(&self) -> u64;
    /// Writes the encoding, which is the same on every replica.
    fn encode(&self, out: &mut Sink<'_>);
    /// Takes an encoding off the front; `None` if it is malformed.
    fn decode(input: &mut &[u8], seed: u64) -> Option<Self>;
}

/// A variant of [`Collection`].
pub(crate) trait Typed: Contents + Clone + Into<Collection> + 'static {
    const TYPE: Type;
    fn of(collection: &Collection) -> Option<&Self>;
    fn of_mut(collection: &mut Collection) -> Option<&mut Self>;
}

/// Defines [`Type`] and [`Collection`] from rows of the form `Type = number, "name", event class;`.
macro_rules! types {
    ($($type:ident = $number:literal, $name:literal, $class:literal;)*) => {
        /// The type of a value. Snapshots store the numbers.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Type { String = 0, $($type = $number),* }

        impl Type {
            /// Returns the reply of `TYPE`.
            pub fn name(self) -> &'static str {
                match self { Type::String => "string", $(Type::$type => $name),* }
            }

            /// Returns the letter of its events in `notify-keyspace-events`.
            pub fn event_class(self) -> u8 {
                match self { Type::String => b'$', $(Type::$type => $class),* }
            }
        }

        #[derive(Clone, Debug)]
        pub(crate) enum Collection { $($type($type)),* }

        impl Collection {
            pub fn value_type(&self) -> Type {
                match self { $(Self::$type(_) => Type::$type),* }
            }

            pub fn len(&self) -> usize {
                match self { $(Self::$type(typed) => typed.len()),* }
            }

            pub fn bytes(&self) -> usize {
                match self { $(Self::$type(typed) => typed.bytes()),* }
            }

            pub fn encode(&self, out: &mut Sink<'_>) {
                match self { $(Self::$type(typed) => typed.encode(out)),* }
            }

            /// Returns `None` unless `input` is exactly one collection that a key can hold.
            pub fn decode(type_number: u8, mut input: &[u8], seed: u64) -> Option<Self> {
                let collection: Self = match type_number {
                    $($number => <$type as Contents>::decode(&mut input, seed)?.into(),)*
                    _ => return None,
                };
                (input.is_empty() && !collection.removes_key()).then_some(collection)
            }
        }

        $(
            impl From<$type> for Collection {
                fn from(typed: $type) -> Self { Self::$type(typed) }
            }

            impl Typed for $type {
                const TYPE: Type = Type::$type;

                fn of(collection: &Collection) -> Option<&Self> {
                    if let Collection::$type(typed) = collection { Some(typed) } else { None }
                }

                fn of_mut(collection: &mut Collection) -> Option<&mut Self> {
                    if let Collection::$type(typed) = collection { Some(typed) } else { None }
                }
            }
        )*
    };
}

types! {
    List = 1, "list", b'l';
    Set = 2, "set", b's';
    SortedSet = 3, "zset", b'z';
    Hash = 4, "hash", b'h';
    Stream = 5, "stream", b't';
    Array = 6, "array", b'a';
    Json = 7, "ReJSON-RL", b'd';
    Bloom = 8, "MBbloom--", b'd';
}

impl Type {
    /// The highest number that fits beside the version in a snapshot. It stands for all from there
    /// on, so their encodings begin with their own numbers.
    pub(super) const SHORT_NUMBER_MAX: u8 = 7;

    /// Whether the key of a collection outlives its last element.
    pub(super) fn may_be_empty(self) -> bool {
        self == Type::Stream
    }
}

/// Each access to a packed collection copies it, so only a small one is packed.
const PACKED_COLLECTION_BYTES_MAX: usize = 512;

impl Collection {
    /// Whether its key ceases to exist.
    pub fn removes_key(&self) -> bool {
        self.len() == 0 && !self.value_type().may_be_empty()
    }

    /// Whether it shares the allocation of its record.
    pub fn is_small(&self) -> bool {
        self.value_type() != Type::Stream
            && self.bytes() <= PACKED_COLLECTION_BYTES_MAX
            && self.next_expiry_ms().is_none()
    }

    /// Returns when its first field expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        Hash::of(self)?.next_expiry_ms()
    }
}

/// Splits a big-endian number off an entry. In that form numbers sort as their bytes do.
fn split_u64(entry: &[u8]) -> (u64, &[u8]) {
    entry.split_first_chunk().map_or((0, &[]), |(number, rest)| (u64::from_be_bytes(*number), rest))
}

/// The reverse of [`split_u64`].
fn join_u64(number: u64, rest: &[u8]) -> Vec<u8> {
    [&number.to_be_bytes(), rest].concat()
}
