//! The limits on requests and sessions, on which clients and nodes must agree.

/// A batch of pipelined commands may be this much larger than the largest request.
const BATCH_SLACK_BYTES: usize = 2 << 20;

/// What an append message may carry besides its largest entry.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// A live import holds an expiry back by adding the start of this range: the years 6429 to 8659.
/// `IMPORT RELEASE` subtracts it again.
pub const HELD_EXPIRIES_MS: std::ops::Range<u64> = 2 << 46..3 << 46;

/// What counts towards `maxmemory` in an empty store.
pub const MAXMEMORY_OVERHEAD_BYTES: u64 = 256 << 10;

/// Size limits of a request. A larger request is refused, and the connection stays open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest key.
    pub key_bytes_max: u64,
    /// The longest value, also after appending.
    pub value_bytes_max: u64,
    /// The largest request: all its arguments together, each with an overhead of 64 bytes.
    pub request_bytes_max: u64,
}

impl Limits {
    /// Keys of 1 MiB, values of 128 MiB, and requests with space for both and 1 MiB.
    pub const DEFAULT: Limits =
        Limits { key_bytes_max: 1 << 20, value_bytes_max: 128 << 20, request_bytes_max: 130 << 20 };

    /// Returns the size limit of any argument.
    pub fn argument_bytes_max(&self) -> u64 {
        self.key_bytes_max.max(self.value_bytes_max)
    }

    /// Returns the size limit of a log entry.
    pub fn command_bytes_max(&self) -> usize {
        self.request_bytes_max as usize + BATCH_SLACK_BYTES
    }

    /// Returns the size limit of an RPC message.
    pub fn body_bytes_max(&self) -> usize {
        self.command_bytes_max() + APPEND_BYTES_MAX + BATCH_SLACK_BYTES
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The bounds of the session table. They must be equal on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// The number of sessions.
    pub sessions_max: usize,
    /// The lifetime of an idle session, in log time.
    pub idle_ms_max: u64,
    /// The total size of cached replies. Those of the latest request always stay.
    pub reply_bytes_max: u64,
}

impl SessionLimits {
    /// 16,384 sessions, an hour, 64 MiB.
    pub const DEFAULT: SessionLimits = SessionLimits {
        sessions_max: 16_384,
        idle_ms_max: 60 * 60 * 1000,
        reply_bytes_max: 64 * 1024 * 1024,
    };
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
