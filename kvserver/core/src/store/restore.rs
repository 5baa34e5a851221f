//! Restores a database from a snapshot, in parallel if it is large.
//!
//! The caller splits the stream into chunks of whole records. Threads decode the chunks and sort
//! their keys. The merged result does not depend on timing.

use alloc::vec::Vec;
use core::mem;

use super::hash::Order;
use super::index::KeyIndex;
use super::record::Value;
use super::snapshot::{BYTES_MAX, SnapshotError, TYPE_BITS};
use super::types::Collection;
use super::{Database, Record, StringLayout};
use crate::codec;
use crate::host::io::{self, BufRead};
use crate::host::mpsc::{self, Receiver};
use crate::host::thread;

/// More threads gain little: one thread reads and checksums the stream.
const THREADS: usize = 3;
/// Fewer records are not worth a thread. Simulations have no threads, and stay below this.
const PARALLEL_FROM: u64 = 100_000;
const CHUNK_BYTES: usize = 1 << 20;

/// What decoding needs to know of the store.
#[derive(Clone, Copy)]
struct Format {
    order: Order,
    revision: u64,
}

/// The output of one thread.
#[derive(Default)]
struct Decoded {
    /// One large allocation returns to the system. Small ones would fragment the heap.
    records: Vec<Record>,
    /// Sorted by key. The prefix decides most comparisons without a cache miss.
    keys: Vec<(u128, Record)>,
}

/// Returns the key's prefix as a number of the same order.
fn first_bytes(key: &[u8]) -> u128 {
    let mut first = [0; size_of::<u128>()];
    let count = key.len().min(first.len());
    first[..count].copy_from_slice(&key[..count]);
    u128::from_be_bytes(first)
}

fn by_key(a: &(u128, Record), b: &(u128, Record)) -> core::cmp::Ordering {
    a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key()))
}

/// Reads `count` records into an empty database of a store at `revision`.
pub(super) fn read(
    database: &mut Database,
    revision: u64,
    count: u64,
    input: &mut impl BufRead,
) -> Result<(), SnapshotError> {
    let format = Format { order: database.order, revision };
    let decoded = if count < PARALLEL_FROM {
        let mut decoded = Decoded::default();
        split(count, input, |chunk| decoded.take(chunk, format))?;
        vec![decoded.sorted()]
    } else {
        decode_in_parallel(count, input, format)?
    };
    assemble(database, decoded)
}

fn decode_in_parallel(
    count: u64,
    input: &mut impl BufRead,
    format: Format,
) -> Result<Vec<Decoded>, SnapshotError> {
    thread::scope(|scope| {
        let start = |_| {
            let (sender, chunks) = mpsc::sync_channel(2);
            (sender, scope.spawn(move || decode(&chunks, format)))
        };
        let (senders, threads): (Vec<_>, Vec<_>) = (0..THREADS).map(start).unzip();
        // Round robin: the chunks have about the same size.
        let mut next = 0;
        let result = split(count, input, |chunk| {
            senders[next % THREADS].send(chunk).expect("a thread drains its channel");
            next += 1;
            Ok(())
        });
        drop(senders);
        let decoded = threads
            .into_iter()
            .map(|thread| thread.join().expect("decoding records does not panic"));
        let decoded: Result<Vec<Decoded>, SnapshotError> = decoded.collect();
        result.and(decoded)
    })
}

fn decode(chunks: &Receiver<Vec<u8>>, format: Format) -> Result<Decoded, SnapshotError> {
    let mut decoded = Decoded::default();
    let mut result = Ok(());
    for chunk in chunks {
        // Drain the channel after an error, too: the reader keeps sending.
        result = result.and_then(|()| decoded.take(chunk, format));
    }
    result.map(|()| decoded.sorted())
}

/// Splits the stream into chunks of whole records.
fn split(
    count: u64,
    input: &mut impl BufRead,
    mut emit: impl FnMut(Vec<u8>) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut left = count;
    let mut chunk = Vec::new();
    while left > 0 {
        let buffered = input.fill_buf()?;
        if buffered.is_empty() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut whole = 0;
        while left > 0
            && let Some(bytes) = record_bytes(&buffered[whole..])
        {
            whole += bytes;
            left -= 1;
        }
        chunk.extend_from_slice(&buffered[..whole]);
        input.consume(whole);
        if left > 0 {
            // The next record extends beyond the buffer.
            copy_record(input, &mut chunk)?;
            left -= 1;
        }
        if chunk.len() >= CHUNK_BYTES || left == 0 {
            let bytes = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
            emit(mem::replace(&mut chunk, bytes))?;
        }
    }
    Ok(())
}

/// Returns the length of the first record; `None` if it is incomplete or damaged.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    codec::take_varint(&mut rest)?;
    codec::take_varint(&mut rest)?;
    codec::take_slice(&mut rest)?;
    codec::take_slice(&mut rest)?;
    Some(bytes.len() - rest.len())
}

fn copy_record(input: &mut impl BufRead, out: &mut Vec<u8>) -> Result<(), SnapshotError> {
    codec::put_varint(out, codec::read_varint(input)?);
    codec::put_varint(out, codec::read_varint(input)?);
    codec::put_bytes(out, &codec::read_bytes(input, BYTES_MAX)?);
    // A collection has no limit. Memory grows only with the bytes that arrive.
    let length = codec::read_varint(input)?;
    codec::put_varint(out, length);
    if io::copy(&mut io::Read::take(input, length), out)? < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(())
}

impl Decoded {
    fn take(&mut self, chunk: Vec<u8>, format: Format) -> Result<(), SnapshotError> {
        let mut rest = &chunk[..];
        let mut scratch = Vec::new();
        while !rest.is_empty() {
            let record = take_record(&mut rest, format, &mut scratch)
                .ok_or(SnapshotError::Damaged("a record cannot be understood"))?;
            if !(1..=format.revision).contains(&record.version()) {
                return Err(SnapshotError::Damaged("a version that the store has not reached"));
            }
            self.keys.push((first_bytes(record.key()), record.clone()));
            self.records.push(record);
        }
        Ok(())
    }

    fn sorted(mut self) -> Self {
        self.keys.sort_unstable_by(by_key);
        self
    }
}

fn take_record(bytes: &mut &[u8], format: Format, scratch: &mut Vec<u8>) -> Option<Record> {
    let tagged = codec::take_varint(bytes)?;
    let type_bits = if format.order.is_by_slot { TYPE_BITS } else { 0 };
    let (version, type_number) = (tagged >> type_bits, (tagged % (1 << type_bits)) as u8);
    let expires_at_ms = codec::take_varint(bytes)?.checked_sub(1);
    let (key, value) = (codec::take_slice(bytes)?, codec::take_slice(bytes)?);
    let collection;
    let value = if type_number == 0 {
        StringLayout::PackedIfShort.copy(value)
    } else {
        collection = Collection::decode(type_number, value, format.order.seed)?;
        Value::Collection(&collection)
    };
    Some(Record::new(format.order.position(key), key, value, expires_at_ms, version, scratch))
}

fn assemble(database: &mut Database, decoded: Vec<Decoded>) -> Result<(), SnapshotError> {
    let mut records = Vec::new();
    let mut keys = Vec::new();
    for decoded in decoded {
        records.extend(decoded.records);
        keys.extend(decoded.keys);
    }
    // Merges the threads' runs; only those of a cluster with another hash key need more.
    records.sort_by(Record::order);
    if records.windows(2).any(|pair| pair[0].order(&pair[1]).is_eq()) {
        return Err(SnapshotError::Damaged("a key occurs twice"));
    }
    keys.sort_by(by_key);
    database.fill(records, KeyIndex::from_sorted(keys.iter().map(|(_, record)| record.key())));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use squall_api::features::LEVEL_FIRST;

    use super::*;
    use crate::store::Store;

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
        let format = Format { order: store.databases[0].order, revision: store.revision };
        match parallel {
            true => {
                assemble(&mut store.databases[0], decode_in_parallel(count, &mut input, format)?)?
            }
            false => read(&mut store.databases[0], store.revision, count, &mut input)?,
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
