//! The store's part of eviction: it offers candidates and deletes victims. The leader chooses
//! between the two steps (`node/request/eviction.rs`). Clients cannot send these commands.

use super::prelude::*;
use crate::store::{Database, EvictionOrder};

/// Neighbours in the store's order are unrelated, so a sample consists of short runs.
const RUN_KEYS: usize = 8;
/// Bounds the search for keys with an expiry, for each candidate.
const SKIPPED_MAX: usize = 32;

/// Replies with about `count` candidates: database, key, version, bytes, expiry.
pub fn sample(args: &[Bytes]) -> Parsed<impl Query> {
    let wanted = count(&args[1])?.min(1 << 16);
    Ok(move |mut db: Reader| {
        let Some(policy) = db.store.settings.eviction() else { return Ok(Frame::EMPTY) };
        let eligible = |database: &Database| {
            if policy.is_volatile { database.expiring_len() } else { database.stored_len() }
        };
        let total: usize = db.store.used_databases().iter().map(eligible).sum();
        let mut candidates = Vec::new();
        for (index, database) in db.store.used_databases().iter().enumerate() {
            let share = match policy.order {
                EvictionOrder::Ttl => wanted,
                _ => (wanted * eligible(database)).div_ceil(total.max(1)),
            };
            let (share, mut found) =
                (share.min(eligible(database)), alloc::collections::BTreeMap::new());
            for _ in (0..share.div_ceil(RUN_KEYS)).filter(|_| policy.order != EvictionOrder::Ttl) {
                let run = database.random_run(db.random.next_u64()).take(RUN_KEYS * SKIPPED_MAX);
                let run =
                    run.filter(|record| !policy.is_volatile || record.expires_at_ms().is_some());
                found.extend(run.take(RUN_KEYS.min(share)).map(|record| (record.key(), record)));
            }
            if policy.is_volatile {
                let soonest = database.by_expiry().take(share.saturating_sub(found.len()));
                found.extend(soonest.map(|record| (record.key(), record)));
            }
            candidates.extend(found.into_iter().map(|(key, record)| {
                let expiry_ms = record.expires_at_ms().unwrap_or(0);
                array![index, key, record.version(), database.bytes_of(record), expiry_ms]
            }));
        }
        Ok(Frame::Array(candidates))
    })
}

/// Deletes triples of database, key and version. Spares a key that changed after the choice, or
/// that the current policy protects.
pub fn evict(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let Some(policy) = db.store.settings.eviction() else { return Ok(Frame::OK) };
        for [database, key, version] in args[1..].as_chunks().0 {
            let version = integer(version)? as u64;
            db.store.select(database_index(database)?);
            let is_victim = |record: &Record| {
                record.version() == version
                    && (!policy.is_volatile || record.expires_at_ms().is_some())
            };
            if db.store.selected().stored(key).is_some_and(is_victim) {
                db.store.evicted_keys += u64::from(db.store.delete(key, db.now_ms, Event::EVICTED));
            }
        }
        Ok(Frame::OK)
    })
}
