//! The subcommands that read, write and watch keys.

pub mod exec;
pub mod keys;
pub mod list;
pub mod shell;
mod value;
pub mod watch;

/// A type other than string.
struct Collection {
    /// The reply to `TYPE`.
    type_name: &'static str,
    /// The command that reads all of a key.
    read_command: &'static str,
    /// What follows the key in that command.
    read_arguments: &'static str,
}

impl Collection {
    const DOCUMENT: &str = "ReJSON-RL";
    const FILTER: &str = "MBbloom--";
    const ALL: [Self; 8] = [
        Self { type_name: "hash", read_command: "HGETALL", read_arguments: "" },
        Self { type_name: "list", read_command: "LRANGE", read_arguments: " 0 -1" },
        Self { type_name: "set", read_command: "SMEMBERS", read_arguments: "" },
        Self { type_name: "zset", read_command: "ZRANGE", read_arguments: " 0 -1 WITHSCORES" },
        Self { type_name: "stream", read_command: "XRANGE", read_arguments: " - +" },
        Self {
            type_name: "array",
            read_command: "ARSCAN",
            read_arguments: " 0 18446744073709551614",
        },
        Self { type_name: Self::DOCUMENT, read_command: "JSON.GET", read_arguments: "" },
        Self { type_name: Self::FILTER, read_command: "BF.INFO", read_arguments: "" },
    ];

    /// Returns what people call the type with this reply to `TYPE`.
    fn noun(type_name: &str) -> &str {
        match type_name {
            Self::DOCUMENT => "JSON document",
            Self::FILTER => "Bloom filter",
            other => other,
        }
    }

    fn named(type_name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|collection| collection.type_name.as_bytes() == type_name)
    }
}
