//! The requests to a draft; see `state_machine/drafts.rs`.

use crate::command::prelude::*;
use crate::command::{Batch, Call, Internal, Random, flag};
use crate::cross::{AttemptId, Encoded, encoded_struct};
use crate::store::Store;

/// The argument of `draft`. Its reply is the number of bytes that the request has written, or nil
/// if the lock or the draft is lost.
pub struct DraftRequest {
    pub attempt: AttemptId,
    /// The log time of the transaction.
    pub time_ms: u64,
    /// A higher one replaces the draft, because a script begins again.
    pub edition: u64,
    /// How many requests that edition must have run. Those that only test guards do not count.
    pub earlier_requests: u64,
}

encoded_struct!(DraftRequest { attempt, time_ms, edition, earlier_requests });

impl DraftRequest {
    /// `batch` has one transaction, either with guards or with commands.
    pub fn before(&self, mut batch: Batch) -> Batch {
        batch.calls.insert(0, Call::internal(Internal::Draft, [self.encode()]));
        batch
    }

    #[inline]
    pub fn precedes(batch: &Batch) -> bool {
        batch.is_across() && batch.calls[0].is_internal(Internal::Draft)
    }

    pub(crate) fn of(batch: &Batch) -> Option<Self> {
        Self::precedes(batch).then(|| Self::decode(&batch.calls[0].args[1]))?
    }
}

impl Call {
    /// Returns the last call of each piece of a transaction whose writes depend on each other, as
    /// the two halves of a move do. No limit refuses one of them, and no restore omits only some.
    /// `names` are those of its writes.
    pub fn drafted(names: impl IntoIterator<Item = &'static str>) -> Call {
        Call::internal(Internal::Drafted, names.into_iter().map(Bytes::from))
    }

    /// Whether its `reply` from a draft has a version, which will be another in the log.
    pub fn shows_drafted_version(&self, reply: &Frame) -> bool {
        match reply {
            _ if !self.spec.has(flag::VERSIONS) => false,
            Frame::Integer(number) => *number >= Store::DRAFT_REVISION as i64,
            Frame::Array(items) => items.iter().any(|item| self.shows_drafted_version(item)),
            _ => false,
        }
    }

    /// Returns the names of [`Call::drafted`], if this transaction ends with it.
    pub fn drafted_names(&self) -> Option<&[Bytes]> {
        Some(&self.inner.last().filter(|last| last.is_internal(Internal::Drafted))?.args[1..])
    }
}

/// `drafted`, and `draft` where it does not begin a read.
pub fn without_effect(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|_: Reader| Ok(false.into()))
}

impl Random {
    /// Returns the source of a seed for each write of a piece. A draft does not run its reads.
    pub(crate) fn of_piece(attempt: AttemptId) -> Self {
        Random(Random((attempt.nonce >> u64::BITS) as u64 ^ attempt.nonce as u64).next_u64())
    }
}
