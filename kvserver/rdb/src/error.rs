//! Why input cannot be read, and what the operator can do about it.

/// A failure to read a file or a payload.
#[derive(Debug, thiserror::Error)]
#[error("at byte {offset}: {cause}")]
pub struct Error {
    /// How many bytes were read before the failure showed.
    pub offset: u64,
    /// What is wrong there.
    pub cause: Cause,
}

/// The cause of an [`Error`].
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
#[non_exhaustive]
pub enum Cause {
    #[error(transparent)]
    Io(std::io::Error),
    #[error("this is not an RDB file; decompress it, or create one with `redis-cli --rdb FILE`")]
    NotRdb,
    #[error("the data ends early; copy it again when the server has finished saving")]
    Truncated,
    #[error("the checksum does not match; copy or save the data again")]
    Checksum,
    #[error("malformed {0}; copy or save the data again")]
    Malformed(&'static str),
    #[error("RDB version {0} is unknown; use a newer release of this program")]
    Version(u16),
    #[error(
        "record type {code} of RDB version {version} is unknown; unless the data is damaged, \
         delete the keys that are no string, list, set, sorted set, hash, stream or array"
    )]
    UnknownType { code: u8, version: u16 },
    #[error(
        "key \"{}\" has the module type {module}, which only that module can read; convert the \
         key to a core type, or delete it",
        key.escape_ascii()
    )]
    Module { key: Vec<u8>, module: String },
    #[error("the payload has a record that is no library; create it with FUNCTION DUMP")]
    NotFunction,
    #[error("an item has {bytes} bytes, the limit is {bytes_max}; split the value")]
    TooLarge { bytes: u64, bytes_max: u64 },
}
