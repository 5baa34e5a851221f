//! What a command runs on: a [`Reader`] or a [`Writer`]. Time and randomness come from here, so
//! every replica computes the same.

use alloc::borrow::Cow;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use squall_script::Engine;

use super::Caller;
use super::budget::Budget;
use super::prelude::*;
use crate::command::acl::Denial;
use crate::store::types::Typed;
use crate::store::users::{Limit, User};
use crate::store::{Database, Store, WrongType};

impl From<WrongType> for Frame {
    fn from(_: WrongType) -> Frame {
        WRONG_TYPE
    }
}

/// The state of a [`SplitMix64`], which is not `Copy`. Logs are replayed: keep the sequence.
#[derive(Clone, Copy, Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn next_u64(&mut self) -> u64 {
        let number = SplitMix64::seed_from_u64(self.0).next_u64();
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        number
    }

    pub fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next_u64()) * end as u128) >> 64) as usize
    }
}

/// One database at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub store: &'a Store,
    pub database: &'a Database,
    pub now_ms: u64,
    pub protocol: Protocol,
    pub random: Random,
}

impl<'a> Reader<'a> {
    pub fn record(&self, key: &[u8]) -> Option<&'a Record> {
        self.database.get(key, self.now_ms)
    }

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

    pub fn find<T: Typed>(&self, key: &[u8]) -> Result<Option<Cow<'a, T>>, WrongType> {
        self.database.collection(key, self.now_ms)
    }

    /// Returns a collection; an empty one if the key is absent.
    pub fn get<T: Typed>(&self, key: &[u8]) -> Result<Cow<'a, T>, WrongType> {
        Ok(self.find(key)?.unwrap_or_else(|| Cow::Owned(self.empty())))
    }

    pub fn empty<T: Typed>(&self) -> T {
        T::new(self.store.seed())
    }

    /// Whether a command would produce too much by repeating what is stored. The bounds that use
    /// this came with [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub fn is_excessive(&self, bytes: usize) -> bool {
        bytes > super::collection::REPEATED_BYTES_MAX && self.store.has_safeguards()
    }

    pub fn setting(&self, setting: Setting) -> usize {
        self.store.settings.get(setting) as usize
    }
}

/// What a blocking command does when it finds nothing.
#[derive(Debug)]
pub(crate) enum Blocking {
    /// It replies as after a timeout: in a transaction or a script.
    Never,
    Allowed,
    /// It has waited, and this key has changed.
    Woken(Bytes),
    /// Set by the command. Its reply does not count.
    Waits(Wait),
}

#[derive(Clone, Debug)]
pub struct Wait {
    pub keys: Vec<Bytes>,
    pub(crate) value_type: Type,
    /// 0 for none.
    pub timeout_ms: u64,
    /// The command to repeat, with `$` resolved.
    pub args: Vec<Bytes>,
}

/// The store while an entry is applied.
pub struct Writer<'a> {
    pub store: &'a mut Store,
    /// `None` within a script.
    pub engine: Option<&'a mut Engine>,
    pub now_ms: u64,
    pub value_bytes_max: u64,
    pub protocol: Protocol,
    pub random: Random,
    /// The leader found the store beyond its memory limit.
    pub is_full: bool,
    /// `None` outside the log, and below [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub(crate) budget: Option<Budget>,
    /// See [`Batch::script_steps`](super::Batch::script_steps).
    pub script_steps: u64,
    /// The rest of the batch does not run; see `script_steps`.
    pub is_postponed: bool,
    pub(crate) blocking: Blocking,
    /// Set by a blocking command that has taken something; see `put_back.rs`.
    pub receipt: Option<super::Call>,
    /// `None`: the commands of scripts need no check, and memory has no limit by user.
    pub caller: Option<(&'a Caller, &'a User)>,
    pub tracks_reads: bool,
    pub observer: Option<&'a dyn ScriptObserver>,
    /// `Some` outside the log, where nothing may change.
    pub(crate) unlogged: Option<super::Unlogged>,
}

impl<'a> Writer<'a> {
    pub fn new(
        store: &'a mut Store,
        engine: &'a mut Engine,
        context: &super::Context,
        index: u64,
    ) -> Self {
        let random = Random(Random(store.seed() ^ index).next_u64() ^ store.revision());
        Self {
            store,
            engine: Some(engine),
            now_ms: context.now_ms,
            value_bytes_max: context.value_bytes_max,
            protocol: Protocol::Resp2,
            random,
            is_full: false,
            budget: None,
            script_steps: 0,
            is_postponed: false,
            blocking: Blocking::Never,
            receipt: None,
            observer: None,
            unlogged: None,
            caller: None,
            tracks_reads: false,
        }
    }

    pub(crate) fn read(&self) -> Reader<'_> {
        let Self { now_ms, protocol, mut random, .. } = *self;
        let random = Random(random.next_u64());
        Reader { store: self.store, database: self.store.selected(), now_ms, protocol, random }
    }

    /// Returns why a batch cannot continue outside the log.
    pub fn refusal(&self) -> Option<&Frame> {
        self.unlogged.as_ref()?.refusal.as_ref()
    }

    /// Records reads for `CLIENT TRACKING`.
    pub fn note_reads<'k>(&mut self, keys: impl Iterator<Item = &'k Bytes>) {
        let changes_before = self.store.changes.len();
        self.store
            .tracked_reads
            .extend(keys.map(|key| crate::store::TrackedRead { changes_before, key: key.clone() }));
    }

    /// Returns the error for growth if the caller's user has over `factor` times its memory limit.
    pub fn quota_refusal(&self, factor: u64) -> Option<Frame> {
        let (_, user) = self.caller?;
        let (bytes, limit) =
            (self.store.user_bytes(&user.name), user.limit(Limit::Memory).unwrap_or(0));
        let name = text(&user.name);
        (bytes > limit.saturating_mul(factor))
            .then(|| error!("OOM user '{name}' has {bytes} bytes, beyond its limit memory={limit}"))
    }

    /// Reports a refusal of [`Writer::quota_refusal`], and returns it.
    pub fn refused_for_quota(&self, error: Frame) -> Frame {
        self.observer
            .zip(self.caller)
            .inspect(|(observer, caller)| observer.denied(caller.0, None));
        error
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
    pub fn overwrite(&mut self, key: &[u8], event: &'static str, value: &[u8]) {
        let expiry_ms = self.read().record(key).and_then(Record::expires_at_ms);
        self.store.set_string(key, value, expiry_ms, Event::string(event));
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.store.delete(key, self.now_ms, Event::DEL)
    }

    /// Refuses a string that would become too long.
    pub fn check_length(&self, bytes: usize) -> Result<(), Frame> {
        match bytes as u64 {
            bytes if bytes <= self.value_bytes_max => Ok(()),
            bytes if bytes > 512 << 20 && self.store.has_types() => {
                Err(Frame::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
            }
            bytes => Err(super::value_too_long(bytes, self.value_bytes_max)),
        }
    }

    /// Whether a blocking command tries this key: a woken one tries only the key that changed.
    pub fn tries(&self, key: &[u8]) -> bool {
        !matches!(&self.blocking, Blocking::Woken(changed) if changed != key)
    }

    /// Makes the client wait for one of `keys`, if it has a timeout and may wait.
    pub(crate) fn wait(
        &mut self,
        args: &[Bytes],
        keys: &[Bytes],
        value_type: Type,
        timeout_ms: Option<u64>,
    ) {
        if let Some(timeout_ms) = timeout_ms.filter(|_| !matches!(self.blocking, Blocking::Never)) {
            // A slice would keep a whole message between nodes in memory.
            let copy =
                |all: &[Bytes]| all.iter().map(|bytes| Bytes::copy_from_slice(bytes)).collect();
            let wait = Wait { keys: copy(keys), value_type, timeout_ms, args: copy(args) };
            self.blocking = Blocking::Waits(wait);
        }
    }
}

/// Sees the commands that scripts run. It must not influence the state.
pub trait ScriptObserver: Sync {
    fn ran(&self, store: &Store, call: &super::Call, reply: &Frame);
    /// `None` is the limit on memory, which also refuses commands outside scripts.
    fn denied(&self, caller: &Caller, denial: Option<&Denial>);
    fn refused(&self, spec: Option<&super::Spec>, error: &Frame);
}
