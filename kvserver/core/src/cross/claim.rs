//! What a request or a lock uses in one partition, and whether two of them conflict.

use alloc::collections::BTreeSet;
use alloc::string::String;

use bytes::Bytes;
use squall_api::partitions::DatabaseSet;

const SHOWN_KEY_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Read,
    /// Includes reads.
    Write,
}

/// Keys, whether or not they exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    /// All that the partition has of these databases.
    pub whole: DatabaseSet,
    /// Each with its database.
    pub keys: BTreeSet<(u8, Bytes)>,
}

impl KeySet {
    pub const EVERYTHING: Self = Self { whole: DatabaseSet::ALL, keys: BTreeSet::new() };

    /// Whether it has all keys of some database.
    pub fn has_whole(&self) -> bool {
        self.whole != DatabaseSet::NONE
    }

    pub fn add(&mut self, other: Self) {
        self.whole = self.whole.union(other.whole);
        self.keys.extend(other.keys);
    }

    pub fn has(&self, member: &(u8, Bytes)) -> bool {
        self.whole.includes(DatabaseSet::of(member.0)) || self.keys.contains(member)
    }

    /// Describes its members for an operator.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let whole = self.has_whole().then(|| format!("all keys of database {}", self.whole));
        whole.into_iter().chain(self.keys.iter().map(|(database, key)| name_of(*database, key)))
    }

    fn has_any_of(&self, database: u8) -> bool {
        self.whole.includes(DatabaseSet::of(database))
            || self.keys.range((database, Bytes::new())..).next().is_some_and(|it| it.0 == database)
    }

    fn overlaps(&self, other: &Self) -> bool {
        !self.keys.is_disjoint(&other.keys)
            || self.whole.iter().any(|database| other.has_any_of(database))
            || other.whole.iter().any(|database| self.has_any_of(database))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub mode: Mode,
    pub keys: KeySet,
}

impl Claim {
    pub fn conflicts_with(&self, other: &Self) -> bool {
        (self.mode == Mode::Write || other.mode == Mode::Write) && self.keys.overlaps(&other.keys)
    }
}

pub(super) fn name_of(database: u8, key: &[u8]) -> String {
    let shown = key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii();
    if database == 0 {
        format!("\"{shown}\"")
    } else {
        format!("\"{shown}\" of database {database}")
    }
}
