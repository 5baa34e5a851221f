//! Decides whether Redis would keep a collection in a compact encoding, which `OBJECT ENCODING`
//! names and a scan returns in one page. Only the content counts, not the key's history.

use crate::command::prelude::*;
use crate::store::types::{Hash, List, Set, SortedSet, Typed};

/// The default of `list-max-listpack-size`.
const LIST_BYTES_MAX: usize = 8192;
/// The length and the end mark of a listpack.
const LISTPACK_BYTES: usize = 7;

pub trait Compact: Typed {
    /// Returns the name of the compact encoding, or `None` if the collection is too large for it.
    fn compact_encoding(&self, db: Reader) -> Option<&'static str>;
}

/// Whether there are few enough elements of these lengths, and all are short enough.
fn fits(
    db: Reader,
    len: usize,
    mut lengths: impl Iterator<Item = usize>,
    limits: [Setting; 2],
) -> bool {
    let [len_max, bytes_max] = limits.map(|setting| db.setting(setting));
    len <= len_max && lengths.all(|bytes| bytes <= bytes_max)
}

impl Compact for Hash {
    fn compact_encoding(&self, db: Reader) -> Option<&'static str> {
        let lengths = self.iter().map(|(field, value)| field.len().max(value.len()));
        let has_expiries = db.store.follows_redis_8() && self.next_expiry_ms().is_some();
        fits(db, self.len(), lengths, [Setting::HashEntries, Setting::HashValueBytes])
            .then_some(if has_expiries { "listpackex" } else { "listpack" })
    }
}

impl Compact for SortedSet {
    fn compact_encoding(&self, db: Reader) -> Option<&'static str> {
        let lengths = self.iter().map(|(member, _)| member.len());
        fits(db, self.len(), lengths, [Setting::SortedSetEntries, Setting::SortedSetValueBytes])
            .then_some("listpack")
    }
}

impl Compact for Set {
    fn compact_encoding(&self, db: Reader) -> Option<&'static str> {
        if self.len() <= db.setting(Setting::IntegerSetEntries)
            && self.members().all(|member| parse_integer(member).is_some())
        {
            return Some("intset");
        }
        let lengths = self.members().map(<[u8]>::len);
        let limits = [Setting::SetEntries, Setting::SetValueBytes];
        (db.store.follows_redis_8() && fits(db, self.len(), lengths, limits)).then_some("listpack")
    }
}

impl Compact for List {
    fn compact_encoding(&self, db: Reader) -> Option<&'static str> {
        let mut bytes = LISTPACK_BYTES;
        let fits = |element: &[u8]| {
            bytes += listpack_entry_bytes(element);
            bytes <= LIST_BYTES_MAX
        };
        (db.store.follows_redis_8() && self.iter().all(fits)).then_some("listpack")
    }
}

/// An entry has a header, the content, and then the length of both.
fn listpack_entry_bytes(element: &[u8]) -> usize {
    let bytes = match (parse_integer(element), element.len()) {
        (Some(0..128), _) => 1,
        (Some(-4096..4096), _) => 2,
        (Some(-0x8000..0x8000), _) => 3,
        (Some(-0x80_0000..0x80_0000), _) => 4,
        (Some(-0x8000_0000..0x8000_0000), _) => 5,
        (Some(_), _) => 9,
        (None, len @ ..64) => 1 + len,
        (None, len @ 64..4096) => 2 + len,
        (None, len) => 5 + len,
    };
    bytes + if bytes < 128 { 1 } else { 2 }
}
