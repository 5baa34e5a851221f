//! The content of a log entry. `entry/` encodes and decodes it.

use alloc::vec::Vec;
use core::num::NonZeroU64;

use bytes::Bytes;

/// The content of a log entry: commands that run together, in order. A caller that retries can keep
/// them in an `Arc`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal<Commands = Vec<Vec<Bytes>>> {
    /// The client id and the request number, from 1; `None` for a client that does not retry.
    pub session: Option<(u128, u64)>,
    /// The trace id, if the request is traced.
    pub trace: Option<NonZeroU64>,
    /// The cluster's new feature level, if it changes.
    pub level: Option<u32>,
    /// The leader's time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The leader's limit on the length that a string may grow to.
    pub value_bytes_max: u64,
    /// The commands with their arguments. They should have passed `command::validate`.
    pub commands: Commands,
}

impl Proposal {
    /// Creates an empty proposal, which advances log time and purges some expired keys.
    pub fn tick(now_ms: u64) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// Creates a proposal that raises the cluster's feature level.
    pub fn raise(level: u32, now_ms: u64) -> Self {
        Self { level: Some(level), now_ms, ..Self::default() }
    }
}

impl<Commands> Proposal<Commands> {
    /// Converts the commands, and keeps the other fields.
    #[doc(hidden)]
    pub fn map<Other>(self, convert: impl FnOnce(Commands) -> Other) -> Proposal<Other> {
        let Self { session, trace, level, now_ms, value_bytes_max, commands } = self;
        Proposal { session, trace, level, now_ms, value_bytes_max, commands: convert(commands) }
    }
}
