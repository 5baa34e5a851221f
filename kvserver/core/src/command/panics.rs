//! Contains the panic of a command. Otherwise its entry would stop every node, and again at each
//! start, and a read would stop one node after another as its client retries.
//!
//! Commands are deterministic, so all replicas panic at the same point and keep the same partial
//! result. The leader's comparison of the replicas finds an exception.

use core::panic::AssertUnwindSafe;

use super::prelude::*;
use crate::host::catch_unwind;
use crate::store::Store;

/// A command has panicked. The panic hook has logged the cause.
pub(super) struct Panicked;

#[inline]
pub(super) fn catch<R>(command: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(command)).map_err(|_| Panicked)
}

/// Counts and logs a panic, and returns the reply.
#[cold]
pub(super) fn reply(store: &Store, command: &str) -> Frame {
    store.panics.add(1);
    log::error!(
        "command '{command}' panicked and got an error reply; the node continues. Please report \
         this bug with the lines above, and run `kvctl check`"
    );
    error!("ERR internal error in '{command}': the command may have been executed in part")
}
