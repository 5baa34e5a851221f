//! Why an archive cannot be written or read.

use std::fmt::Display;
use std::io;
use std::ops::RangeInclusive;

use squall_api::partitions::GroupId;
use squall_raft_core::types::Index;

use crate::bucket::BucketError;
use crate::envelope::EnvelopeError;

/// Why an archive cannot be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum ArchiveError {
    // The storage.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("the log objects with entries {} to {} are missing", .0.start(), .0.end())]
    LogMissing(RangeInclusive<Index>),
    #[error(
        "the archive cannot restore {point}: {reason}; `kvctl backup list` shows the restorable \
         time ranges"
    )]
    Incomplete { point: String, reason: String },
    #[error("the archive has snapshots, but its folder log/ is missing")]
    NoLog,
    #[error(
        "group {0} has split, but the folder splits/ has no record of it; only earlier states can \
         be restored"
    )]
    SplitMissing(GroupId),
    #[error(
        "{0} is intact, but differs from a replay of the log before it; keep both, and compare the \
         nodes with `kvctl check`"
    )]
    Differs(String),
    #[error("{object} has format {version}; use a newer release")]
    NewerFormat { object: String, version: u32 },
    #[error("from entry {index} on, the data have feature level {level}; use a newer release")]
    NewerLevel { index: Index, level: u32 },
    #[error(transparent)]
    Io(io::Error),

    // The operator.
    #[error("{0} has no snapshot: check the address, or wait for `kvctl backup run` to store one")]
    Empty(String),
    #[error("{url} has objects of several clusters: {ids}; choose one with --cluster")]
    SeveralClusters { url: String, ids: String },
    #[error(
        "{url} is the archive of cluster {found:032x}, and this cluster is {own:032x}; give each \
         cluster, also a restored one, a prefix of its own"
    )]
    OtherCluster { url: String, found: u128, own: u128 },
    #[error(
        "{0} is the archive of an earlier cluster with the same id, whose log this cluster does \
         not continue, as after a takeover that has lost writes; use another prefix"
    )]
    OtherHistory(String),
    #[error(
        "the archive cannot restore {point}: {reason}; `kvctl backup list` shows the restorable \
         time ranges"
    )]
    Outside { point: String, reason: String },
    #[error("the backup process is stopping")]
    Stopped,

    // The cluster.
    #[error("cannot read from the cluster: {0}")]
    Source(String),
    #[error("the group has split, and no node has more of its log")]
    Retired,

    // Any of them, in a partition.
    #[error("group {group}: {error}")]
    InGroup { group: GroupId, error: Box<ArchiveError> },
}

impl ArchiveError {
    /// Creates [`ArchiveError::Damaged`].
    pub fn damaged(object: impl Display, reason: impl Display) -> Self {
        Self::Damaged { object: object.to_string(), reason: reason.to_string() }
    }

    /// Names the partition that has failed. An error of the root stays as it is.
    #[must_use]
    pub fn in_group(self, group: GroupId) -> Self {
        if group.is_root() || matches!(self, Self::InGroup { .. }) {
            return self;
        }
        Self::InGroup { group, error: Box::new(self) }
    }

    fn cause(&self) -> &Self {
        if let Self::InGroup { error, .. } = self { error } else { self }
    }

    /// Returns whether an object is missing, cut or damaged.
    pub fn is_damage(&self) -> bool {
        matches!(
            self.cause(),
            Self::Bucket(BucketError::Missing { .. })
                | Self::Envelope(EnvelopeError::Damaged { .. } | EnvelopeError::Cut { .. })
                | Self::Damaged { .. }
                | Self::LogMissing(_)
                | Self::Incomplete { .. }
                | Self::NoLog
                | Self::SplitMissing(_)
                | Self::Differs(_)
        )
    }

    pub(crate) fn is_cold(&self) -> bool {
        matches!(self.cause(), Self::Bucket(BucketError::Cold { .. }))
    }

    /// Returns whether the same request may succeed later, without an operator.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.cause(),
            Self::Bucket(BucketError::Unavailable { .. }) | Self::Source(_) | Self::Retired
        )
    }
}

impl From<io::Error> for ArchiveError {
    /// Unwraps the errors that have passed through a stream.
    fn from(error: io::Error) -> Self {
        (error.downcast::<Self>())
            .or_else(|error| error.downcast().map(Self::Bucket))
            .or_else(|error| error.downcast().map(Self::Envelope))
            .unwrap_or_else(Self::Io)
    }
}
