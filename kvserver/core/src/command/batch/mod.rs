//! Calls that are executed together: one request of a log entry, or of a read.

mod encoding;

use alloc::sync::Arc;

use squall_api::features::{CROSS_PARTITION, LEVEL_FIRST, TYPES, USERS};

use super::prelude::*;
use super::{Call, Flags};
use crate::store::DATABASES;

/// What [`Batch::bytes`] counts for the length of an argument.
const LENGTH_BYTES: usize = 3;

/// One run of a node's process. Its blocked clients end with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub node_id: u64,
    /// A random number that the process draws when it starts.
    pub run: u64,
}

/// The role of a batch for blocked clients; see `state_machine/waiters/`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Waiting {
    /// A blocking command that finds nothing replies as after a timeout.
    #[default]
    Never,
    /// Its only call may wait. The owner finds the connection by the token. A transaction never
    /// waits, but the pop at its start is delivered as that of a blocking command is.
    Allowed { owner: Owner, token: u64 },
    /// Repeats such a request, and ends its wait.
    Cancel,
    /// The leader cannot reach these owners, and has reached all others.
    Absent(Vec<Owner>),
}

/// The client behind a batch.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The [`Owner::run`] of its node.
    pub run: u64,
    /// Its `CLIENT ID`.
    pub client: u64,
    /// `CLIENT TRACKING` applies to the batch.
    pub tracks_reads: bool,
    pub user: Bytes,
    /// What counts against the user's limit on memory in other partitions.
    pub bytes_elsewhere: u64,
}

/// The calls, with what replicas must know of their connection.
///
/// The leader applies a batch as it has parsed it, and the others as they have decoded it. So no
/// result may depend on the case of a command's name, nor without scripts on `trial_steps`.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Present only if replicas must check the client's user, or the client tracks keys.
    pub caller: Option<Arc<Caller>>,
    /// The database of the first call. Invariant: below [`DATABASES`].
    pub database: u8,
    pub protocol: Protocol,
    pub waiting: Waiting,
    /// The sender sends postponed calls again. So after large replies or writes, the store leaves
    /// the remaining calls to another batch.
    pub may_postpone: bool,
    /// A script that needs more steps is undone, and postponed with all calls after it.
    /// Invariant: above 0, and present only with `may_postpone`.
    pub trial_steps: Option<u64>,
    /// `CLIENT NO-TOUCH`. It is not encoded, so it holds only for reads at the client's node.
    pub is_untouching: bool,
    /// The node has searched the other partitions for the scripts that this one lacks; see
    /// [`Stop::UnknownScript`](crate::state_machine::Stop::UnknownScript).
    pub has_sought_scripts: bool,
    pub calls: Vec<Call>,
}

impl From<Vec<Vec<Bytes>>> for Batch {
    /// A command that is not valid gets its error when it runs.
    fn from(commands: Vec<Vec<Bytes>>) -> Self {
        Self { calls: commands.into_iter().map(Call::unchecked).collect(), ..Self::default() }
    }
}

impl Batch {
    /// The steps of a script's first trial: about 20 ms.
    pub const FIRST_TRIAL_STEPS: u64 = 1 << 22;

    /// Returns the commands as a client would send them.
    pub fn flatten(&self) -> Vec<Vec<Bytes>> {
        self.calls.iter().map(Call::flatten).collect()
    }

    /// Returns the calls, and those within its transactions.
    #[inline]
    pub fn all_calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().flat_map(Call::all)
    }

    /// Whether any call has any of these flags.
    #[inline]
    pub fn has(&self, flags: Flags) -> bool {
        self.calls.iter().any(|call| call.has(flags))
    }

    /// Whether its scripts and waits may use any slots. Its node continues those that leave the
    /// partition. Below feature level 7 the node clears this in what it sends.
    ///
    /// The calls carry it into any other batch, unless a transaction wraps them.
    #[doc(hidden)]
    #[inline]
    pub fn may_cross(&self) -> bool {
        self.calls.iter().any(|call| call.is_unconfined)
    }

    #[doc(hidden)]
    #[inline]
    pub fn set_may_cross(&mut self, may_cross: bool) {
        self.calls.iter_mut().for_each(|call| call.is_unconfined = may_cross);
    }

    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn with_may_cross(mut self, may_cross: bool) -> Self {
        self.set_may_cross(may_cross);
        self
    }

    /// Returns the lowest feature level at which all members understand it.
    pub fn level(&self) -> u32 {
        let of_head = if self.may_cross() {
            CROSS_PARTITION
        } else if self.caller.is_some() {
            USERS
        } else if self.database != 0 || self.waiting != Waiting::Never {
            TYPES
        } else {
            LEVEL_FIRST
        };
        self.calls.iter().map(Call::level).fold(of_head, u32::max)
    }

    /// Sums up [`Call::cost`].
    pub fn cost(&self) -> usize {
        self.calls.iter().map(Call::cost).sum()
    }

    /// Estimates the encoded size of its arguments. An entry's budget depends on it, so it changes
    /// only with a feature level.
    pub fn bytes(&self) -> usize {
        let own_bytes = |call: &Call| -> usize {
            call.args.iter().map(|argument| LENGTH_BYTES + argument.len()).sum()
        };
        self.all_calls().map(own_bytes).sum()
    }

    #[inline]
    pub(crate) fn assert_invariants(&self) {
        debug_assert!(usize::from(self.database) < DATABASES);
        debug_assert!(self.trial_steps.is_none_or(|steps| steps > 0 && self.may_postpone));
    }
}
