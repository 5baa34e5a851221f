//! Writes a view in the format of `mod.rs`. It copies cold values from the files that have them.

use alloc::vec::Vec;

use squall_api::features::TYPES;

use super::TYPE_BITS;
use crate::codec::{self, Varint};
use crate::host::io::{self, BufWriter, Write};
use crate::store::bucket::Bucket;
use crate::store::record::Digest;
use crate::store::tier::Item;
use crate::store::types::Type;
use crate::store::{ColdRule, Manifest, Pass, Record, StoreView, Unreadable, ValueId};

/// Where a snapshot goes.
pub(crate) trait SnapshotOutput: Write {
    /// Takes a value's digest in the place of its bytes, if that suffices. Returns whether it has.
    fn skip(&mut self, _value: Digest) -> bool {
        false
    }
}

impl<W: Write> SnapshotOutput for BufWriter<W> {}

impl StoreView {
    pub(crate) fn write(self, out: &mut impl Write) -> io::Result<()> {
        self.write_listed(&mut BufWriter::with_capacity(0, out), 0, None)
    }

    /// Writes the store alone, and returns where that has the values that can be cold.
    #[doc(hidden)]
    pub fn write_with_manifest(self, out: &mut impl Write) -> io::Result<Manifest> {
        let (mut out, mut manifest) = (BufWriter::with_capacity(1 << 20, out), Manifest::default());
        self.write_listed(&mut out, 0, Some(&mut manifest))?;
        out.flush().map(|()| manifest)
    }

    /// Also lists the values that can be cold in `manifest`. `out` has `offset` bytes already.
    pub(crate) fn write_listed(
        self,
        out: &mut impl SnapshotOutput,
        offset: u64,
        manifest: Option<&mut Manifest>,
    ) -> io::Result<()> {
        if self.is_broken {
            return Err(Unreadable.into());
        }
        let (has_types, cold_rule) = (self.level >= TYPES, self.cold_rule);
        let (header, pass) = (Vec::with_capacity(64), Pass::default());
        let mut records =
            RecordWriter { out, offset, has_types, header, pass, cold_rule, manifest };
        records.write_number(self.revision)?;
        records.write_number(self.len() as u64)?;
        for database in self.databases {
            if has_types {
                records.write_number(database.len as u64)?;
            }
            // Each is dropped when it is written: freeing all at the end would take a while.
            let mut buckets = database.buckets;
            for slot in 0..buckets.len() {
                buckets[slot]
                    .prefetched()
                    .try_for_each(|record| records.write(record, &buckets))?;
                buckets[slot] = Bucket::Empty;
            }
        }
        out.write_all(&self.trailer)?;
        if has_types {
            let mut scripts = Vec::new();
            self.scripts.encode(&mut scripts);
            out.write_all(&Varint::new(scripts.len() as u64))?;
            out.write_all(&scripts)?;
        }
        Ok(())
    }
}

struct RecordWriter<'a, 'm, W> {
    out: &'a mut W,
    /// Of the next byte.
    offset: u64,
    has_types: bool,
    /// Saves an allocation; its content does not matter.
    header: Vec<u8>,
    pass: Pass,
    cold_rule: ColdRule,
    manifest: Option<&'m mut Manifest>,
}

impl<W: SnapshotOutput> RecordWriter<'_, '_, W> {
    fn write_number(&mut self, number: u64) -> io::Result<()> {
        let encoded = Varint::new(number);
        self.offset += encoded.len() as u64;
        self.out.write_all(&encoded)
    }

    fn write(&mut self, record: &Record, buckets: &[Bucket]) -> io::Result<()> {
        let saved = record.saved();
        let is_listed =
            self.manifest.is_some() && (saved.is_some() || self.cold_rule.admits_record(record));
        // A collection is encoded twice, first for its length, so that it needs no buffer.
        let mut digest = Digest::default();
        match saved {
            Some(saved) => digest = saved.digest,
            None if is_listed => record.encode_value(&mut |bytes| digest.add(bytes)),
            None => record.encode_value(&mut |bytes| digest.length += bytes.len()),
        }
        self.write_header(record, digest.length)?;
        if let Some(manifest) = self.manifest.as_mut().filter(|_| is_listed) {
            let digest = (saved.is_none() || record.value_type() != Type::String).then_some(digest);
            manifest.push(Item { id: ValueId::of(record), offset: self.offset, digest });
        }
        self.offset += digest.length as u64;
        if record.is_cold() {
            if self.out.skip(digest) {
                return Ok(());
            }
            self.pass.read_ahead(record, buckets);
            return self.out.write_all(&self.pass.encoded(record)?);
        }
        let mut result = Ok(());
        record.encode_value(&mut |bytes| {
            if result.is_ok() {
                result = self.out.write_all(bytes);
            }
        });
        result
    }

    fn write_header(&mut self, record: &Record, value_bytes: usize) -> io::Result<()> {
        let mut version = record.version();
        if self.has_types {
            let number = Type::SHORT_NUMBER_MAX.min(record.value_type() as u8);
            version = version << TYPE_BITS | u64::from(number);
        }
        self.header.clear();
        codec::put_varint(&mut self.header, version);
        codec::put_optional(&mut self.header, record.expires_at_ms());
        codec::put_bytes(&mut self.header, record.key());
        codec::put_varint(&mut self.header, value_bytes as u64);
        self.offset += self.header.len() as u64;
        self.out.write_all(&self.header)
    }
}
