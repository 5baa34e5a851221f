//! Contains the panic of a command. Otherwise its entry would stop every node, and again at each
//! start, and a read would stop one node after another as its client retries.
//!
//! Commands are deterministic, so all replicas panic at the same point and keep the same partial
//! result. The leader's comparison of the replicas finds an exception.

use core::panic::AssertUnwindSafe;

use super::prelude::*;
use crate::host::catch_unwind;
use crate::store::{Store, Unreadable};

/// Why a command has not returned.
pub(super) enum Panicked {
    /// The panic hook has logged the cause.
    Bug,
    /// It has used a cold value without loading it, and that is unreadable.
    Unreadable,
}

#[inline]
pub(super) fn catch<R>(command: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(command)).map_err(|cause| {
        if cause.is::<Unreadable>() { Panicked::Unreadable } else { Panicked::Bug }
    })
}

impl Panicked {
    /// Counts and logs it, and returns the reply.
    #[cold]
    pub fn reply(self, store: &Store, command: &str) -> Frame {
        if let Panicked::Unreadable = self {
            store.count_tier_failure();
            return Unreadable.into();
        }
        store.panics.add(1);
        log::error!(
            "command '{command}' panicked and got an error reply; the node continues. Please \
             report this bug with the lines above, and run `kvctl check`"
        );
        error!("ERR internal error in '{command}': the command may have been executed in part")
    }
}
