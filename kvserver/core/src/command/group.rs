//! The groups of commands, as in Redis's documentation, and the ACL categories that follow from a
//! command's group and flags.

use super::{Spec, flag};

macro_rules! groups {
    ($($group:ident = $name:literal,)*) => {
        /// Sorted by name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Group { $($group),* }

        impl Group {
            const ALL: &[Group] = &[$(Group::$group),*];

            /// Returns the name in the table, in `COMMAND DOCS` and in `docs/commands.md`.
            pub const fn name(self) -> &'static str {
                match self { $(Group::$group => $name),* }
            }
        }
    };
}

groups! {
    Array = "array",
    Bitmap = "bitmap",
    Cluster = "cluster",
    Connection = "connection",
    Generic = "generic",
    Geo = "geo",
    Hash = "hash",
    HyperLogLog = "hyperloglog",
    List = "list",
    PubSub = "pubsub",
    Scripting = "scripting",
    Server = "server",
    Set = "set",
    SortedSet = "sorted-set",
    Stream = "stream",
    String = "string",
    Transactions = "transactions",
}

impl Group {
    /// Finds the group of a row while the table compiles.
    pub(super) const fn named(name: &str) -> Self {
        let mut groups = Self::ALL;
        while let [group, rest @ ..] = groups {
            if is_equal(group.name().as_bytes(), name.as_bytes()) {
                return *group;
            }
            groups = rest;
        }
        panic!("a row names a group that command/group.rs lacks")
    }
}

/// As `==`, for constants.
const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([], []) => true,
        ([first, left @ ..], [other, right @ ..]) => *first == *other && is_equal(left, right),
        _ => false,
    }
}

impl Spec {
    /// Returns the ACL categories, without their `@`, in Redis's order.
    #[doc(hidden)]
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        let is_keyspace = match self.group {
            Group::Generic => true,
            Group::Server | Group::Cluster => self.has(flag::WRITE | flag::ALL_KEYS),
            _ => false,
        };
        let of_group = match self.group {
            Group::Generic | Group::Server | Group::Cluster => None,
            Group::SortedSet => Some("sortedset"),
            Group::Transactions => Some("transaction"),
            group => Some(group.name()),
        };
        // As in Redis, `+@read` grants no scripts.
        let reads = self.has(flag::READONLY) && !self.has(flag::LUA);
        let categories = [
            is_keyspace.then_some("keyspace"),
            reads.then_some("read"),
            (!reads && self.has(flag::WRITE)).then_some("write"),
            of_group,
            self.has(flag::ADMIN).then_some("admin"),
            Some(if self.has(flag::FAST) { "fast" } else { "slow" }),
            self.has(flag::BLOCKING).then_some("blocking"),
            self.has(flag::ADMIN | flag::DANGEROUS).then_some("dangerous"),
        ];
        categories.into_iter().flatten()
    }
}
