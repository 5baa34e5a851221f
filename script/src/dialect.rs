//! The versions of everything that decides the result of a run: the language, steps and memory.
//!
//! Logs are replayed, so a released dialect never changes. `tests/scripts/rules.rs` pins where each
//! one stops a script. Even an unused Lua string or function moves that point, because it changes
//! when the heap grows.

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

    /// Returns a file of `lua/`. The first dialect lacks the lines that end in `-- safeguards`.
    pub fn source(self, text: &str) -> String {
        let applies = |line: &&str| self != Dialect::First || !line.ends_with("-- safeguards\n");
        text.split_inclusive('\n').filter(applies).collect()
    }
}
