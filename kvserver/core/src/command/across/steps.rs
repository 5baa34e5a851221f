//! The batches that carry the protocol's steps. The first call is the step, and its reply the
//! [`Ack`]. The piece of a Commit or a Finish follows as one transaction.
//!
//! Four commands carry steps. They differ only in their flags, by which the leader admits a Lock
//! as it would admit the transaction's commands. After that no piece is refused as a whole.

use crate::command::prelude::*;
use crate::command::{Batch, Call, Internal, Waiting, flag};
use crate::cross::{Ack, Encoded, IfLocked, KeySet, Step};

impl Step {
    /// Returns the batch of a step without a piece.
    pub fn to_batch(&self) -> Batch {
        self.with_piece(Batch::default())
    }

    /// Returns the batch of a Lock for the commands of `request`.
    pub fn to_batch_for(&self, request: &Batch) -> Batch {
        let writes =
            request.all_calls().any(|call| !call.is_transaction() && call.has(flag::WRITE));
        // A blocking move needs no memory.
        let command = if request.has(flag::DENYOOM) && request.waiting == Waiting::Never {
            Internal::GrowingStep
        } else if request.has(flag::LUA) && !writes {
            Internal::ScriptStep
        } else if writes {
            Internal::WritingStep
        } else {
            Internal::Step
        };
        let calls = vec![Call::internal(command, [self.encode()])];
        Batch {
            calls,
            caller: request.caller.clone(),
            database: request.database,
            ..Batch::default()
        }
    }

    pub fn with_piece(&self, mut piece: Batch) -> Batch {
        piece.calls.insert(0, Call::internal(Internal::Step, [self.encode()]));
        piece
    }
}

impl Call {
    #[inline]
    fn step(&self) -> Option<Step> {
        (self.spec.has(flag::ACROSS) && !self.is_query()).then(|| Step::decode(&self.args[1]))?
    }

    /// Returns the keys of a Lock whose transaction may use their values.
    #[inline]
    pub(crate) fn locked_values(&self) -> Option<KeySet> {
        match self.step()? {
            Step::Lock { claim, uses_values: true, .. } => Some(claim.keys),
            _ => None,
        }
    }
}

impl Batch {
    /// Whether it begins with a step, or is a round of a read across partitions.
    #[inline]
    pub fn is_across(&self) -> bool {
        self.calls.first().is_some_and(|call| call.spec.has(flag::ACROSS))
    }

    pub fn step(&self) -> Option<Step> {
        self.calls.first()?.step()
    }

    /// Whether a write has a piece, which the leader admits despite any limit.
    pub fn has_piece(&self) -> bool {
        self.is_across() && self.calls.len() > 1
    }

    /// Whether the request waits for its turn after it has met a lock.
    pub fn waits_for_locks(&self) -> bool {
        !matches!(
            self.step(),
            Some(Step::Lock { if_locked: IfLocked::Fail | IfLocked::Overtake, .. })
        )
    }
}

impl Ack {
    pub fn of(reply: &Frame) -> Option<Self> {
        if let Frame::Bulk(encoded) = reply { Self::decode(encoded) } else { None }
    }
}

/// A step that is malformed, or does not begin its batch. The state machine runs the others.
pub fn misplaced_step(_: &[Bytes]) -> Parsed<impl Update> {
    Ok(|_: &mut Writer| Err(Frame::error("ERR the step of a transaction is malformed")))
}
