//! Bounds the memory that one log entry takes, from feature level 6 on.
//!
//! The leader admits an entry as a whole, and a short one can ask for any amount. Every node would
//! run out of memory, and again when it replays the entry. So all replicas count what an entry has
//! taken, and refuse the same commands. The numbers here change only with a feature level.

use super::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use super::context::Blocking;
use super::prelude::*;
use super::{Call, flag};
use crate::store::Store;
use crate::store::users::Limit;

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
    FRAME_BYTES
        + match reply {
            Frame::Array(items) | Frame::Set(items) => items.iter().map(reply_bytes).sum(),
            Frame::Map(pairs) => {
                pairs.iter().map(|(key, value)| reply_bytes(key) + reply_bytes(value)).sum()
            }
            _ => reply.encoded_bytes_min(),
        }
}

/// What an entry has taken so far.
pub(crate) struct Budget {
    reply_bytes: usize,
    /// With published messages. Deletions do not lower it: the change log keeps replaced values.
    written_bytes: u64,
    /// The size of the change log when `written_bytes` was last updated.
    logged_bytes: u64,
    /// The limit on the store's memory; `u64::MAX` for none.
    limit_bytes: u64,
    /// The size of the store from which this entry may add nothing.
    ceiling_bytes: u64,
}

impl Budget {
    /// `memory_bytes_max` is the leader's, or 0. Returns `None` below the feature level.
    pub fn new(
        store: &Store,
        memory_bytes_max: u64,
        argument_bytes: impl FnOnce() -> usize,
    ) -> Option<Self> {
        let limits = [memory_bytes_max, store.settings.get(Setting::MemoryBytesMax)];
        let limit = limits.into_iter().filter(|limit| *limit > 0).min();
        // An evicting store can be far beyond a limit that was just lowered.
        let ceiling = |limit: u64| {
            let own = RESERVE_BYTES + STORED_PER_ARGUMENT_BYTE * argument_bytes() as u64;
            limit.max(store.counted_bytes()).saturating_add(limit).saturating_add(own)
        };
        store.has_safeguards().then(|| Self {
            reply_bytes: 0,
            written_bytes: 0,
            logged_bytes: store.changes.bytes(),
            limit_bytes: limit.unwrap_or(u64::MAX),
            ceiling_bytes: limit.map_or(u64::MAX, ceiling),
        })
    }

    fn written_bytes(&self, store: &Store) -> u64 {
        self.written_bytes + (store.changes.bytes() - self.logged_bytes)
    }
}

impl Writer<'_> {
    /// Runs a command of the entry or of a transaction, and counts what it takes.
    ///
    /// A write runs whatever the replies before it took, so reads cannot tear a transaction.
    pub fn run_counted(&mut self, call: &Call) -> Frame {
        let Some(budget) = self.budget.as_ref().filter(|_| !call.is_transaction()) else {
            return call.run(self);
        };
        let has_replied_enough = budget.reply_bytes > REPEATED_BYTES_MAX;
        if has_replied_enough && call.is_query() {
            return REPLIES_TOO_LARGE;
        }
        // A script may grow the store, and publish.
        let grows = call.spec.has(flag::DENYOOM) && matches!(self.blocking, Blocking::Never);
        if (grows || call.spec.has(flag::LUA))
            && let Err(error) = self.check_written(grows)
        {
            return error;
        }
        let (stored_bytes, messages) = (self.store.counted_bytes(), self.store.messages.len());
        let reply = call.run(self);
        let Self { store, budget: Some(budget), .. } = self else { return reply };
        let logged = store.changes.bytes() - budget.logged_bytes;
        let published = store.messages[messages..].iter();
        let published = published.map(|message| message.channel.len() + message.payload.len());
        budget.logged_bytes += logged;
        budget.written_bytes += logged.max(store.counted_bytes().saturating_sub(stored_bytes));
        budget.written_bytes += published.sum::<usize>() as u64;
        let bytes = reply_bytes(&reply);
        if has_replied_enough && bytes > SHORT_BYTES_MAX {
            return REPLY_DROPPED;
        }
        budget.reply_bytes += bytes;
        reply
    }

    /// Refuses to continue if the entry has written too much. A script may call this: it changes
    /// nothing, so a rollback need not restore anything.
    pub fn check_written(&self, grows: bool) -> Parsed<()> {
        let Some(budget) = &self.budget else { return Ok(()) };
        let bytes_max = self.value_bytes_max.saturating_mul(STORED_PER_ARGUMENT_BYTE);
        ensure!(
            budget.written_bytes(self.store) <= bytes_max.max(REPEATED_BYTES_MAX as u64),
            WRITES_TOO_LARGE
        );
        ensure!(!grows || self.store.counted_bytes() <= budget.ceiling_bytes, OUT_OF_MEMORY);
        Ok(())
    }

    /// Whether the rest of a pipeline should pass the leader's admission again.
    pub fn has_filled_pipeline(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| {
            budget.reply_bytes as u64 + budget.written_bytes > PIPELINE_BYTES_MAX as u64
                || self.store.counted_bytes() > budget.ceiling_bytes
        })
    }

    /// Refuses `added_bytes` beyond twice a limit on memory. For the commands that must work at the
    /// limit itself, because they let clients drain a queue.
    pub fn check_reserve(&self, added_bytes: usize) -> Parsed<()> {
        let Some(budget) = self.budget.as_ref().filter(|_| added_bytes > 0) else { return Ok(()) };
        ensure!(added_bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
        let bytes_max = budget.limit_bytes.saturating_mul(2).saturating_add(RESERVE_BYTES);
        ensure!(self.store.counted_bytes() + added_bytes as u64 <= bytes_max, OUT_OF_MEMORY);
        match self.blocking {
            // The entry is that of another client.
            Blocking::Woken(_) => Ok(()),
            _ => self.check_quota(added_bytes),
        }
    }

    /// As [`Writer::check_reserve`], for a command that moves data to `key`.
    pub fn check_new_key(&self, key: &[u8]) -> Parsed<()> {
        let is_added = key.len() > SHORT_BYTES_MAX && self.read().record(key).is_none();
        self.check_reserve(if is_added { key.len() } else { 0 })
    }

    /// Refuses `added_bytes` beyond twice the limit of the caller's user.
    pub fn check_quota(&self, added_bytes: usize) -> Parsed<()> {
        let Some((limit, name)) = self.quota() else { return Ok(()) };
        let bytes = self.store.user_bytes(name) + added_bytes as u64;
        ensure!(
            bytes <= limit.saturating_mul(2),
            self.refused_for_quota(error!(
                "OOM user '{}' would have {bytes} bytes, beyond twice its limit memory={limit}",
                text(name)
            ))
        );
        Ok(())
    }

    /// Returns the size to which this entry may raise the loaded scripts and functions, if it is
    /// limited. They belong to no user, so each user's limit applies to all of them.
    pub fn loaded_bytes_max(&self) -> Option<u64> {
        self.budget.as_ref()?;
        let limit = if self.is_full { 0 } else { self.quota()?.0 };
        Some(limit.max(RESERVE_BYTES))
    }

    /// Returns the caller's limit on memory and its user's name.
    fn quota(&self) -> Option<(u64, &[u8])> {
        let (_, user) = self.budget.as_ref().and(self.caller)?;
        Some((user.limit(Limit::Memory)?, &user.name))
    }
}
