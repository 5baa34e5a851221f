//! Restores a database from a snapshot, in parallel if it is large.
//!
//! The caller splits the stream into chunks of whole records. Threads decode the chunks and sort
//! their keys. The merged result does not depend on timing.

use std::io::{self, BufRead};
use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use bytes::Buf;

use super::hash::Order;
use super::record::Value;
use super::snapshot::{BYTES_MAX, SnapshotError, TYPE_BITS};
use super::types::Collection;
use super::{Database, KeyIndex, Record};
use crate::codec;

/// More threads gain little: one thread reads and checksums the stream.
const THREADS: usize = 3;
/// Fewer records are not worth a thread. Simulations have no threads, and stay below this.
const PARALLEL_FROM: u64 = 100_000;
const PIECE_BYTES: usize = 1 << 20;

struct Piece {
    number: usize,
    bytes: Vec<u8>,
}

/// What decoding needs to know of the store.
#[derive(Clone, Copy)]
struct Rules {
    order: Order,
    revision: u64,
}

/// The output of one thread.
#[derive(Default)]
struct Made {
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

fn by_key(a: &(u128, Record), b: &(u128, Record)) -> std::cmp::Ordering {
    a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key()))
}

/// Reads `count` records into an empty database of a store at `revision`.
pub(super) fn read(
    database: &mut Database,
    revision: u64,
    count: u64,
    input: &mut impl BufRead,
) -> Result<(), SnapshotError> {
    let rules = Rules { order: database.order, revision };
    let made = if count < PARALLEL_FROM {
        let mut made = Made::default();
        cut(count, input, |piece| made.take(piece, rules))?;
        vec![made.sorted()]
    } else {
        make_in_parallel(count, input, rules)?
    };
    assemble(database, made)
}

fn make_in_parallel(
    count: u64,
    input: &mut impl BufRead,
    rules: Rules,
) -> Result<Vec<Made>, SnapshotError> {
    thread::scope(|scope| {
        let start = |_| {
            let (sender, pieces) = mpsc::sync_channel(2);
            (sender, scope.spawn(move || make(&pieces, rules)))
        };
        let (senders, threads): (Vec<_>, Vec<_>) = (0..THREADS).map(start).unzip();
        // Round robin: the chunks have about the same size.
        let cut = cut(count, input, |piece| {
            senders[piece.number % THREADS].send(piece).expect("a thread takes all of its pieces");
            Ok(())
        });
        drop(senders);
        let made =
            threads.into_iter().map(|thread| thread.join().expect("making records does not panic"));
        let made: Result<Vec<Made>, SnapshotError> = made.collect();
        cut.and(made)
    })
}

fn make(pieces: &Receiver<Piece>, rules: Rules) -> Result<Made, SnapshotError> {
    let mut made = Made::default();
    let mut result = Ok(());
    for piece in pieces {
        // Drain the channel after an error, too: the reader keeps sending.
        result = result.and_then(|()| made.take(piece, rules));
    }
    result.map(|()| made.sorted())
}

/// Splits the stream into chunks of whole records.
fn cut(
    count: u64,
    input: &mut impl BufRead,
    mut hand_out: impl FnMut(Piece) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut left = count;
    let mut piece = Piece { number: 0, bytes: Vec::new() };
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
        piece.bytes.extend_from_slice(&buffered[..whole]);
        input.consume(whole);
        if left > 0 {
            // The next record extends beyond the buffer.
            copy_record(input, &mut piece.bytes)?;
            left -= 1;
        }
        if piece.bytes.len() >= PIECE_BYTES || left == 0 {
            let number = piece.number + 1;
            let bytes = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
            hand_out(mem::replace(&mut piece, Piece { number, bytes }))?;
        }
    }
    Ok(())
}

/// Returns the length of the first record; `None` if it is incomplete or damaged.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    codec::take_varint(&mut rest)?;
    codec::take_varint(&mut rest)?;
    for _ in 0..2 {
        let length = usize::try_from(codec::take_varint(&mut rest)?).ok()?;
        rest = rest.get(length..)?;
    }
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

impl Made {
    fn take(&mut self, piece: Piece, rules: Rules) -> Result<(), SnapshotError> {
        let mut rest = &piece.bytes[..];
        let mut scratch = Vec::new();
        while rest.has_remaining() {
            let record = take_record(&mut rest, rules, &mut scratch)
                .ok_or(SnapshotError::Damaged("a record cannot be understood"))?;
            if !(1..=rules.revision).contains(&record.version()) {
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

fn take_record(bytes: &mut &[u8], rules: Rules, scratch: &mut Vec<u8>) -> Option<Record> {
    let (tagged, type_bits) =
        (codec::take_varint(bytes)?, if rules.order.is_by_slot { TYPE_BITS } else { 0 });
    let (version, type_number) = (tagged >> type_bits, (tagged % (1 << type_bits)) as u8);
    let expires_at_ms = codec::take_varint(bytes)?.checked_sub(1);
    let (key, value) = (codec::take_slice(bytes)?, codec::take_slice(bytes)?);
    let collection;
    let value = if type_number == 0 {
        Value::copy(value, true)
    } else {
        collection = Collection::decode(type_number, value, rules.order.seed)?;
        Value::Collection(&collection)
    };
    Some(Record::new(rules.order.position(key), key, value, expires_at_ms, version, scratch))
}

fn assemble(database: &mut Database, made: Vec<Made>) -> Result<(), SnapshotError> {
    let mut records = Vec::new();
    let mut keys = Vec::new();
    for made in made {
        records.extend(made.records);
        keys.extend(made.keys);
    }
    // Merges the threads' runs; only those of a cluster with another hash key need more.
    records.sort_by(Record::order);
    if records.windows(2).any(|pair| pair[0].order(&pair[1]).is_eq()) {
        return Err(SnapshotError::Damaged("a key occurs twice"));
    }
    database.len = records.len();
    let mut expiries = Vec::new();
    for record in &records {
        database.bytes += record.bytes();
        let deadline = |at_ms| (at_ms, Arc::from(record.key()));
        expiries.extend(record.expires_at_ms().map(deadline));
        database.field_expiries.extend(record.field_expiry_ms().map(deadline));
    }
    database.fill_buckets(records);
    // Bulk construction takes a fraction of the time of a million insertions.
    database.expiries = expiries.into_iter().collect();
    keys.sort_by(by_key);
    database.keys = KeyIndex::from_sorted(keys.iter().map(|(_, record)| record.key()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;
    use crate::store::Store;

    /// Returns a store and its encoding. Some records are larger than a chunk.
    fn filled(keys: u32) -> (Store, Vec<u8>) {
        let mut store = Store::packed(7, false);
        for key in 0..keys {
            let value =
                vec![key as u8; if key % 500 == 0 { PIECE_BYTES + 10 } else { key as usize % 700 }];
            let expires_at_ms = (key % 3 == 0).then_some(u64::from(key) + 1);
            store.set(format!("key:{key}").as_bytes(), &value, expires_at_ms);
        }
        let mut bytes = Vec::new();
        store.view().write_records(&mut bytes).unwrap();
        (store, bytes)
    }

    fn load(bytes: &[u8], hash_key: u128, parallel: bool) -> Result<Store, SnapshotError> {
        // A small buffer, so that records often go beyond it.
        let mut input = io::BufReader::with_capacity(1000, bytes);
        let mut store = Store::packed(hash_key, false);
        store.revision = codec::read_varint(&mut input)?;
        let count = codec::read_varint(&mut input)?;
        let rules = Rules { order: store.databases[0].order, revision: store.revision };
        match parallel {
            true => assemble(&mut store.databases[0], make_in_parallel(count, &mut input, rules)?)?,
            false => read(&mut store.databases[0], store.revision, count, &mut input)?,
        }
        Ok(store)
    }

    #[test]
    fn threads_make_what_one_makes_also_in_the_order_of_another_hash_key() {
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
    fn a_damaged_record_is_an_error_and_nobody_waits_for_ever() {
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
