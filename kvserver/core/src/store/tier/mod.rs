//! Lets values leave memory once a file has them, and brings them back for commands.
//!
//! A record that can be cold is *unsaved* after a write, *warm* once a spill or a snapshot has its
//! value, and *cold* when only that file has it. A read makes it warm again. Keys, expiries,
//! versions and sizes stay in memory. Nothing here is replicated, or changes what a command sees.
//!
//! | file | job |
//! |---|---|
//! | `queues.rs` | Chooses the values that leave. |
//! | `spill.rs`, `../unsaved.rs` | Writes unsaved values; lists them. |
//! | `manifest.rs`, `relocation.rs` | The places in a new file; points the records at them. |
//! | `../record/` | The warm and the cold form of a record; reads and verifies values. |
//! | `../pass.rs` | Reads many values together. |
//! | `../tier_sizes.rs` | Which records can be cold, and their sizes. |

mod manifest;
mod queues;
mod relocation;
mod spill;

use alloc::borrow::Cow;
use alloc::boxed::Box;

use squall_api::partitions::Scope;
use squall_raft_core::bugs::{Bug, planted};

pub(super) use self::manifest::Item;
pub use self::manifest::Manifest;
use self::queues::{Queue, Queues};
use self::relocation::Relocation;
pub use self::spill::SpillBatch;
use super::hash::slot_of;
use super::record::Temperature;
use super::{ColdRule, Counter, Database, Record, Store, TierSizes, Unreadable, ValueId};

/// The entries of the queues that one step examines.
const STEP_ENTRIES: usize = 256;

/// How often commands have used values that can be cold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierUses {
    /// The value was in memory.
    pub hits: u64,
    /// It came from the disk.
    pub misses: u64,
}

#[derive(Debug, Default)]
pub(super) struct Tier {
    warm_bytes_max: u64,
    queues: Queues,
    /// The entries of each queue that remain to be checked for their records.
    unchecked_entries: usize,
    relocation: Option<Relocation>,
    spilled: Option<Relocation>,
    hits: Counter,
    misses: Counter,
    /// Commands that have not run, or only in part, because a value was unreadable.
    failures: Counter,
}

/// What the node controls and observes.
#[doc(hidden)]
impl Store {
    /// Lets the values leave memory. All of them stay until the first limit. It visits each record.
    pub fn enable_tier(&mut self, rule: ColdRule) {
        debug_assert!(!self.has_tier());
        self.databases.iter_mut().for_each(|database| database.set_cold_rule(rule));
        self.tier = Some(Box::new(Tier { warm_bytes_max: u64::MAX, ..Tier::default() }));
    }

    #[inline]
    pub fn has_tier(&self) -> bool {
        self.tier.is_some()
    }

    pub(super) fn cold_rule(&self) -> ColdRule {
        self.databases[0].cold_rule
    }

    pub fn tier_sizes(&self) -> TierSizes {
        self.used_databases().iter().map(Database::tier_sizes).sum()
    }

    /// Returns the record of `key` in any database, if it still has the value of this version.
    pub fn record_at_version(&self, key: &[u8], version: u64) -> Option<Record> {
        let mut all = self.used_databases().iter().filter_map(|database| database.stored(key));
        // A new expiry keeps a saved value.
        all.find(|it| {
            (it.value_version()..=it.version()).contains(&version)
                || planted(Bug::NewerValueFromPeer)
        })
        .cloned()
    }

    /// Returns the key that has a value.
    pub fn key_of(&self, value: ValueId) -> Option<&[u8]> {
        Some(self.find_value(value)?.1.key())
    }

    /// Takes the counts since the last call.
    pub fn take_tier_uses(&self) -> TierUses {
        self.tier.as_ref().map_or_else(TierUses::default, |tier| TierUses {
            hits: tier.hits.take() as u64,
            misses: tier.misses.take() as u64,
        })
    }

    /// Fails if a command has met an unreadable value since the last call. If that was in an entry,
    /// this state differs from that of the other replicas.
    ///
    /// # Errors
    /// As described.
    pub fn take_tier_failure(&self) -> Result<(), Unreadable> {
        match &self.tier {
            Some(tier) if tier.failures.take() > 0 => Err(Unreadable),
            _ => Ok(()),
        }
    }

    /// Does a short step towards at most `warm_bytes_max`, and towards the latest files. Returns
    /// whether more is left.
    pub fn tidy(&mut self, warm_bytes_max: u64) -> bool {
        let Some(tier) = &mut self.tier else { return false };
        tier.warm_bytes_max = warm_bytes_max;
        self.relocate_some();
        let must_cool = self.cool_some();
        let must_prune = self.prune_queues();
        must_cool || must_prune || self.is_relocating() || self.is_adopting_spill()
    }
}

/// What commands use.
impl Store {
    /// Brings the values of keys of a database into memory, and counts their use. They stay until
    /// the next call. Waits for the disk, unless they were fetched.
    pub(crate) fn warm<'k>(
        &mut self,
        database: usize,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Unreadable> {
        self.cool_some();
        let Some(tier) = &mut self.tier else { return Ok(()) };
        let database = &mut self.databases[database];
        for key in crate::host::paced(keys) {
            match database.stored(key) {
                Some(record) if record.is_cold() => {
                    tier.misses.add(1);
                    let warm = record.warm(record.load().inspect_err(|_| tier.failures.add(1))?);
                    warm.set_uses(1);
                    tier.queues.admit(ValueId::of(&warm));
                    database.exchange(warm);
                }
                Some(record) if record.is_saved() || database.cold_rule.admits_record(record) => {
                    tier.hits.add(1);
                    record.set_uses(record.uses() + 1);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns a record whose value is in memory, for a key that the command does not name. The
    /// value stays cold. Waits for the disk, unless it was fetched.
    pub(crate) fn load<'a>(&self, record: &'a Record) -> Result<Cow<'a, Record>, Unreadable> {
        let Some(tier) = self.tier.as_ref().filter(|_| record.is_cold()) else {
            return Ok(Cow::Borrowed(record));
        };
        tier.misses.add(1);
        record.load().map(Cow::Owned).inspect_err(|_| tier.failures.add(1))
    }

    /// Whether a failure has not been taken, so that the state may be wrong.
    pub(super) fn has_tier_failure(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| !tier.failures.is_zero())
    }

    /// Notes that a command has failed for an unreadable value; see [`Store::take_tier_failure`].
    pub(crate) fn count_tier_failure(&self) {
        self.tier.iter().for_each(|tier| tier.failures.add(1));
    }
}

impl Store {
    fn tier_mut(&mut self) -> &mut Tier {
        self.tier.as_mut().expect("only a store with a tier has such work")
    }

    /// Returns the record with a value, after the index of its database.
    fn find_value(&self, id: ValueId) -> Option<(usize, &Record)> {
        self.find_by(id.position, |record| record.value_version() == id.version)
    }

    /// `SWAPDB` moves records, so this searches all databases.
    fn find_by(&self, position: u64, is_it: impl Fn(&Record) -> bool) -> Option<(usize, &Record)> {
        self.used_databases().iter().enumerate().find_map(|(index, database)| {
            Some((index, database.records_at(position).find(|record| is_it(record))?))
        })
    }

    fn find_warm(&self, id: ValueId) -> Option<(usize, &Record)> {
        self.find_value(id).filter(|(_, record)| record.temperature() == Temperature::Warm)
    }

    /// Makes some warm values cold, while there are too many. Returns whether more must follow.
    fn cool_some(&mut self) -> bool {
        for _ in 0..STEP_ENTRIES {
            let warm_bytes = self.tier_sizes().warm_bytes;
            let Some(tier) = self.tier.as_mut().filter(|tier| warm_bytes > tier.warm_bytes_max)
            else {
                return false;
            };
            let Some((queue, id)) = tier.queues.pop_candidate() else {
                debug_assert!(false, "each warm record has an entry");
                return false;
            };
            let Some((index, record)) = self.find_warm(id) else { continue };
            let record = record.clone();
            match self.tier_mut().queues.judge(queue, id, record.uses()) {
                Some(uses) => record.set_uses(uses),
                None => {
                    self.databases[index].exchange(record.cooled());
                    record.free();
                }
            }
        }
        true
    }

    /// Drops entries whose records are gone, once they are the majority. Without a shortage of
    /// memory nothing else would. Returns whether more must follow.
    fn prune_queues(&mut self) -> bool {
        let warm_len = self.tier_sizes().warm_len as usize;
        let tier = self.tier_mut();
        if tier.unchecked_entries == 0 && tier.queues.len() > 2 * warm_len + STEP_ENTRIES {
            tier.unchecked_entries = tier.queues.len();
        }
        let step_entries = tier.unchecked_entries.min(STEP_ENTRIES);
        tier.unchecked_entries -= step_entries;
        for queue in [Queue::Probation, Queue::Main] {
            for _ in 0..step_entries {
                let Some((_, id)) = self.tier_mut().queues.pop(queue) else { break };
                if self.find_warm(id).is_some() {
                    self.tier_mut().queues.push(queue, id);
                }
            }
        }
        self.tier_mut().unchecked_entries > 0
    }

    /// Gives the child of a split a tier like this store's, for the records of its scope.
    pub(super) fn pass_tier_to(&self, child: &mut Store, scope: Scope) {
        let Some(tier) = &self.tier else { return };
        let (first, last) = scope.slots();
        let is_own = |id: &ValueId| (first.into()..=last.into()).contains(&slot_of(id.position));
        child.enable_tier(self.cold_rule());
        child.tier_mut().warm_bytes_max = tier.warm_bytes_max;
        child.tier_mut().queues = tier.queues.filtered(is_own);
    }
}
