//! Restores a database from a snapshot, in parallel if it is large.
//!
//! The caller splits the stream into chunks of whole records. Threads decode the chunks, whose
//! records are then put back in the order of the stream.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::{KEY_BYTES_MAX, TYPE_BITS};
use crate::codec;
use crate::host::io::{self, BufRead};
use crate::host::sync::mpsc::{self, Receiver};
use crate::host::thread;
use crate::store::hash::Order;
use crate::store::record::{ColdFile, Digest, Place, Value};
use crate::store::types::{Collection, Type};
use crate::store::{ColdRule, Database, Record, SnapshotError, Store, StringLayout};

/// More threads gain little: one thread reads and checksums the stream.
const THREADS: usize = 3;
/// Fewer records are not worth a thread. Simulations have no threads, and stay below this.
const PARALLEL_RECORDS_MIN: u64 = 100_000;
/// A chunk ends with the first record or buffer that reaches this size.
const CHUNK_BYTES: usize = 1 << 20;
/// The chunks that may wait for each thread.
const QUEUED_CHUNKS_MAX: usize = 2;

/// What decoding needs to know of the store.
#[derive(Clone, Copy)]
pub(super) struct Format<'a> {
    order: Order,
    /// Whether each version has the type in its lowest bits.
    has_types: bool,
    /// No record's version is higher.
    revision: u64,
    cold_rule: ColdRule,
    /// The same snapshot, if values are to stay there.
    file: Option<&'a Arc<ColdFile>>,
}

impl<'a> Format<'a> {
    pub fn of(store: &Store, file: Option<&'a Arc<ColdFile>>) -> Self {
        Self {
            order: store.databases[0].order,
            has_types: store.has_types(),
            revision: store.revision,
            cold_rule: store.cold_rule(),
            file,
        }
    }
}

/// Whole records.
struct Chunk {
    /// In the snapshot.
    offset: u64,
    bytes: Vec<u8>,
}

/// The records of one chunk.
type Decoded = Vec<Record>;

/// Reads `count` records into an empty database, and advances `offset` by their size.
pub(super) fn read(
    database: &mut Database,
    format: Format,
    count: u64,
    offset: &mut u64,
    input: &mut impl BufRead,
) -> Result<(), SnapshotError> {
    let decoded = if count < PARALLEL_RECORDS_MIN {
        let mut decoded = Vec::new();
        split(count, offset, input, |chunk| {
            decode(&chunk, format).map(|records| decoded.push(records))
        })?;
        decoded
    } else {
        decode_in_parallel(count, offset, input, format)?
    };
    assemble(database, decoded)
}

fn decode_in_parallel(
    count: u64,
    offset: &mut u64,
    input: &mut impl BufRead,
    format: Format,
) -> Result<Vec<Decoded>, SnapshotError> {
    thread::scope(|scope| {
        let mut senders = Vec::new();
        let mut threads = Vec::new();
        for _ in 0..THREADS {
            let (sender, chunks) = mpsc::sync_channel(QUEUED_CHUNKS_MAX);
            senders.push(sender);
            threads.push(scope.spawn(move || decode_all(&chunks, format)));
        }
        // Round robin: the chunks have about the same size.
        let mut next = 0;
        let result = split(count, offset, input, |chunk| {
            senders[next % THREADS].send(chunk).expect("a thread drains its channel");
            next += 1;
            Ok(())
        });
        drop(senders);
        let mut outputs = Vec::new();
        for thread in threads {
            outputs.push(thread.join().expect("decoding records does not panic")?.into_iter());
        }
        result.map(|()| (0..next).filter_map(|chunk| outputs[chunk % THREADS].next()).collect())
    })
}

fn decode_all(chunks: &Receiver<Chunk>, format: Format) -> Result<Vec<Decoded>, SnapshotError> {
    let decoded = chunks.iter().map(|chunk| decode(&chunk, format)).collect();
    // Drain the channel after an error, too: the reader keeps sending.
    chunks.iter().for_each(drop);
    decoded
}

/// Splits the stream into chunks of whole records.
fn split(
    count: u64,
    offset: &mut u64,
    input: &mut impl BufRead,
    mut emit: impl FnMut(Chunk) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut left = count;
    let mut chunk = Vec::new();
    while left > 0 {
        let buffered = input.fill_buf()?;
        if buffered.is_empty() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut whole_bytes = 0;
        while left > 0
            && let Some(bytes) = record_bytes(&buffered[whole_bytes..])
        {
            whole_bytes += bytes;
            left -= 1;
        }
        chunk.extend_from_slice(&buffered[..whole_bytes]);
        input.consume(whole_bytes);
        if left > 0 {
            // The next record extends beyond the buffer.
            copy_record(input, &mut chunk)?;
            left -= 1;
        }
        if chunk.len() >= CHUNK_BYTES || left == 0 {
            let next_chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
            let full = Chunk { offset: *offset, bytes: mem::replace(&mut chunk, next_chunk) };
            *offset += full.bytes.len() as u64;
            emit(full)?;
        }
    }
    Ok(())
}

/// The fields of a record in a snapshot; see `mod.rs`.
struct StoredRecord<'a> {
    /// With the type in its lowest bits, from the feature level that has types on.
    version: u64,
    expires_at_ms: Option<u64>,
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a> StoredRecord<'a> {
    #[inline]
    fn take(input: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            version: codec::take_varint(input)?,
            expires_at_ms: codec::take_optional(input)?,
            key: codec::take_slice(input)?,
            value: codec::take_slice(input)?,
        })
    }
}

/// Returns the length of the first record; `None` if it is incomplete or damaged.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    StoredRecord::take(&mut rest)?;
    Some(bytes.len() - rest.len())
}

/// Copies the fields of one [`StoredRecord`].
fn copy_record(input: &mut impl BufRead, out: &mut Vec<u8>) -> Result<(), SnapshotError> {
    codec::put_varint(out, codec::read_varint(input)?);
    codec::put_varint(out, codec::read_varint(input)?);
    codec::put_bytes(out, &codec::read_bytes(input, KEY_BYTES_MAX)?);
    // A collection has no limit. Memory grows only with the bytes that arrive.
    let length = codec::read_varint(input)?;
    codec::put_varint(out, length);
    if io::copy(&mut io::Read::take(input, length), out)? < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(())
}

fn decode(chunk: &Chunk, format: Format) -> Result<Decoded, SnapshotError> {
    let mut records = Vec::new();
    let mut scratch = Vec::new();
    let end = chunk.offset + chunk.bytes.len() as u64;
    let mut rest = &chunk.bytes[..];
    while !rest.is_empty() {
        let record = take_record(&mut rest, end, format, &mut scratch)
            .ok_or(SnapshotError::Damaged("a record cannot be understood"))?;
        if !(1..=format.revision).contains(&record.version()) {
            return Err(SnapshotError::Damaged("a version that the store has not reached"));
        }
        records.push(record);
    }
    records.shrink_to_fit();
    Ok(records)
}

/// `end` is the offset in the snapshot at which `bytes` end.
fn take_record(
    bytes: &mut &[u8],
    end: u64,
    format: Format,
    scratch: &mut Vec<u8>,
) -> Option<Record> {
    let StoredRecord { version, expires_at_ms, key, value: encoded } = StoredRecord::take(bytes)?;
    let type_bits = if format.has_types { TYPE_BITS } else { 0 };
    let type_number = match (version % (1 << type_bits)) as u8 {
        Type::SHORT_NUMBER_MAX => *encoded.first()?,
        number => number,
    };
    let version = version >> type_bits;
    let collection;
    let value = if type_number == Type::String as u8 {
        StringLayout::PackedIfShort.copy(encoded)
    } else {
        collection = Collection::decode(type_number, encoded, format.order.seed)?;
        Value::Collection(&collection)
    };
    let record =
        Record::new(format.order.position(key), key, value, expires_at_ms, version, scratch);
    let Some(file) = format.file.filter(|_| format.cold_rule.admits_record(&record)) else {
        return Some(record);
    };
    let place =
        Place { file: Arc::clone(file), offset: end - (bytes.len() + encoded.len()) as u64 };
    Some(record.save(place, Digest { length: encoded.len(), checksum: crc32c::crc32c(encoded) }))
}

/// Moves the records of the chunks into an empty database.
fn assemble(database: &mut Database, mut decoded: Vec<Decoded>) -> Result<(), SnapshotError> {
    let ascends = |decoded: &[Decoded]| {
        decoded.iter().flatten().is_sorted_by(|first, second| first.order(second).is_lt())
    };
    // Only the records of a cluster with another hash key need a sort.
    if !ascends(&decoded) {
        let mut records = Vec::from_iter(decoded.into_iter().flatten());
        records.sort_unstable_by(Record::order);
        decoded = vec![records];
        if !ascends(&decoded) {
            return Err(SnapshotError::Damaged("a key occurs twice"));
        }
    }
    database.fill(decoded.into_iter().flatten());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use squall_api::features::LEVEL_FIRST;

    use super::*;

    /// Returns a store and its encoding. Some records are larger than a chunk.
    fn filled(keys: u32) -> (Store, Vec<u8>) {
        let mut store = Store::at_level(7, LEVEL_FIRST);
        for key in 0..keys {
            let value =
                vec![key as u8; if key % 500 == 0 { CHUNK_BYTES + 10 } else { key as usize % 700 }];
            let expires_at_ms = (key % 3 == 0).then_some(u64::from(key) + 1);
            store.set(format!("key:{key}").as_bytes(), &value, expires_at_ms);
        }
        let mut bytes = Vec::new();
        store.view().write(&mut bytes).unwrap();
        (store, bytes)
    }

    fn load(bytes: &[u8], hash_key: u128, parallel: bool) -> Result<Store, SnapshotError> {
        // A small buffer, so that records often go beyond it.
        let mut input = std::io::BufReader::with_capacity(1000, bytes);
        let mut store = Store::at_level(hash_key, LEVEL_FIRST);
        store.revision = codec::read_varint(&mut input)?;
        let count = codec::read_varint(&mut input)?;
        let format = Format::of(&store, None);
        if parallel {
            assemble(
                &mut store.databases[0],
                decode_in_parallel(count, &mut 0, &mut input, format)?,
            )?;
        } else {
            read(&mut store.databases[0], format, count, &mut 0, &mut input)?;
        }
        Ok(store)
    }

    #[test]
    fn parallel_restore_equals_serial_with_any_hash_key() {
        let (store, bytes) = filled(3000);
        for (hash_key, parallel) in [(7, false), (7, true), (8, false), (8, true)] {
            let loaded = load(&bytes, hash_key, parallel).unwrap();
            crate::store::tests::check_invariants(&loaded);
            assert_eq!(
                (loaded.len(0), loaded.bytes(), loaded.revision()),
                (3000, store.bytes(), 3000)
            );
            let all = |store: &Store| {
                store.range(Bound::Unbounded, Bound::Unbounded, 0).cloned().collect::<Vec<_>>()
            };
            assert!(all(&loaded) == all(&store), "hash key {hash_key}, in parallel: {parallel}");
        }
    }

    #[test]
    fn damaged_record_fails_without_a_deadlock() {
        let (store, bytes) = filled(2000);
        for parallel in [false, true] {
            assert!(matches!(
                load(&bytes[..bytes.len() - 1], 7, parallel),
                Err(SnapshotError::Io(_))
            ));
            // Every record but one has a version beyond this revision.
            let mut damaged = Vec::new();
            codec::put_varint(&mut damaged, 1);
            let mut rest = &bytes[..];
            assert_eq!(codec::take_varint(&mut rest), Some(store.revision()));
            damaged.extend_from_slice(rest);
            assert!(matches!(load(&damaged, 7, parallel), Err(SnapshotError::Damaged(_))));
        }
    }
}
