//! What a command runs on: a [`Reader`] or a [`Writer`]. Time and randomness come from here, so
//! every replica computes the same.

use alloc::borrow::Cow;
use alloc::boxed::Box;

use squall_script::Engine;

use super::budget::Budget;
use super::prelude::*;
use super::refusal::value_too_long;
use super::{
    Batch, Blocking, Call, Caller, Obstacle, REPEATED_BYTES_MAX, Random, ScriptObserver, Seal,
    Unlogged, flag,
};
use crate::store::types::Typed;
use crate::store::users::User;
use crate::store::{Database, Store, TrackedRead, WrongType};

const READ_ONLY: Frame = Frame::error(
    "READONLY You can't write against a read only cluster; CONFIG SET read-only no allows it.",
);
/// Redis's limit on a string. Beyond it, a command has Redis's error.
pub(crate) const REDIS_STRING_BYTES_MAX: u64 = 512 << 20;

impl From<WrongType> for Frame {
    fn from(_: WrongType) -> Frame {
        WRONG_TYPE
    }
}

/// The inputs of a command that the leader stamps into the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The length that a string may grow to.
    pub value_bytes_max: u64,
}

/// One database at one moment. Keys that have expired at that moment are absent.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub store: &'a Store,
    pub database: &'a Database,
    pub now_ms: u64,
    pub protocol: Protocol,
    pub random: Random,
}

impl<'a> Reader<'a> {
    /// Returns the record of a key of any type.
    pub fn record(&self, key: &[u8]) -> Option<&'a Record> {
        self.database.get(key, self.now_ms)
    }

    /// Returns the record of a string.
    pub fn string(&self, key: &[u8]) -> Result<Option<&'a Record>, WrongType> {
        match self.record(key) {
            Some(record) if record.value_type() != Type::String => Err(WrongType),
            record => Ok(record),
        }
    }

    /// Returns a string; an empty one if the key is absent.
    pub fn bytes(&self, key: &[u8]) -> Result<&'a [u8], WrongType> {
        Ok(self.string(key)?.map_or(&[], Record::value_slice))
    }

    /// Returns a collection.
    pub fn find<T: Typed>(&self, key: &[u8]) -> Result<Option<Cow<'a, T>>, WrongType> {
        self.database.collection(key, self.now_ms)
    }

    /// Returns a collection; an empty one if the key is absent.
    pub fn get<T: Typed>(&self, key: &[u8]) -> Result<Cow<'a, T>, WrongType> {
        Ok(self.find(key)?.unwrap_or_else(|| Cow::Owned(self.empty())))
    }

    /// Creates a collection that has the same order on every replica.
    pub fn empty<T: Typed>(&self) -> T {
        T::new(self.store.seed())
    }

    /// Whether a command would produce too much by repeating what is stored. The bounds that use
    /// this came with [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub fn is_excessive(&self, bytes: usize) -> bool {
        bytes > REPEATED_BYTES_MAX && self.store.has_safeguards()
    }

    pub fn setting(&self, setting: Setting) -> usize {
        self.store.settings.get(setting) as usize
    }
}

/// The client of a batch, with the current rules of its user.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub caller: &'a Caller,
    pub user: &'a User,
}

/// The store while a batch runs in the log, or as a read with scripts.
pub struct Writer<'a> {
    // What commands use.
    pub(crate) store: &'a mut Store,
    pub(crate) now_ms: u64,
    pub(crate) value_bytes_max: u64,
    pub(crate) protocol: Protocol,
    pub(crate) random: Random,

    // Blocking commands; see `blocking.rs`.
    /// Invariant: `Never` between calls.
    pub(crate) blocking: Blocking,
    /// Set by a command that has taken something; see `receipt.rs`. Invariant: `None` between
    /// calls.
    pub(crate) receipt: Option<Call>,

    // Limits; see `budget.rs` and `quota.rs`.
    /// The leader found the store beyond its memory limit.
    pub(crate) is_full: bool,
    /// Present while the piece of a transaction across partitions runs, which nothing may refuse.
    /// It has the seed of each write.
    pub(crate) piece_seeds: Option<Random>,
    /// `None` below [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub(crate) budget: Option<Budget>,
    /// `None`: the commands of scripts need no check, and memory has no limit by user.
    pub(crate) client: Option<Client<'a>>,
    /// `CLIENT TRACKING` applies to the batch.
    pub(crate) tracks_reads: bool,

    // Scripts; see `script.rs`.
    /// `None` while a script runs on it.
    pub(crate) engine: Option<&'a mut Engine>,
    pub(crate) observer: Option<&'a dyn ScriptObserver>,
    /// See [`Batch::trial_steps`]. `None` within a transaction.
    pub(crate) trial_steps: Option<u64>,
    /// The last script has used up its `trial_steps`, and was undone.
    pub(crate) has_failed_trial: bool,
    /// See [`Batch::may_cross`].
    pub(crate) may_cross: bool,
    /// What a script has met. It was undone, with its transaction.
    pub(crate) obstacle: Option<Obstacle>,
    /// The flushes of scripts, with their databases. `Some` while a transaction may be undone.
    pub(crate) held_flushes: Option<Vec<(u8, Call)>>,
    /// `Some` outside the log, where nothing may change.
    pub(crate) unlogged: Option<Unlogged>,

    /// The group splits after this batch; see `partition.rs`.
    pub(crate) seal: Option<Box<Seal>>,
}

impl<'a> Writer<'a> {
    /// Creates a writer without a client and without limits on memory. Its random numbers depend on
    /// the store and on `seed`, which in the log is the entry's index.
    pub fn new(store: &'a mut Store, engine: &'a mut Engine, context: &Context, seed: u64) -> Self {
        let random = Random(Random(store.seed() ^ seed).next_u64() ^ store.revision());
        Self {
            store,
            now_ms: context.now_ms,
            value_bytes_max: context.value_bytes_max,
            protocol: Protocol::Resp2,
            random,
            blocking: Blocking::Never,
            receipt: None,
            is_full: false,
            piece_seeds: None,
            budget: None,
            client: None,
            tracks_reads: false,
            engine: Some(engine),
            observer: None,
            trial_steps: None,
            has_failed_trial: false,
            may_cross: false,
            obstacle: None,
            held_flushes: None,
            unlogged: None,
            seal: None,
        }
    }

    /// Selects the database of `batch`, and adopts its settings. `user` is that of its caller.
    #[inline]
    pub(crate) fn begin_batch(
        &mut self,
        batch: &'a Batch,
        user: Option<&'a User>,
        observer: Option<&'a dyn ScriptObserver>,
    ) {
        batch.assert_invariants();
        debug_assert_eq!(batch.caller.is_some(), user.is_some());
        let caller = batch.caller.as_deref();
        self.store.select(batch.database.into());
        self.protocol = batch.protocol;
        self.client = caller.zip(user).map(|(caller, user)| Client { caller, user });
        self.tracks_reads = caller.is_some_and(|caller| caller.tracks_reads);
        self.observer = observer;
        self.trial_steps = batch.trial_steps;
        self.may_cross = batch.may_cross();
    }

    /// Whether `call` names a script that another partition may have, so that its node must look.
    #[inline]
    pub(crate) fn lacks_script(&self, batch: &Batch, call: &Call) -> bool {
        let is_unknown = |digest: &Bytes| self.store.scripts.script_text(digest).is_none();
        !self.store.placement.has_everything()
            && !batch.has_sought_scripts
            && call.all().filter_map(Call::script_digest).any(is_unknown)
    }

    /// Returns a reader of the selected database. It does not advance the writer's random numbers.
    pub(crate) fn read(&self) -> Reader<'_> {
        let Self { now_ms, protocol, mut random, .. } = *self;
        let random = random.split();
        Reader { store: self.store, database: self.store.selected(), now_ms, protocol, random }
    }

    /// Records reads for `CLIENT TRACKING`.
    pub(crate) fn track_reads<'k>(&mut self, keys: impl Iterator<Item = &'k Bytes>) {
        let changes_before = self.store.changes.len();
        let reads = keys.map(|key| TrackedRead { changes_before, key: key.clone() });
        self.store.tracked_reads.extend(reads);
    }

    /// See [`Store::edit`].
    pub(crate) fn edit<T: Typed, R>(
        &mut self,
        key: &[u8],
        event: &'static str,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Frame> {
        Ok(self.store.edit(key, event, self.now_ms, change)?)
    }

    /// Stores the result of a command, and replies with its length.
    pub(crate) fn replace<T: Typed>(
        &mut self,
        key: &[u8],
        event: &'static str,
        collection: T,
    ) -> Outcome {
        let len = collection.len();
        self.store.set_collection(key, collection, event, self.now_ms);
        Ok(len.into())
    }

    /// Sets a string and keeps its expiry.
    pub(crate) fn overwrite(&mut self, key: &[u8], event: &'static str, value: &[u8]) {
        let expiry_ms = self.read().record(key).and_then(Record::expires_at_ms);
        self.store.set_string(key, value, expiry_ms, Event::string(event));
    }

    /// Deletes a key, and returns whether it existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.store.delete(key, self.now_ms, Event::DEL)
    }

    /// Refuses a write while the setting `read-only` is on.
    #[inline]
    pub(crate) fn check_writable(&self, call: &Call) -> Parsed<()> {
        let is_refused = self.store.settings.is_read_only() && call.spec.has(flag::WRITE);
        if is_refused && self.piece_seeds.is_none() { Err(READ_ONLY) } else { Ok(()) }
    }

    /// Refuses a string that would become too long.
    pub(crate) fn check_length(&self, bytes: usize) -> Parsed<()> {
        let bytes = bytes as u64;
        if bytes <= self.value_bytes_max {
            Ok(())
        } else if bytes > REDIS_STRING_BYTES_MAX && self.store.has_types() {
            Err(Frame::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
        } else {
            Err(value_too_long(bytes, self.value_bytes_max))
        }
    }
}
