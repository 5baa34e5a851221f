//! A command after the lookup, as it travels from the receiving node through the log.

use squall_api::cost::size_cost;
use squall_api::features::{LEVEL_FIRST, TYPES, USERS};
use squall_api::limits::Limits;

use super::prelude::*;
use super::spec::{Action, Search, Spec, flag, unknown_command};
use super::table::INTERNAL;
use super::{collection, key_too_long, panics, stream, transaction, value_too_long};
use crate::store::Store;

/// The extra cost of a command without `FAST`, in units of `size_cost`. A longer one yields.
const SLOW_COST: usize = 4;

/// What an entry of format 1 holds when its name, arity or nesting is wrong.
static INVALID: Spec = Spec {
    number: 0,
    level: LEVEL_FIRST,
    name: "",
    word: "",
    arity: 0,
    group: "",
    flags: 0,
    keys: &[],
    action: Action {
        query: Some(|_, args| Call::find(args.to_vec()).and(Err(SYNTAX_ERROR))),
        ..Action::NONE
    },
    syntax: "",
    summary: "",
    subcommands: &[],
};

/// Invariant: the number of arguments fits the command.
#[derive(Clone, Debug)]
pub struct Call {
    pub spec: &'static Spec,
    /// The name first. Those of a transaction end after its guards.
    pub args: Vec<Bytes>,
    /// The commands of a transaction.
    pub inner: Vec<Call>,
}

impl Call {
    pub fn find(args: Vec<Bytes>) -> Parsed<Self> {
        Self::new(Spec::of(&args)?, args)
    }

    pub fn new(spec: &'static Spec, args: Vec<Bytes>) -> Parsed<Self> {
        let call = Self { spec: spec.check_arity(args.len())?, args, inner: Vec::new() };
        if call.is_transaction() {
            offload_if(call.args.len() >= LONG_COST, || transaction::unflatten(call))
        } else {
            Ok(call)
        }
    }

    /// As [`Call::find`], but the error is the reply when it runs.
    pub fn unchecked(args: Vec<Bytes>) -> Self {
        Self::find(args.clone()).unwrap_or(Self { spec: &INVALID, args, inner: Vec::new() })
    }

    /// Builds a call that the node itself sends.
    pub fn of(name: &'static str, rest: &[Bytes]) -> Self {
        Self::unchecked(name.split('|').map(Bytes::from).chain(rest.iter().cloned()).collect())
    }

    /// Makes a call of [`INTERNAL`].
    pub fn internal(name: &'static str, rest: impl IntoIterator<Item = Bytes>) -> Self {
        let spec = INTERNAL.iter().find(|spec| spec.name == name).expect("the table has it");
        Self { spec, args: [name.into()].into_iter().chain(rest).collect(), inner: Vec::new() }
    }

    pub fn is_transaction(&self) -> bool {
        self.spec.name == "transaction"
    }

    /// Returns this call and those within it.
    pub fn all(&self) -> impl Iterator<Item = &Call> {
        core::iter::once(self).chain(&self.inner)
    }

    /// Returns the arguments as a client would send them.
    pub fn flatten(&self) -> Vec<Bytes> {
        let inner = self.inner.iter().flat_map(|call| {
            core::iter::once(call.args.len().to_string().into()).chain(call.args.clone())
        });
        self.args.iter().cloned().chain(inner).collect()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.spec.keys.iter().flat_map(|keys| keys.positions(&self.args)).map(|at| &self.args[at])
    }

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

    pub fn may_block(&self) -> bool {
        self.spec.has(flag::BLOCKING)
            && (self.spec.group != "stream" || stream::Read::names_timeout(&self.args))
    }

    /// Returns the timeout of a call that may block; 0 for none.
    pub fn timeout_ms(&self) -> u64 {
        let timeout_ms = match self.spec.keys.first().map(|keys| keys.search) {
            Some(Search::Streams) => {
                stream::Read::parse(&self.args).map(|read| read.timeout_ms.unwrap_or(0))
            }
            Some(Search::Counted) => collection::timeout(&self.args[1]),
            _ => collection::timeout(&self.args[self.args.len() - 1]),
        };
        timeout_ms.unwrap_or(0)
    }

    /// Whether it can run outside the log.
    pub fn is_query(&self) -> bool {
        self.spec.action.query.is_some()
    }

    /// Returns the lowest feature level at which an entry may have this call.
    pub fn level(&self) -> u32 {
        let names_policy = || self.args.iter().any(|name| name == "maxmemory-policy");
        let of_arguments = match self.spec.name {
            "config|set" if names_policy() => USERS,
            "transaction" if transaction::names_database(self) => TYPES,
            _ => LEVEL_FIRST,
        };
        self.all().map(|call| call.spec.level).fold(of_arguments, u32::max)
    }

    /// Estimates the time that it takes without a pause; see [`size_cost`].
    pub fn cost(&self) -> usize {
        size_cost(&self.args)
            + if self.spec.has(flag::FAST) { 0 } else { SLOW_COST }
            + self.inner.iter().map(Call::cost).sum::<usize>()
    }

    pub(crate) fn query(&self, db: Reader) -> Frame {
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
        if db.unlogged.is_some()
            && let Err(refusal) = super::unlogged::admit(db, self)
        {
            return refusal;
        }
        db.random.next_u64();
        if db.tracks_reads && self.spec.has(flag::READONLY) && !self.spec.has(flag::LUA) {
            db.note_reads(self.keys());
        }
        match self.spec.action.update {
            _ if self.spec.level > db.store.level() => unknown_command(&self.args),
            _ if self.is_transaction() => transaction::run(db, self).unwrap_or_else(|error| error),
            Some(update) => {
                // Lua needs the stack of the applier, and pauses by itself.
                let is_long = size_cost(&self.args) >= LONG_COST && !self.spec.has(flag::LUA);
                let outcome = offload_if(is_long, || panics::catch(|| update(db, &self.args)));
                self.reply(outcome, db.store)
            }
            None => self.query(db.read()),
        }
    }

    #[inline]
    fn reply(&self, outcome: Option<Outcome>, store: &Store) -> Frame {
        match outcome {
            Some(Ok(reply) | Err(reply)) => reply,
            None => panics::reply(store, self.spec.name),
        }
    }
}
