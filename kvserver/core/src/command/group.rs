//! The groups of commands, as in Redis's documentation, and the ACL categories that follow from a
//! command's group and flags.

use super::{Spec, flag};
use crate::store::users::Edition;

macro_rules! groups {
    ($($group:ident = $name:literal,)*) => {
        /// A new group goes last, because programs can see the order and the numbers.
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
    Bloom = "bf",
    Json = "json",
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

    /// Returns the name of the module that has these commands in Redis.
    #[doc(hidden)]
    pub const fn module(self) -> Option<&'static str> {
        match self {
            Self::Bloom => Some("bf"),
            Self::Json => Some("ReJSON"),
            _ => None,
        }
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
        self.categories_in(Edition::Redis8)
    }

    pub(crate) fn categories_in(&self, edition: Edition) -> impl Iterator<Item = &'static str> {
        // The first edition knew only the group and Redis's flags.
        let gained = |flags| edition == Edition::Redis8 && self.has(flags);
        let follows_group = edition == Edition::First || self.follows_group();
        let of_group = self.category_of_group().filter(|_| follows_group);
        // As in Redis, `+@read` grants no scripts.
        let reads = self.has(flag::READONLY) && !self.has(flag::LUA);
        let categories = [
            ("keyspace", of_group == Some("keyspace")),
            ("read", reads),
            ("write", !reads && self.has(flag::WRITE)),
            (of_group.unwrap_or_default(), of_group.is_some_and(|name| name != "keyspace")),
            ("set", gained(flag::ACL_COLLECTIONS)),
            ("sortedset", gained(flag::ACL_COLLECTIONS)),
            ("list", gained(flag::ACL_COLLECTIONS)),
            ("admin", self.has(flag::ADMIN) || gained(flag::ACL_ADMIN)),
            ("fast", self.has(flag::FAST)),
            // As in Redis, the commands of modules are not in that category.
            ("slow", !self.has(flag::FAST) && self.group.module().is_none()),
            ("blocking", self.has(flag::BLOCKING) || gained(flag::AWAITS_NODES)),
            ("dangerous", self.has(flag::ADMIN | flag::DANGEROUS)),
            ("connection", gained(flag::ACL_CONNECTION)),
        ];
        categories.into_iter().filter_map(|(name, applies)| applies.then_some(name))
    }

    /// Whether it is in the category of its group. A mere parent of subcommands is not.
    fn follows_group(&self) -> bool {
        self.subcommands.is_empty()
            && !self.has(flag::ACL_CONNECTION | flag::ACL_COLLECTIONS)
            && (self.group != Group::PubSub || self.has(flag::PUBSUB))
    }

    fn category_of_group(&self) -> Option<&'static str> {
        match self.group {
            Group::Generic => Some("keyspace"),
            Group::Server | Group::Cluster => {
                self.has(flag::WRITE | flag::ALL_KEYS).then_some("keyspace")
            }
            Group::Bloom => Some("bloom"),
            Group::SortedSet => Some("sortedset"),
            Group::Transactions => Some("transaction"),
            group => Some(group.name()),
        }
    }
}
