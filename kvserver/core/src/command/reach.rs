//! Which data a call uses, and so which partition can run it.
//!
//! A node routes by these rules, and a partition checks by them what it receives. They decide
//! replies, so they change only with a feature level.

use squall_api::partitions::{DatabaseSet, Partition, SLOTS, Scope, hash_tag, key_slot};

use super::keyspace::revision::Subject;
use super::keyspace::{slots, sort};
use super::prelude::*;
use super::{Batch, Call, Place, Search, flag, transaction};
use crate::store::Placement;

/// What a command uses: the action `reach` of its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The keys of its row. Without any, every partition can run it.
    Keys,
    /// The keys from this argument on, which its row does not declare.
    KeysFrom(usize),
    /// Its keys, and those that the patterns of `SORT` name.
    Patterns,
    /// Its key, also in the database of its last argument.
    Move,
    /// Its keys, the second one in the database of its option `DB`.
    Copy,
    /// The two databases that it names.
    Swap,
    /// It selects the database of its last argument.
    Select,
    /// The slot that its arguments name.
    Slot,
    /// All keys of the database. In a divided one, the node merges the partitions' replies.
    Database(Merge),
    /// As `Database`, for all partitions.
    Cluster(Merge),
    /// The numbers that the base partition issues.
    Base,
    /// It changes the shared state, whose original is in the root.
    Shared,
    /// The group that it is sent to, also after that has split.
    Group,
}

/// How the replies of several partitions become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// They are equal unless one is an error.
    Same,
    Sum,
    /// The least number; nil counts as none.
    Least,
    /// Arrays, one after the other.
    Join,
    /// Arrays of 0 and 1, item by item.
    Or,
    /// The first one that is no error.
    Found,
    /// The sum of `DEBUG DIGEST`.
    Digest,
    /// One of the keys, if there is any.
    Random,
    /// Pages of keys in byte order.
    Range,
    /// As `Range`. A prefix with a whole hash tag lies in one slot.
    Prefix,
    /// Only the partition of the cursor runs it.
    Scan,
    /// The rows of `CLUSTER SLOT-STATS`, in the requested order.
    SlotStats,
    /// As `Least`, or a list of the partitions. A call may also name one of them.
    Revision,
}

/// The slots of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Slots {
    #[default]
    None,
    One(u16),
    Several,
}

/// What calls use together, so that one partition must have it all to run them atomically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Footprint {
    /// The databases of its keys.
    pub databases: DatabaseSet,
    pub slots: Slots,
    /// The lowest and the highest of `slots`.
    span: Option<(u16, u16)>,
    pub needs_base: bool,
    pub changes_shared: bool,
    swaps_databases: bool,
}

impl Footprint {
    /// Returns the footprint of calls that begin in `database`.
    #[inline]
    pub fn of<'a>(calls: impl IntoIterator<Item = &'a Call>, mut database: u8) -> Self {
        let mut footprint = Self::default();
        for call in calls {
            footprint.add(call, &mut database);
        }
        footprint
    }

    /// Adds a call that runs in `database`, which it may change.
    pub fn add(&mut self, call: &Call, database: &mut u8) {
        if call.is_transaction() {
            for (guarded, key) in transaction::guarded_keys(call, *database) {
                self.add_key(guarded, key);
            }
            let mut selected = *database;
            return call.inner.iter().for_each(|inner| self.add(inner, &mut selected));
        }
        for key in call.keys() {
            self.add_key(*database, key);
        }
        let args = &call.args;
        let index_of = |argument: &Bytes| database_index(argument).ok().map(|index| index as u8);
        match call.spec.action.reach {
            Reach::Keys | Reach::Group => {}
            Reach::KeysFrom(at) => {
                args.iter().skip(at).for_each(|key| self.add_key(*database, key))
            }
            Reach::Patterns => {
                sort::key_patterns(args).for_each(|pattern| self.add_prefix(*database, pattern));
            }
            Reach::Move => self.add_databases(args.last().and_then(index_of)),
            Reach::Copy => {
                let options = args[3..].windows(2).filter(|pair| is(&pair[0], "DB"));
                self.add_databases(options.filter_map(|pair| index_of(&pair[1])));
            }
            Reach::Swap => {
                self.swaps_databases = true;
                self.add_databases(args[1..].iter().filter_map(index_of));
                self.add_whole(DatabaseSet::NONE);
            }
            Reach::Select => *database = args.last().and_then(index_of).unwrap_or(*database),
            Reach::Slot => match slots::named_slot(call.spec.name, args) {
                Some(slot) => self.add_slot(*database, slot),
                None => self.add_databases([*database]),
            },
            Reach::Database(Merge::Revision) => match Subject::parse(args) {
                Ok(Subject::Key(key)) => self.add_key(*database, key),
                Ok(Subject::Prefix(prefix)) => self.add_prefix(*database, prefix),
                Ok(Subject::Slot(slot)) => self.add_slot(*database, slot),
                Ok(Subject::Partitions) => self.add_whole(DatabaseSet::of(*database)),
                Ok(Subject::Unnamed) | Err(_) => self.add_databases([*database]),
            },
            Reach::Database(Merge::Prefix) => self.add_prefix(*database, &args[1]),
            Reach::Database(_) => self.add_whole(DatabaseSet::of(*database)),
            // One partition's scripts are as good as another's.
            Reach::Cluster(Merge::Or | Merge::Found) => {}
            Reach::Cluster(_) => self.add_whole(DatabaseSet::ALL),
            Reach::Base => self.needs_base = true,
            Reach::Shared => self.changes_shared = true,
        }
    }

    #[inline]
    pub fn add_key(&mut self, database: u8, key: &[u8]) {
        self.add_slot(database, key_slot(key) as u16);
    }

    #[inline]
    fn add_slot(&mut self, database: u8, slot: u16) {
        self.databases = self.databases.union(DatabaseSet::of(database));
        let (lowest, highest) = self.span.unwrap_or((slot, slot));
        self.span = Some((lowest.min(slot), highest.max(slot)));
        self.slots = match self.slots {
            Slots::None => Slots::One(slot),
            Slots::One(only) if only == slot => Slots::One(slot),
            _ => Slots::Several,
        };
    }

    /// Adds the keys that begin with `prefix`.
    pub fn add_prefix(&mut self, database: u8, prefix: &[u8]) {
        if hash_tag(prefix).is_some() {
            self.add_key(database, prefix);
        } else {
            self.add_whole(DatabaseSet::of(database));
        }
    }

    fn add_whole(&mut self, databases: DatabaseSet) {
        self.databases = self.databases.union(databases);
        (self.slots, self.span) = (Slots::Several, Some((0, SLOTS - 1)));
    }

    pub(super) fn add_databases(&mut self, databases: impl IntoIterator<Item = u8>) {
        for database in databases {
            self.databases = self.databases.union(DatabaseSet::of(database));
        }
    }

    /// Whether `partition` has all of it, and in a divided database within one slot.
    #[inline]
    pub fn fits(&self, partition: &Partition) -> bool {
        let is_divided = matches!(partition.scope, Scope::Slots { .. });
        !(is_divided && self.slots == Slots::Several) && self.lies_in(partition)
    }

    pub fn lowest_slot(&self) -> u16 {
        self.span.map_or(0, |(lowest, _)| lowest)
    }

    /// Returns its lowest slot in its first database, or else in the `selected` one.
    pub fn first_place(&self, selected: u8) -> Place {
        Place { database: self.databases.first().unwrap_or(selected), slot: self.lowest_slot() }
    }

    /// Whether a transaction across partitions can run its calls.
    pub fn can_cross(&self) -> bool {
        !(self.needs_base || self.changes_shared || self.swaps_databases)
    }

    /// Whether `partition` has all of it.
    #[inline]
    pub fn lies_in(&self, partition: &Partition) -> bool {
        let scope = partition.scope;
        let (first, last) = scope.slots();
        self.span.is_none_or(|(lowest, highest)| first <= lowest && highest <= last)
            && scope.databases().includes(self.databases)
            && (partition.is_base || !self.needs_base)
            && (scope == Scope::EVERYTHING || !self.changes_shared)
    }

    /// Whether it would fit no partition if `database` had its own.
    pub fn leaves(&self, database: u8) -> bool {
        self.changes_shared
            || self.databases.count() > 1
            || (self.needs_base && self.databases == DatabaseSet::of(database))
    }

    /// Returns the error for calls that fit no partition.
    #[cold]
    pub fn refusal(&self) -> Frame {
        Frame::error(if self.changes_shared {
            "ERR in a store with partitions, users, settings and functions cannot change within a \
             transaction"
        } else if self.databases.count() > 1 {
            "CROSSSLOT Keys in request are in databases of different partitions"
        } else if self.needs_base {
            "CROSSSLOT NEXTID belongs to another partition than this database; send it alone"
        } else {
            "CROSSSLOT Keys in request don't hash to the same slot"
        })
    }
}

impl Call {
    /// Whether its footprint may be more than one key. It takes constant time.
    #[inline]
    pub fn may_cross(&self) -> bool {
        let has_one_key = match self.spec.keys {
            [] => !self.is_transaction(),
            [only] => {
                matches!(only.search, Search::Range { last, .. } if last == only.start as i64)
            }
            _ => false,
        };
        !has_one_key || self.spec.action.reach != Reach::Keys
    }

    /// Returns how replies are merged, if several partitions run it, each on its own keys.
    #[inline]
    pub fn merge(&self) -> Option<Merge> {
        match self.spec.action.reach {
            Reach::Database(merge) | Reach::Cluster(merge) => Some(merge),
            _ => None,
        }
    }

    /// Whether it is `REVISION` without options. Alone, it reads all partitions of its database.
    #[inline]
    pub fn is_bare_revision(&self) -> bool {
        self.spec.action.reach == Reach::Database(Merge::Revision) && self.args.len() == 1
    }

    /// Returns the digest of `EVALSHA` and `EVALSHA_RO`.
    pub fn script_digest(&self) -> Option<&Bytes> {
        let names_digest =
            self.runs_script() && !self.spec.has(flag::SCRIPT_TEXT | flag::CALLS_FUNCTION);
        names_digest.then(|| &self.args[1])
    }
}

impl Placement {
    /// Whether the group may run `batch`. A node whose routes are out of date sends others.
    #[inline]
    pub fn admits(&self, batch: &Batch) -> bool {
        self.has_everything() || self.partition_admits(batch)
    }

    fn partition_admits(&self, batch: &Batch) -> bool {
        // A piece runs only under its lock, and a child of its partition has none.
        if batch.is_across() {
            return !self.is_sealed();
        }
        let mut database = batch.database;
        batch.calls.iter().all(|call| match call.spec.action.reach {
            Reach::Group => true,
            Reach::Shared => self.partition.group.is_root(),
            _ if self.is_sealed() => false,
            Reach::Database(_) | Reach::Cluster(_) => true,
            _ => {
                let mut footprint = Footprint::default();
                footprint.add(call, &mut database);
                footprint.lies_in(&self.partition)
            }
        })
    }
}
