//! The versions of everything that decides the result of a run: the language, steps and memory.
//!
//! Logs are replayed, so a released dialect never changes. `tests/scripts/rules.rs` pins where each
//! one stops a script. Even an unused Lua string or function moves that point, because it changes
//! when the heap grows.
//!
//! In Rust, a dialect includes the amount and order of charges, the order of allocations in the Lua
//! heap, and how long a handle keeps a Lua value alive. In `lua/` it includes every name and line
//! number, because both become strings in that heap. Comment lines that start with `---` do not
//! count, so they can be added freely.

use crate::Host;

/// How one interpreter compiles and runs code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// A result can depend on the addresses of keys, and on how C computes `^` and `%` of literals.
    First,
    /// With safeguards, until a table, function or coroutine becomes a key.
    PlainKeys,
    /// With safeguards and such keys. It guards every `t[k]`, so it is slower.
    ObjectKeys,
}

impl Dialect {
    /// Returns the dialect in which a run starts.
    pub fn of(host: &dyn Host) -> Self {
        if host.has_safeguards() { Dialect::PlainKeys } else { Dialect::First }
    }

    /// Whether texts and libraries are those of Redis 8, and not of 7.0.
    pub fn follows_redis_8(self) -> bool {
        self != Dialect::First
    }

    /// Whether it has `lua/shortcuts.lua`, `lua/calls.lua` and their counterparts in Rust. They
    /// give the same results sooner, but with other steps and other garbage.
    pub fn has_shortcuts(self) -> bool {
        self != Dialect::First
    }

    /// Returns the text to compile for a file of `lua/`. It lacks the lines that start with `---`,
    /// and in the first dialect those that end in `-- safeguards`.
    pub fn source(self, file: &str) -> String {
        file.split_inclusive('\n').filter(|line| self.includes(line)).collect()
    }

    fn includes(self, line: &str) -> bool {
        if line.ends_with("-- safeguards\n") {
            return self != Dialect::First;
        }
        !line.trim_ascii_start().starts_with("---")
    }
}
