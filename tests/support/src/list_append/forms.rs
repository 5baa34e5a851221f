//! The kinds of requests that carry a transaction.

/// A way to send a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Form {
    /// One `RPUSH`, `LRANGE`, `APPEND` or `GET`.
    Single,
    /// One `MGET`.
    Mget,
    /// `MULTI` with `LRANGE`, `GET` and `MGET`.
    ReadingMulti,
    /// `MULTI` with those reads, and at least one `RPUSH` or `APPEND`.
    WritingMulti,
    /// `WATCH` and a `GET` of each key, then `MULTI` with an `MSET` of some of the keys.
    WatchedMset,
    /// `EVAL` that declares its keys.
    DeclaredScript,
    /// `EVAL` that declares no keys.
    UndeclaredScript,
    /// `MULTI` with one command, and then such an `EVAL` for the other operations.
    ScriptInMulti,
}

impl Form {
    /// Each works with keys of any partitions.
    pub const ALL: &[Form] = &[
        Form::Single,
        Form::Mget,
        Form::ReadingMulti,
        Form::WritingMulti,
        Form::WatchedMset,
        Form::DeclaredScript,
        Form::UndeclaredScript,
        Form::ScriptInMulti,
    ];
}
