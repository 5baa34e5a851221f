//! Writes a view as an RDB file, piece by piece.

use alloc::boxed::Box;
use alloc::vec::Vec;

use squall_rdb::{Element, Format, Key, Kind, Payload, Writer};

use super::{ExportView, LONG_VALUE_BYTES};
use crate::host::{io, offload_if, paced};
use crate::store::hash::HASH_BITS;
use crate::store::types::{Collection, Type};
use crate::store::{Pass, Record, bucket};

/// The output receives pieces of at least this size.
const PIECE_BYTES_MIN: usize = 64 << 10;

/// What an RDB file holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    #[default]
    Everything,
    Functions,
}

impl ExportView {
    /// Writes the format of Redis 7.0, or `newer` if a hash field expires. Returns the format and
    /// the number of keys. Each call writes the same bytes.
    ///
    /// With an array, the file has the RDB version of Redis 8.8, and the result is
    /// [`Format::Redis74`], which that extends.
    ///
    /// # Errors
    /// The errors of `out`, an unreadable cold value, and [`io::ErrorKind::InvalidInput`] for an
    /// array or a Bloom filter in Valkey's format.
    pub fn write_rdb(
        &self,
        content: Content,
        newer: Format,
        out: &mut dyn io::Write,
    ) -> io::Result<(Format, u64)> {
        let records = || self.live_records().take_while(|_| content == Content::Everything);
        let needs_newer = records().any(|(_, record)| record.field_expiry_ms().is_some());
        let has_array = records().any(|(_, record)| record.value_type() == Type::Array);
        if newer == Format::Valkey9 && records().any(|(_, it)| it.value_type() == Type::Bloom) {
            let text = "Valkey's Bloom filters have other hashes, so the bits cannot be carried \
                        over; `SCAN 0 TYPE MBbloom--` finds the filters";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let (format, mut writer) = match (has_array, newer) {
            (true, Format::Valkey9) => {
                let text = "Valkey has no arrays; `SCAN 0 TYPE array` finds them";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            (true, _) => (Format::Redis74, Writer::with_arrays(Vec::new())?),
            (false, _) => {
                let format = if needs_newer { newer } else { Format::Redis70 };
                (format, Writer::new(Vec::new(), format)?)
            }
        };
        let dump = self.function_dump();
        let sources = Payload::new(&dump, u64::MAX).and_then(|payload| payload.functions());
        for source in sources.map_err(io::Error::other)? {
            writer.write_function(&source)?;
        }
        let (dumper, now_ms) = (self.dumper, self.now_ms);
        let mut pass_on = |buffer: &mut Vec<u8>| {
            let is_full = buffer.len() >= PIECE_BYTES_MIN;
            if is_full { out.write_all(&core::mem::take(buffer)) } else { Ok(()) }
        };
        let (mut keys, mut pass) = (0, Pass::default());
        for (index, record) in records() {
            pass.read_ahead(record, &self.databases[index as usize].buckets);
            let record = &*pass.load(record)?;
            let expiry_ms = record.expires_at_ms().map(|at_ms| dumper.to_unix_ms(at_ms));
            if let Some((kind, len, elements)) = record.large().and_then(plain_elements) {
                let key = Key { database: index, name: record.key().to_vec(), kind, expiry_ms };
                writer.write_collection(&key, len as u64, elements, &mut pass_on)?;
            } else {
                offload_if(record.bytes() >= LONG_VALUE_BYTES, || {
                    let value =
                        dumper.dump(record, now_ms).map_err(|_| io::ErrorKind::InvalidData)?;
                    writer.write_key(index, record.key(), expiry_ms, value)
                })?;
            }
            keys += 1;
            pass_on(writer.get_mut())?;
        }
        out.write_all(&writer.finish()?)?;
        out.flush()?;
        Ok((format, keys))
    }

    /// Returns the records that have not expired, each after the index of its database.
    pub(super) fn live_records(&self) -> impl Iterator<Item = (u64, &Record)> {
        let records = self.databases.iter().zip(0..).flat_map(|(database, index)| {
            bucket::records_from(&database.buckets, 0, HASH_BITS).map(move |record| (index, record))
        });
        paced(records).filter(|(_, record)| record.is_live(self.now_ms))
    }
}

type Elements<'a> = Box<dyn Iterator<Item = Element<'a>> + 'a>;

/// Returns the elements and their number, if the format allows writing them one by one.
fn plain_elements(collection: &Collection) -> Option<(Kind, usize, Elements<'_>)> {
    let scored = |(member, score)| Element::Scored { member, score };
    let field = |(name, value)| Element::Field { name, value, expiry_ms: None };
    let (kind, elements): (_, Elements) = match collection {
        Collection::List(list) => (Kind::List, Box::new(list.iter().map(Element::Bytes))),
        Collection::Set(set) => (Kind::Set, Box::new(set.members().map(Element::Bytes))),
        Collection::SortedSet(set) => (Kind::SortedSet, Box::new(set.iter().map(scored))),
        Collection::Hash(hash) if hash.next_expiry_ms().is_none() => {
            (Kind::Hash, Box::new(hash.iter().map(field)))
        }
        _ => return None,
    };
    Some((kind, collection.len(), elements))
}
