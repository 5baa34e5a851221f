//! Releases the expiries that a live import has held back.
//!
//! Until the import ends, the source decides when a key expires. So the import adds the start of
//! [`HELD_EXPIRIES_MS`] to each expiry, which moves it far into the future.

use alloc::sync::Arc;

use squall_api::limits::HELD_EXPIRIES_MS;

use super::types::Hash;
use super::{Database, Store};

/// Ordered as they are released.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    expiry: HeldExpiry,
    database: usize,
    key: Arc<[u8]>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HeldExpiry {
    /// The expiries of a hash's fields. They come first, because the index has only the earliest
    /// field.
    Fields,
    /// The true expiry of a key.
    Key { at_ms: u64 },
}

impl Store {
    /// Gives up to `keys_max` keys their true expiries, earliest first. Returns the time before
    /// which no other held expiry is due, if one is left.
    #[doc(hidden)]
    pub fn release_expiries(&mut self, keys_max: usize, now_ms: u64) -> Option<u64> {
        let selected = self.selected_index();
        for _ in 0..keys_max {
            let Some(Held { expiry, database, key }) = self.next_held() else { break };
            self.select(database);
            match expiry {
                HeldExpiry::Key { at_ms } => self.set_expiry(&key, Some(at_ms)),
                // Only hashes have field expiries, so the type is right.
                HeldExpiry::Fields => _ = self.edit(&key, "hexpire", now_ms, release_fields),
            }
        }
        self.select(selected);
        self.next_held().map(|held| match held.expiry {
            HeldExpiry::Key { at_ms } => at_ms,
            HeldExpiry::Fields => 0,
        })
    }

    fn next_held(&self) -> Option<Held> {
        let databases = self.used_databases().iter().enumerate();
        databases.filter_map(|(index, database)| first_held(index, database)).min()
    }
}

fn first_held(index: usize, database: &Database) -> Option<Held> {
    if let Some((_, key)) = database.field_expiries.first_in(HELD_EXPIRIES_MS) {
        return Some(Held { expiry: HeldExpiry::Fields, database: index, key: key.clone() });
    }
    let (held_ms, key) = database.expiries.first_in(HELD_EXPIRIES_MS)?;
    let expiry = HeldExpiry::Key { at_ms: held_ms - HELD_EXPIRIES_MS.start };
    Some(Held { expiry, database: index, key: key.clone() })
}

fn release_fields(hash: &mut Hash) {
    for (name, value) in hash.clone().iter() {
        if let Some(held_ms) = hash.expiry_ms(name)
            && HELD_EXPIRIES_MS.contains(&held_ms)
        {
            hash.set(name, value, Some(held_ms - HELD_EXPIRIES_MS.start));
        }
    }
}
