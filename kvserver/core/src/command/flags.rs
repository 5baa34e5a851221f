//! The flags of a command's row. Code that treats some commands specially tests a flag, so the
//! table shows all that applies to a command. The bits are not stored or sent anywhere.

use core::ops::BitOr;

/// A set of the constants in [`flag`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u64);

impl Flags {
    pub(super) const NONE: Self = Self(0);

    /// As `|`, for constants.
    pub(super) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns those of a command's flags that its subcommands have, too.
    pub(super) const fn inherited(self) -> Self {
        Self(self.0 & INHERITED.0)
    }

    #[inline]
    pub(super) const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Flags {
    type Output = Self;

    #[inline]
    fn bitor(self, other: Self) -> Self {
        self.union(other)
    }
}

const INHERITED: Flags = flag::CATCH_UP
    .union(flag::REVEALS)
    .union(flag::KEEPS_CACHING)
    .union(flag::IMPORT)
    .union(flag::ACL_CONNECTION);

/// Defines the flags. `COMMAND` shows those that have a name.
macro_rules! flags {
    ($($(#[$doc:meta])* $flag:ident $(= $name:literal)?;)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "named as the flags")]
        enum Bit { $($flag),* }

        pub mod flag {
            use super::{Bit, Flags};

            $($(#[$doc])* pub const $flag: Flags = Flags(1 << Bit::$flag as u32);)*

            /// The flags that `COMMAND` shows, in Redis's order.
            pub const NAMES: &[(Flags, &str)] = &[$($(($flag, $name),)?)*];
        }
    };
}

flags! {
    // Redis's flags.

    /// May change keys or libraries.
    WRITE = "write";
    /// Reads keys, and changes none.
    READONLY = "readonly";
    /// May make the store grow, so it is refused when memory or disks are full.
    DENYOOM = "denyoom";
    /// For operators: in the ACL categories `admin` and `dangerous`.
    ADMIN = "admin";
    PUBSUB = "pubsub";
    /// Scripts may not call it.
    NOSCRIPT = "noscript";
    /// May wait for a key.
    BLOCKING = "blocking";
    /// May wait for other nodes.
    AWAITS_NODES = "blocking";
    /// Takes constant or logarithmic time.
    FAST = "fast";
    /// Allowed before the client has authenticated.
    NO_AUTH = "no_auth";
    /// Not allowed in a transaction.
    NO_MULTI = "no_multi";
    /// Allowed while a long script runs.
    ALLOW_BUSY = "allow_busy";
    /// In the ACL category `dangerous`.
    DANGEROUS;
    /// In the ACL category `admin`, without the other effects of [`ADMIN`].
    ACL_ADMIN;
    /// In the ACL category `connection`, and not in that of its group. Subcommands inherit it.
    ACL_CONNECTION;
    /// In the ACL categories `set`, `sortedset` and `list`, and not in that of its group.
    ACL_COLLECTIONS;
    /// Scripts may not call it below feature level 6.
    WAS_NOSCRIPT;
    /// Counts as a write for `CLIENT PAUSE` and for read-only scripts.
    MAY_REPLICATE;

    // What a command does with keys.

    /// Reads keys that its arguments do not name.
    ALL_KEYS;
    /// Its first argument is a pattern, which it matches against every key.
    KEY_PATTERN;
    /// Leaves the idle time of its keys alone.
    NO_TOUCH;
    /// May visit every element of its keys, however short its reply is. Below feature level 6 a
    /// script is charged for all of them; from then on, for the work that the store counts.
    LINEAR;
    /// Reads its key only if it has the option `GET`.
    GET_OPTION;
    /// Uses only what a key has besides its value, so it reads no cold value.
    NO_VALUES;
    /// May reply with the values of a range of keys.
    RANGE_OF_VALUES;
    /// Below feature level 6 its arity is exact, and not a minimum.
    ARITY_WAS_EXACT;
    /// Treats each key by itself, so partitions can each run it on theirs. Its reply is an array
    /// with an item for each key, a count, or a status.
    SEPARABLE;
    /// Removes all keys of its databases.
    FLUSHES;
    /// May reply with the version of a key, or with the revision.
    VERSIONS;

    // Kinds of commands.

    /// May run Lua.
    LUA;
    /// Its first argument is the text of a script.
    SCRIPT_TEXT;
    /// Its first argument names a function.
    CALLS_FUNCTION;
    /// Has other calls within it.
    TRANSACTION;
    /// Publishes on a shard channel.
    SHARDED;
    /// Belongs to the protocol of requests across partitions; see `across/`.
    ACROSS;
    /// A step of `kvctl import`, which depends on the steps before it. Subcommands inherit it.
    IMPORT;

    // When and where a connection runs it.

    /// Not queued by `MULTI`.
    IMMEDIATE;
    /// Allowed on a subscribed RESP2 connection.
    SUBSCRIBED;
    /// Allowed only from the node's own host.
    LOOPBACK;
    /// A read that a follower forwards, so that its own lag does not delay it.
    AT_LEADER;
    /// A local command that shows or uses what the applier has produced, so the node first applies
    /// the writes of its clients. Subcommands inherit it.
    CATCH_UP;
    /// A local command that shows keys, values, messages or password hashes of others, so the node
    /// must be sure of the user. Subcommands inherit it.
    REVEALS;
    /// Does not use up a `CLIENT CACHING`. Subcommands inherit it.
    KEEPS_CACHING;
}
