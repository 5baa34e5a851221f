//! The store's part of eviction: it offers candidates and deletes victims. The leader chooses
//! between the two steps. Clients cannot send these commands.

use alloc::collections::BTreeMap;

use crate::command::Random;
use crate::command::prelude::*;
use crate::cross::Mode;
use crate::store::{Database, Eviction, EvictionOrder};

const CANDIDATES_MAX: usize = 1 << 16;
/// Neighbours in the store's order are unrelated, so a sample consists of short runs.
const RUN_KEYS: usize = 8;
/// Bounds the search for keys with an expiry, for each candidate.
const SKIPPED_MAX: usize = 32;
/// Stands for no expiry in a candidate.
const NO_EXPIRY: u64 = 0;

fn may_evict(policy: Eviction, record: &Record) -> bool {
    !policy.is_volatile || record.expires_at_ms().is_some()
}

fn evictable_len(policy: Eviction, database: &Database) -> usize {
    if policy.is_volatile { database.expiring_len() } else { database.stored_len() }
}

/// `sample count` replies with about that many candidates: database, key, version, bytes, expiry.
pub fn sample(args: &[Bytes]) -> Parsed<impl Query> {
    let wanted = count(&args[1])?.min(CANDIDATES_MAX);
    Ok(move |mut db: Reader| {
        let Some(policy) = db.store.settings.eviction() else { return Ok(Frame::EMPTY) };
        let databases = db.store.used_databases();
        let total: usize = databases.iter().map(|database| evictable_len(policy, database)).sum();
        let mut candidates = Vec::new();
        for (index, database) in databases.iter().enumerate() {
            let evictable = evictable_len(policy, database);
            let share = match policy.order {
                // One database may have all the keys that expire soonest.
                EvictionOrder::Ttl => wanted,
                _ => db.random.share_of(wanted as u64, evictable as u64, total as u64) as usize,
            };
            let mut found = sample_database(database, policy, share.min(evictable), &mut db.random);
            found.retain(|key, _| !db.store.locks().exclude_key(index as u8, key, Mode::Read));
            candidates.extend(found.into_iter().map(|(key, record)| {
                let expiry_ms = record.expires_at_ms().unwrap_or(NO_EXPIRY);
                array![index, key, record.version(), database.bytes_of(record), expiry_ms]
            }));
        }
        Ok(Frame::Array(candidates))
    })
}

/// Returns about `count` distinct records by their keys.
fn sample_database<'a>(
    database: &'a Database,
    policy: Eviction,
    count: usize,
    random: &mut Random,
) -> BTreeMap<&'a [u8], &'a Record> {
    let mut found = BTreeMap::new();
    if policy.order != EvictionOrder::Ttl {
        for first in (0..count).step_by(RUN_KEYS) {
            let run = database.random_run(random.next_u64()).take(RUN_KEYS * SKIPPED_MAX);
            let run =
                run.filter(|record| may_evict(policy, record)).take(RUN_KEYS.min(count - first));
            found.extend(run.map(|record| (record.key(), record)));
        }
    }
    // Random runs find too little where few keys have an expiry.
    if policy.is_volatile {
        let soonest = database.by_expiry().take(count.saturating_sub(found.len()));
        found.extend(soonest.map(|record| (record.key(), record)));
    }
    found
}

/// `evict <database key version> ...` spares a key that changed after the choice, that the
/// current policy protects, or that a transaction is about to write.
pub fn evict(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let Some(policy) = db.store.settings.eviction() else { return Ok(Frame::OK) };
        for [database, key, version] in args[1..].as_chunks().0 {
            let version = integer(version)? as u64;
            let database = database_index(database)?;
            db.store.select(database);
            let is_victim =
                |record: &Record| record.version() == version && may_evict(policy, record);
            if db.store.selected().stored(key).is_some_and(is_victim)
                && !db.store.locks().exclude_key(database as u8, key, Mode::Read)
                && db.store.delete(key, db.now_ms, Event::EVICTED)
            {
                db.store.evicted_keys += 1;
            }
        }
        Ok(Frame::OK)
    })
}
