//! Undoes a blocking command whose client has left. Clients cannot send these commands.
//!
//! Only the client's node can see that a connection has closed, and by then the cluster may have
//! served it. So a blocking command that takes something replies with a *receipt*: the start of the
//! call that puts it back (`receipt.rs`). The connection removes the receipt, and submits that call
//! if it cannot deliver the reply.
//!
//! None of these commands is refused for memory or disk space: each restores what was there.

mod pops;
mod streams;

pub(super) use pops::{PopSource, unmove, unpop, unzpop};
pub(super) use streams::{add_read_to_receipt, unread};

use super::prelude::*;

fn issues_receipts(db: &Writer) -> bool {
    db.store.has_safeguards() && db.may_wait()
}
