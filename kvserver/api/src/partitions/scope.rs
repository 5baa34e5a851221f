//! A Raft group, and the keys that it has.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DATABASES, GROUPS_MAX, SLOTS};

/// The number of a Raft group. A child's is above those of all groups that existed before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct GroupId(u8);

impl GroupId {
    /// The only group of a cluster that was never split.
    pub const ROOT: Self = Self(0);

    /// Returns `None` from [`GROUPS_MAX`] on.
    pub fn new(number: u8) -> Option<Self> {
        (usize::from(number) < GROUPS_MAX).then_some(Self(number))
    }

    /// Returns the number, as an index below [`GROUPS_MAX`].
    #[inline]
    pub fn index(self) -> usize {
        self.0.into()
    }

    #[inline]
    pub fn is_root(self) -> bool {
        self == Self::ROOT
    }
}

impl TryFrom<u8> for GroupId {
    type Error = String;

    fn try_from(number: u8) -> Result<Self, String> {
        Self::new(number).ok_or_else(|| format!("no group has the number {number}"))
    }
}

impl From<GroupId> for u8 {
    #[inline]
    fn from(group: GroupId) -> u8 {
        group.0
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A set of databases, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseSet(u16);

impl DatabaseSet {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self(u16::MAX);

    /// `database` is below [`DATABASES`].
    #[inline]
    pub fn of(database: u8) -> Self {
        Self(1 << database)
    }

    #[inline]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn without(self, database: u8) -> Self {
        Self(self.0 & !Self::of(database).0)
    }

    #[inline]
    pub fn includes(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    #[inline]
    pub fn first(self) -> Option<u8> {
        (self != Self::NONE).then(|| self.0.trailing_zeros() as u8)
    }

    pub fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..DATABASES).filter(move |database| self.includes(Self::of(*database)))
    }
}

/// Lists the databases as ranges: `1-3, 5`.
impl fmt::Display for DatabaseSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = Vec::from_iter(self.iter());
        let ranges = all.chunk_by(|before, next| before + 1 == *next).map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        f.write_str(&Vec::from_iter(ranges).join(", "))
    }
}

/// The keys of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// All keys of these databases, which are *whole*.
    Databases(DatabaseSet),
    /// Some slots of a database, which is *divided*. Invariant: `first <= last < SLOTS`.
    Slots { database: u8, first: u16, last: u16 },
}

impl Scope {
    pub const EVERYTHING: Self = Self::Databases(DatabaseSet::ALL);
    /// The scope of a group after its split.
    pub const NOTHING: Self = Self::Databases(DatabaseSet::NONE);

    /// Returns the databases of which it has any slot.
    #[inline]
    pub fn databases(self) -> DatabaseSet {
        match self {
            Self::Databases(databases) => databases,
            Self::Slots { database, .. } => DatabaseSet::of(database),
        }
    }

    /// Returns the first and the last slot that it has of each of its databases.
    #[inline]
    pub fn slots(self) -> (u16, u16) {
        match self {
            Self::Databases(_) => (0, SLOTS - 1),
            Self::Slots { first, last, .. } => (first, last),
        }
    }

    #[inline]
    pub fn has(self, database: u8, slot: u16) -> bool {
        let (first, last) = self.slots();
        self.databases().includes(DatabaseSet::of(database)) && (first..=last).contains(&slot)
    }

    /// Whether it has all keys of `other`.
    pub fn includes(self, other: Self) -> bool {
        let (first, last) = other.slots();
        other.databases().iter().all(|index| self.has(index, first) && self.has(index, last))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NOTHING => f.write_str("no keys"),
            Self::Databases(databases) if databases.count() == 1 => {
                write!(f, "database {databases}")
            }
            Self::Databases(databases) => write!(f, "databases {databases}"),
            Self::Slots { database, first, last } => {
                write!(f, "database {database}, slots {first}-{last}")
            }
        }
    }
}

/// A group as it is created. Its scope holds until it splits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub group: GroupId,
    /// The group whose split has created it. The root is its own parent.
    pub parent: GroupId,
    pub scope: Scope,
    /// It issues the numbers of `NEXTID`. Exactly one partition does.
    pub is_base: bool,
}

impl Partition {
    /// The group of a cluster that was never split.
    pub const UNSPLIT: Self = Self {
        group: GroupId::ROOT,
        parent: GroupId::ROOT,
        scope: Scope::EVERYTHING,
        is_base: true,
    };

    /// The size of the encoding.
    pub const BYTES: usize = 8;
    /// Stands for the database in the encoding of [`Scope::Databases`].
    const WHOLE: u8 = u8::MAX;

    /// Encodes group, parent, `is_base` and database as bytes, and then the first and the last slot
    /// as little-endian `u16`. Whole databases have their set in the place of the first slot.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let (database, first, last) = match self.scope {
            Scope::Databases(databases) => (Self::WHOLE, databases.0, 0),
            Scope::Slots { database, first, last } => (database, first, last),
        };
        let ([a, b], [c, d]) = (first.to_le_bytes(), last.to_le_bytes());
        [self.group.0, self.parent.0, self.is_base.into(), database, a, b, c, d]
    }

    /// Returns `None` for what [`Self::encode`] does not produce.
    pub fn decode(bytes: [u8; Self::BYTES]) -> Option<Self> {
        let [group, parent, is_base @ (0 | 1), database, a, b, c, d] = bytes else { return None };
        let (first, last) = (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
        let scope = match database {
            Self::WHOLE if last == 0 => Scope::Databases(DatabaseSet(first)),
            ..DATABASES if first <= last && last < SLOTS => Scope::Slots { database, first, last },
            _ => return None,
        };
        let (group, parent) = (GroupId::new(group)?, GroupId::new(parent)?);
        Some(Self { group, parent, scope, is_base: is_base == 1 })
    }
}
