//! Loads the records of the next few entries or reads into the processor's caches, so that their
//! misses overlap. It changes no state, so it may guess: a command's key is its first argument, and
//! all commands use the database of the first.

use super::{EncodedBundle, KvStateMachine, Proposal, entry};
use crate::command::Batch;
use crate::command::prelude::*;

/// More keys would only push the first ones out of the caches.
const KEYS_MAX: usize = 1024;

impl KvStateMachine {
    /// Prefetches for encoded entries.
    #[doc(hidden)]
    pub fn prefetch_entries<'a>(&self, entries: impl Iterator<Item = &'a Bytes>) {
        let mut entries = entries.peekable();
        let database = entries.peek().and_then(|first| entry::peek_database(first));
        let keys = entries.flat_map(|entry| Proposal::keys(entry));
        self.prefetch(database.unwrap_or(0), keys);
    }

    /// Prefetches for the requests of a bundle, which [`Self::prefetch_entries`] leaves out.
    #[doc(hidden)]
    pub fn prefetch_bundle(&self, bundle: &EncodedBundle) {
        if let Some((database, keys)) = entry::prefetched_keys(bundle) {
            self.prefetch(database, keys);
        }
    }

    #[doc(hidden)]
    pub fn prefetch_batches<'a>(&self, batches: impl Iterator<Item = &'a Batch>) {
        let mut batches = batches.peekable();
        let database = batches.peek().map_or(0, |first| first.database);
        let calls = batches.flat_map(|batch| &batch.calls);
        self.prefetch(database, calls.filter_map(|call| call.args.get(1)).map(|key| &key[..]));
    }

    pub(crate) fn prefetch<'a>(&self, database: u8, keys: impl Iterator<Item = &'a [u8]>) {
        let partitions = self.store.placement.partitions_per_database();
        self.store.database(database.into()).prefetch(partitions, keys.take(KEYS_MAX));
    }
}
