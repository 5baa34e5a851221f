//! A command after the lookup, as it travels from the receiving node through the log.

use squall_api::features::{LEVEL, LEVEL_FIRST, SAFEGUARDS, TYPES};
use squall_api::limits::Limits;

use super::data_types::{collection, stream};
use super::lookup::unknown_command;
use super::prelude::*;
use super::refusal::{key_too_long, value_too_long};
use super::spec::Action;
use super::{Flags, Group, Internal, Local, Search, Spec, flag, size_cost};
use super::{panics, transaction, unlogged};
use crate::store::Store;

/// The extra cost of a command without `FAST`, in units of `size_cost`. A longer one yields.
const SLOW_COST: usize = 4;

/// The row of a call whose name, arity or nesting is wrong; an entry of format 1 can have one.
/// Running it repeats the lookup, for its error.
static INVALID: Spec = Spec {
    number: 0,
    level: LEVEL_FIRST,
    name: "",
    word: "",
    arity: 0,
    group: Group::Server,
    flags: Flags::NONE,
    keys: &[],
    action: Action {
        query: Some(|_, args| Call::find(args.to_vec()).and(Err(SYNTAX_ERROR))),
        ..Action::NONE
    },
    syntax: "",
    summary: "",
    subcommands: &[],
};

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Call {
    pub spec: &'static Spec,
    /// The name first. Invariant: their number fits the arity, so a command may index them. Those
    /// of a transaction end after its guards.
    pub args: Vec<Bytes>,
    /// Invariant: only a transaction has inner calls, and none of them is a transaction.
    pub inner: Vec<Call>,
    /// Only `Batch::may_cross` may read it, because the log has one bit for a whole batch. It is
    /// here because programs construct a `Batch` from its fields.
    pub(crate) is_unconfined: bool,
}

impl Call {
    /// A transaction has its name and the number of its guards.
    pub(super) const TRANSACTION_ARGS_MIN: usize = 2;

    /// Builds a call without inner calls, and checks nothing.
    #[inline]
    pub(crate) fn plain(spec: &'static Spec, args: Vec<Bytes>) -> Self {
        Self { spec, args, inner: Vec::new(), is_unconfined: false }
    }

    /// Looks up the command of a request, and checks its arity.
    pub fn find(args: Vec<Bytes>) -> Parsed<Self> {
        Self::new(Spec::of(&args)?, args)
    }

    /// As [`Call::find`], after the lookup.
    #[inline]
    pub fn new(spec: &'static Spec, args: Vec<Bytes>) -> Parsed<Self> {
        let call = Self::plain(spec.check_arity(args.len())?, args);
        if call.is_transaction() {
            offload_if(call.args.len() >= LONG_COST, || transaction::unflatten(call))
        } else {
            Ok(call)
        }
    }

    /// As [`Call::find`], but the error is the reply when it runs.
    pub fn unchecked(args: Vec<Bytes>) -> Self {
        Self::find(args.clone()).unwrap_or(Self::plain(&INVALID, args))
    }

    /// Builds a call that the node itself sends. `name` is as in the table, such as `config|set`.
    pub fn of(name: &'static str, rest: &[Bytes]) -> Self {
        Self::unchecked(name.split('|').map(Bytes::from).chain(rest.iter().cloned()).collect())
    }

    /// Builds a call that no client can send. Its arguments must be complete before it runs.
    pub fn internal(command: Internal, rest: impl IntoIterator<Item = Bytes>) -> Self {
        let spec = command.spec();
        Self::plain(spec, core::iter::once(spec.name.into()).chain(rest).collect())
    }

    #[inline]
    pub(crate) fn is_internal(&self, command: Internal) -> bool {
        self.spec.number == command.spec().number
    }

    #[inline]
    pub fn is_transaction(&self) -> bool {
        self.spec.has(flag::TRANSACTION)
    }

    /// Whether it is a transaction with watched keys.
    pub fn has_guards(&self) -> bool {
        self.is_transaction() && self.args.len() > Self::TRANSACTION_ARGS_MIN
    }

    /// Returns this call and those within it.
    #[inline]
    pub fn all(&self) -> impl Iterator<Item = &Call> {
        core::iter::once(self).chain(&self.inner)
    }

    /// Whether this call or one within it has any of these flags.
    #[inline]
    pub fn has(&self, flags: Flags) -> bool {
        self.all().any(|call| call.spec.has(flags))
    }

    /// Returns the arguments as a client would send them.
    pub fn flatten(&self) -> Vec<Bytes> {
        let mut args = self.args.clone();
        for inner in &self.inner {
            args.push(inner.args.len().to_string().into());
            args.extend_from_slice(&inner.args);
        }
        args
    }

    /// Returns the keys among its own arguments.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.spec.keys.iter().flat_map(|keys| keys.positions(&self.args)).map(|at| &self.args[at])
    }

    /// Refuses a key or another argument that is too long.
    #[inline]
    pub fn check_limits(&self, limits: &Limits) -> Parsed<()> {
        let longest = self.args.iter().map(Bytes::len).max().unwrap_or(0) as u64;
        if longest > limits.key_bytes_max
            && let Some(key) = self.keys().find(|key| key.len() as u64 > limits.key_bytes_max)
        {
            return Err(key_too_long(key.len() as u64, limits));
        }
        ensure!(longest <= limits.value_bytes_max, value_too_long(longest, limits.value_bytes_max));
        self.inner.iter().try_for_each(|call| call.check_limits(limits))
    }

    /// Parses the arguments, as far as that is possible without the store.
    pub fn check(&self) -> Parsed<()> {
        offload_if(self.args.len() + self.inner.len() >= LONG_COST, || {
            (self.spec.action.check)(&self.args)?;
            self.inner.iter().try_for_each(Call::check)
        })
    }

    /// Whether it may wait for a key. A read of streams does so only with the option `BLOCK`.
    #[inline]
    pub fn may_block(&self) -> bool {
        self.may_block_at(LEVEL)
    }

    /// As [`Call::may_block`], with the options of a feature level.
    #[inline]
    pub(crate) fn may_block_at(&self, level: u32) -> bool {
        self.spec.has(flag::BLOCKING)
            && (self.spec.group != Group::Stream
                || stream::ReadOptions::names_timeout(&self.args, level))
    }

    /// Returns the timeout of a call that may block; `None` if it waits forever.
    pub fn timeout_ms(&self) -> Option<u64> {
        let timeout_ms = match self.spec.keys.first().map(|keys| keys.search) {
            Some(Search::Streams) => {
                stream::ReadOptions::parse(&self.args, LEVEL).ok()?.timeout_ms?
            }
            Some(Search::Counted) => collection::timeout(&self.args[1]).ok()?,
            _ => collection::timeout(self.args.last()?).ok()?,
        };
        (timeout_ms > 0).then_some(timeout_ms)
    }

    /// Whether it can run on a `Reader`, outside the log.
    #[inline]
    pub fn is_query(&self) -> bool {
        self.spec.action.query.is_some()
    }

    /// Returns the lowest feature level at which an entry may have this call.
    pub fn level(&self) -> u32 {
        let levels = self.all().map(|call| call.spec.level.max(call.level_of_options()));
        levels.fold(LEVEL_FIRST, u32::max)
    }

    /// Returns the level of the options that are newer than their command.
    fn level_of_options(&self) -> u32 {
        let has_newer_option = self.spec.action.has_newer_option;
        if self.has_newer_arity() || has_newer_option(&self.args) {
            SAFEGUARDS
        } else if self.spec.is(Local::ConfigSet) {
            let settings = self.args[2..].as_chunks().0.iter().filter_map(|[name, value]| {
                Some(AnySetting::named(&text(name).to_ascii_lowercase())?.level_of(value))
            });
            settings.fold(LEVEL_FIRST, u32::max)
        } else if self.is_transaction() && transaction::names_database(self) {
            TYPES
        } else {
            LEVEL_FIRST
        }
    }

    /// Whether it has more arguments than its command takes below feature level 6.
    pub(super) fn has_newer_arity(&self) -> bool {
        self.spec.has(flag::ARITY_WAS_EXACT)
            && self.args.len() > self.spec.arity.unsigned_abs() as usize
    }

    /// Estimates the time that it takes without a pause; see [`size_cost`].
    #[inline]
    pub fn cost(&self) -> usize {
        let slow_cost = if self.spec.has(flag::FAST) { 0 } else { SLOW_COST };
        let inner_cost = if self.inner.is_empty() { 0 } else { self.inner_cost() };
        size_cost(&self.args) + slow_cost + inner_cost
    }

    #[inline(never)] // It ends the recursion, so that `cost` can be inlined.
    fn inner_cost(&self) -> usize {
        self.inner.iter().map(Call::cost).sum()
    }

    /// Executes a command that only reads. Any other gets an error reply.
    pub(crate) fn query(&self, db: Reader) -> Frame {
        self.assert_invariants();
        match self.spec.action {
            Action { query: Some(query), .. } => {
                self.reply(panics::catch(|| query(db, &self.args)), db.store)
            }
            Action { update: Some(_), .. } => error!("ERR '{}' is not a read", self.spec.name),
            _ => error!("ERR '{}' is not a command of the store", self.spec.name),
        }
    }

    /// Executes it within an entry of the log, or within a read that has scripts.
    pub fn run(&self, db: &mut Writer) -> Frame {
        self.assert_invariants();
        if db.unlogged.is_some()
            && let Err(refusal) = unlogged::admit(db, self)
        {
            return refusal;
        }
        // Each call gets other random numbers, also after one that only reads.
        db.random.next_u64();
        if db.tracks_reads && self.spec.has(flag::READONLY) && !self.spec.has(flag::LUA) {
            db.track_reads(self.keys());
        }
        // A member of an earlier release would not know the command.
        if self.spec.level > db.store.level() {
            return unknown_command(&self.args);
        }
        if !self.inner.is_empty() {
            return transaction::run(db, self).unwrap_or_else(|error| error);
        }
        let selected = db.store.selected_index();
        if db.store.has_tier()
            && let Err(error) = self.warm(db.store, selected)
        {
            return error.into();
        }
        let Some(update) = self.spec.action.update else { return self.query(db.read()) };
        if let Err(refusal) = db.check_writable(self) {
            return refusal;
        }
        // Lua needs the stack of the applier, and pauses by itself.
        let is_long = size_cost(&self.args) >= LONG_COST && !self.spec.has(flag::LUA);
        let outcome = offload_if(is_long, || panics::catch(|| update(db, &self.args)));
        self.reply(outcome, db.store)
    }

    #[inline]
    fn reply(&self, outcome: Result<Outcome, panics::Panicked>, store: &Store) -> Frame {
        match outcome {
            Ok(Ok(reply) | Err(reply)) => reply,
            Err(panic) => panic.reply(store, self.spec.name),
        }
    }

    #[inline]
    fn assert_invariants(&self) {
        if self.is_transaction() {
            debug_assert!(self.args.len() >= Self::TRANSACTION_ARGS_MIN);
            debug_assert!(!self.inner.iter().any(Call::is_transaction));
        } else {
            debug_assert!(self.spec.accepts(self.args.len()) || core::ptr::eq(self.spec, &INVALID));
            debug_assert!(self.inner.is_empty());
        }
    }
}
