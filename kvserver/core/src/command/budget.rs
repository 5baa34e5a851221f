//! Bounds the memory that one log entry takes, from feature level 6 on.
//!
//! The leader admits an entry as a whole, and a short one can ask for any amount. Every node would
//! run out of memory, and again when it replays the entry. So all replicas count what an entry has
//! taken, and refuse the same commands. The numbers here change only with a feature level.
//!
//! Each request of a bundle counts as an entry.

use core::num::NonZeroU64;

use super::data_types::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use super::prelude::*;
use super::quota::OVERDRAFT_FACTOR;
use super::{Call, flag};
use crate::store::Store;

/// Beyond this size of replies and writes, the rest of a pipeline runs as another request.
pub(crate) const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// The store takes at most this multiple of the arguments that it keeps.
const STORED_PER_ARGUMENT_BYTE: u64 = 4;
/// Under any limit on memory, this much is available to finish work.
const RESERVE_BYTES: u64 = 1 << 20;
/// The memory accounted to each part of a reply, in addition to its content.
const FRAME_BYTES: usize = 48;
/// Replies and names up to this size are never the reason for a refusal.
const SHORT_BYTES_MAX: usize = 256;

const WRITES_TOO_LARGE: Frame = Frame::error(
    "OOM the commands of this request have written too much together; send fewer at once",
);
pub const REPLIES_TOO_LARGE: Frame =
    Frame::error("ERR the replies to this request exceed 512 MiB together; ask for less at once");
const REPLY_DROPPED: Frame =
    Frame::error("ERR executed, but the replies to this request exceed 512 MiB together");

/// Estimates the memory of a reply, the same on every replica.
pub fn reply_bytes(reply: &Frame) -> usize {
    let content_bytes = match reply {
        Frame::Array(items) | Frame::Set(items) => items.iter().map(reply_bytes).sum(),
        Frame::Map(pairs) => {
            pairs.iter().map(|(key, value)| reply_bytes(key) + reply_bytes(value)).sum()
        }
        _ => reply.encoded_bytes_min(),
    };
    FRAME_BYTES + content_bytes
}

/// What an entry has taken so far, and what it may take.
pub(crate) struct Budget {
    reply_bytes: usize,
    /// With published messages. Deletions do not lower it: the change log keeps replaced values.
    written_bytes: u64,
    /// The size of the change log when `written_bytes` was last updated.
    logged_bytes: u64,
    /// The limit on the store's memory.
    limit_bytes: Option<u64>,
    /// The size of the store from which this entry may add nothing. Present with `limit_bytes`.
    ceiling_bytes: Option<u64>,
    /// See [`Budget::admit_all_writes`].
    admits_all_writes: bool,
}

impl Budget {
    /// Returns the budget of an entry; `None` below the feature level. Only a limit on memory needs
    /// `argument_bytes`.
    pub fn new(
        store: &Store,
        leader_bytes_max: Option<NonZeroU64>,
        argument_bytes: impl FnOnce() -> usize,
    ) -> Option<Self> {
        if !store.has_safeguards() {
            return None;
        }
        let maxmemory = NonZeroU64::new(store.settings.get(Setting::MemoryBytesMax));
        let limit_bytes = [leader_bytes_max, maxmemory].into_iter().flatten().min().map(u64::from);
        let ceiling_bytes = limit_bytes.map(|limit| {
            // An evicting store can be far beyond a limit that was just lowered.
            let start = limit.max(store.counted_bytes());
            let own = RESERVE_BYTES + STORED_PER_ARGUMENT_BYTE * argument_bytes() as u64;
            start.saturating_add(limit).saturating_add(own)
        });
        Some(Self {
            reply_bytes: 0,
            written_bytes: 0,
            logged_bytes: store.changes.bytes(),
            limit_bytes,
            ceiling_bytes,
            admits_all_writes: false,
        })
    }

    /// Returns the budget of scripts that run as a read, and so store nothing.
    pub fn for_reads(store: &Store) -> Option<Self> {
        Self::new(store, None, || 0)
    }

    /// For the piece of a [drafted](Call::drafted) transaction, whose size is known and admitted.
    pub fn admit_all_writes(&mut self) {
        (self.limit_bytes, self.ceiling_bytes, self.admits_all_writes) = (None, None, true);
    }

    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the size of the changes that `written_bytes` lacks: those of the current command.
    fn uncounted_bytes(&self, store: &Store) -> u64 {
        store.changes.bytes() - self.logged_bytes
    }

    fn is_beyond_ceiling(&self, store: &Store) -> bool {
        self.ceiling_bytes.is_some_and(|ceiling| store.counted_bytes() > ceiling)
    }

    /// Counts what a command has written and published since `before`.
    #[inline]
    fn count_writes(&mut self, store: &Store, before: Usage) {
        let logged = self.uncounted_bytes(store);
        let grown = store.counted_bytes().saturating_sub(before.stored_bytes);
        let published: usize = store.messages[before.messages..]
            .iter()
            .map(|message| message.channel.len() + message.payload.len())
            .sum();
        self.logged_bytes += logged;
        self.written_bytes += logged.max(grown) + published as u64;
    }
}

/// The store's use of memory before a command.
struct Usage {
    stored_bytes: u64,
    messages: usize,
}

impl Writer<'_> {
    /// Runs a command of the entry or of a transaction, and counts what it takes.
    ///
    /// A write runs whatever the replies before it took, so reads cannot tear a transaction.
    pub(crate) fn run_counted(&mut self, call: &Call) -> Frame {
        let has_replied_enough = match &self.budget {
            Some(budget) if !call.is_transaction() => budget.reply_bytes > REPEATED_BYTES_MAX,
            // A transaction counts each of its commands.
            _ => return call.run(self),
        };
        if has_replied_enough && call.is_query() {
            return REPLIES_TOO_LARGE;
        }
        if let Err(error) = self.admit_writes(call) {
            return error;
        }
        let before =
            Usage { stored_bytes: self.store.counted_bytes(), messages: self.store.messages.len() };
        let reply = call.run(self);
        let Some(budget) = &mut self.budget else { return reply };
        budget.count_writes(self.store, before);
        let bytes = reply_bytes(&reply);
        if has_replied_enough && bytes > SHORT_BYTES_MAX {
            return REPLY_DROPPED;
        }
        budget.reply_bytes += bytes;
        reply
    }

    #[inline]
    fn admit_writes(&self, call: &Call) -> Parsed<()> {
        // A blocking move needs no memory.
        if call.spec.has(flag::DENYOOM) && !self.may_wait() {
            self.check_growth()
        } else if call.spec.has(flag::LUA) {
            // A script may publish. Its commands are checked for growth one by one.
            self.check_written()
        } else {
            Ok(())
        }
    }

    /// Refuses to continue if the entry has written too much.
    fn check_written(&self) -> Parsed<()> {
        let Some(budget) = &self.budget else { return Ok(()) };
        let largest_value = self.value_bytes_max.saturating_mul(STORED_PER_ARGUMENT_BYTE);
        let bytes_max = largest_value.max(REPEATED_BYTES_MAX as u64);
        let bytes = budget.written_bytes + budget.uncounted_bytes(self.store);
        ensure!(bytes <= bytes_max || budget.admits_all_writes, WRITES_TOO_LARGE);
        Ok(())
    }

    /// Refuses a command that may grow the store, if the entry has written or stored too much. A
    /// script may call this: it changes nothing, so a rollback need not restore anything.
    pub(crate) fn check_growth(&self) -> Parsed<()> {
        self.check_written()?;
        if let Some(budget) = &self.budget {
            ensure!(!budget.is_beyond_ceiling(self.store), OUT_OF_MEMORY);
        }
        Ok(())
    }

    /// Whether the rest of a pipeline should pass the leader's admission again.
    pub(crate) fn has_filled_pipeline(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| {
            budget.reply_bytes as u64 + budget.written_bytes > PIPELINE_BYTES_MAX as u64
                || budget.is_beyond_ceiling(self.store)
        })
    }

    /// Refuses `added_bytes` beyond twice a limit on memory. For the commands that must work at the
    /// limit itself, because they let clients drain a queue.
    pub(crate) fn check_reserve(&self, added_bytes: usize) -> Parsed<()> {
        let Some(budget) = &self.budget else { return Ok(()) };
        if added_bytes == 0 {
            return Ok(());
        }
        ensure!(added_bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
        if let Some(limit) = budget.limit_bytes {
            let bytes_max = limit.saturating_mul(OVERDRAFT_FACTOR).saturating_add(RESERVE_BYTES);
            ensure!(self.store.counted_bytes() + added_bytes as u64 <= bytes_max, OUT_OF_MEMORY);
        }
        // A woken command runs in the entry of another client, whose quota does not concern it.
        if self.is_woken() { Ok(()) } else { self.check_overdraft(added_bytes) }
    }

    /// Refuses a value that alone exceeds the limit on memory. Eviction would remove all other keys
    /// for it, and then the value.
    pub(crate) fn check_fits_memory(&self, value_bytes: u64) -> Parsed<()> {
        match self.budget.as_ref().and_then(|budget| budget.limit_bytes) {
            Some(limit) if value_bytes > limit => Err(error!(
                "OOM the value would have {value_bytes} bytes, and 'maxmemory' is {limit}"
            )),
            _ => Ok(()),
        }
    }

    /// As [`Writer::check_reserve`], for a command that moves data to `key`.
    pub(crate) fn check_new_key(&self, key: &[u8]) -> Parsed<()> {
        if key.len() > SHORT_BYTES_MAX && self.read().record(key).is_none() {
            self.check_reserve(key.len())?;
        }
        Ok(())
    }

    /// Returns the size to which this entry may raise the loaded scripts and functions, if it is
    /// limited. They belong to no user, so each user's limit applies to all of them.
    pub(crate) fn loaded_bytes_max(&self) -> Option<u64> {
        self.budget.as_ref()?;
        if self.is_full {
            return Some(RESERVE_BYTES);
        }
        Some(self.quota()?.limit_bytes.max(RESERVE_BYTES))
    }
}
