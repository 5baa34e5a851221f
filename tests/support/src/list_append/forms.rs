//! The kinds of requests that carry a transaction, and which of them may cross partitions.

/// The forms that must work with keys of several partitions: `CROSSSLOT` is a violation for them,
/// and a refusal for the others.
pub const ACROSS_PARTITIONS: &[Form] =
    &[Form::Single, Form::Mget, Form::ReadingMulti, Form::WritingMulti, Form::WatchedMset];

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
}

impl Form {
    /// The forms that work in a whole database.
    pub const ALL: &[Form] = &[
        Form::Single,
        Form::Mget,
        Form::ReadingMulti,
        Form::WritingMulti,
        Form::WatchedMset,
        Form::DeclaredScript,
        Form::UndeclaredScript,
    ];
}
