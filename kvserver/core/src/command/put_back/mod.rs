//! Undoes a blocking command whose client has left. Clients cannot send these commands.
//!
//! Only the client's node can see that a connection has closed, and by then the cluster may have
//! served it. So a blocking command that takes something replies with a *receipt*: the start of the
//! call that puts it back (`receipt.rs`). The connection removes the receipt, and submits that call
//! if it cannot deliver the reply.
//!
//! From feature level 7 on the cluster also keeps that call until the node has *settled* the
//! delivery, so that it can run if the node dies (`state_machine/waiters/deliveries.rs`).
//!
//! None of these commands is refused for memory or disk space: each restores what was there.

mod pops;
mod scattered;
mod streams;

pub(super) use pops::{PopSource, unmove, unpop, unzpop};
pub(super) use scattered::origin;
pub(super) use streams::{add_read_to_receipt, unread};

use super::prelude::*;
use super::{Call, Internal};

/// What a node has decided about the reply to a blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The client gets it, or has got it.
    Deliver,
    /// The client has left.
    PutBack,
}

impl Settlement {
    const PUT_BACK: &str = "back";

    /// Returns the call that settles the delivery whose receipt is `undo`. Its batch must have the
    /// owner and the token of the blocking command. It replies 0 if the elements have returned.
    pub fn call(self, undo: &Call) -> Call {
        let word = if self == Self::PutBack { Self::PUT_BACK } else { "" };
        let key = undo.keys().next().cloned().unwrap_or_default();
        Call::internal(Internal::Settle, [key, word.into()])
    }

    /// Returns `None` for a call of another command.
    pub(crate) fn of(call: &Call) -> Option<Self> {
        call.is_internal(Internal::Settle)
            .then(|| if call.args[2] == Self::PUT_BACK { Self::PutBack } else { Self::Deliver })
    }
}

impl Call {
    /// Whether it undoes a move or a read, whose keys may have several slots.
    pub fn puts_back_several(&self) -> bool {
        self.is_internal(Internal::Unmove) || self.is_internal(Internal::Unread)
    }
}

/// `settle key <back|"">` in a batch that names no delivery. The state machine runs the others.
pub(super) fn settle(_: &[Bytes]) -> Parsed<impl Update> {
    Ok(|_: &mut Writer| Ok(Frame::Integer(0)))
}

fn issues_receipts(db: &Writer) -> bool {
    db.store.has_safeguards() && db.may_wait()
}
