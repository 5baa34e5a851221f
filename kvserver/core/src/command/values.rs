//! Which values a call uses, so that a store with a tier can bring them into memory first.
//!
//! Naming too many costs a read. A command that uses other keys loads them with `Store::load`.

use super::keyspace::range;
use super::prelude::*;
use super::{Call, KeySpec, Reach, flag};
use crate::store::{ColdValue, Database, Store, Unreadable};

/// The options with which `SET` reads the old value.
const READING_OPTIONS: [&str; 5] = ["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"];
/// The kinds of access that leave the old value unread; see [`KeySpec::access`].
const BLIND_ACCESSES: [&str; 3] = ["OW", "RM", "not_key"];

impl From<Unreadable> for Frame {
    fn from(error: Unreadable) -> Frame {
        error!("ERR {error}")
    }
}

impl Call {
    /// Returns those of its own keys whose values it may use. For a script, that is a guess.
    pub(super) fn value_keys(&self) -> impl Iterator<Item = &[u8]> {
        let reads = |option: &Bytes| READING_OPTIONS.iter().any(|word| is(option, word));
        let is_blind = self.spec.has(flag::NO_VALUES)
            || (self.spec.has(flag::GET_OPTION) && !self.args.iter().skip(3).any(reads));
        let is_used = move |keys: &&KeySpec| {
            !is_blind && !BLIND_ACCESSES.iter().any(|blind| keys.access.starts_with(blind))
        };
        let named =
            self.spec.keys.iter().filter(is_used).flat_map(|keys| keys.positions(&self.args));
        let unlisted = match self.spec.action.reach {
            Reach::KeysFrom(first) => first..self.args.len(),
            _ => 0..0,
        };
        named.chain(unlisted).map(|at| &self.args[at][..])
    }

    /// Whether it or a call within it may use the value of a key that it names.
    #[doc(hidden)]
    pub fn uses_values(&self) -> bool {
        self.all().any(|call| call.value_keys().next().is_some()) || self.locked_values().is_some()
    }

    /// Brings its values into memory. The calls within a script or a transaction do that in turn.
    #[inline(never)]
    pub(crate) fn warm(&self, store: &mut Store, database: usize) -> Result<(), Unreadable> {
        if self.spec.has(flag::LUA) { Ok(()) } else { store.warm(database, self.value_keys()) }
    }

    /// Passes the values that it and the calls within it would wait for to `add`.
    pub(crate) fn find_cold_values<'a>(
        &self,
        store: &'a Store,
        mut database: &'a Database,
        now_ms: u64,
        add: &mut dyn FnMut(ColdValue),
    ) {
        let mut add_cold = |record: &Record| {
            if let Some(value) = record.cold_value() {
                add(value);
            }
        };
        for (index, key) in paced(self.locked_values().unwrap_or_default().keys) {
            store.database(index.into()).stored(&key).into_iter().for_each(&mut add_cold);
        }
        for call in paced(self.all()) {
            match call.spec.action.reach {
                Reach::Select => {
                    let selected = database_index(&call.args[1]).ok();
                    database = selected.map_or(database, |index| store.database(index));
                }
                _ if call.spec.has(flag::RANGE_OF_VALUES) => {
                    range::visit_values(&call.args, database, now_ms, &mut add_cold);
                }
                _ => paced(call.value_keys())
                    .filter_map(|key| database.stored(key))
                    .for_each(&mut add_cold),
            }
        }
    }
}
