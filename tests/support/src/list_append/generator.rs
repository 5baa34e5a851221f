//! Draws transactions, and records their outcomes. All clients of a test share one generator.

use super::history::{History, Lists, Moment, Operation, Outcome, Source, Transaction, keys_of};
use super::requests::{self, Connection, Failure};
use super::{Form, Verdict};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The keys in use at a time: few, so that transactions often conflict. The first half are texts.
const KEYS: usize = 8;
/// A new key replaces one for which this many appends were drawn.
const APPENDS_PER_KEY: u64 = 32;
const PIPELINE_KEYS_MAX: usize = 64;

/// Where a client sends its next transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// The node works.
    SameConnection,
    /// The client must close the connection, which may have a `WATCH` or unread replies.
    OtherNode,
}

/// The source and the record of a test's transactions. Its keys must be absent at the start.
///
/// A method that takes a connection blocks as that connection does, and holds no lock meanwhile.
pub struct Generator(Mutex<State>);

struct State {
    random: fastrand::Rng,
    forms: Vec<Form>,
    /// The appends that were drawn for each key in use, and for its predecessors.
    appends: [u64; KEYS],
    clock: u64,
    history: History,
}

fn key_in_use(place: usize, appends: &[u64; KEYS]) -> String {
    let kind = if place < KEYS / 2 { "text" } else { "list" };
    format!("{kind}{place}-{}", appends[place] / APPENDS_PER_KEY)
}

impl Generator {
    /// Creates a generator that draws among `forms`, which must not be empty.
    pub fn new(forms: &[Form], seed: u64) -> Self {
        let (random, forms) = (fastrand::Rng::with_seed(seed), forms.to_vec());
        let history = History::default();
        Self(Mutex::new(State { random, forms, appends: [0; KEYS], clock: 0, history }))
    }

    /// Creates a generator with an empty history, whose keys this one has never used.
    pub fn successor(&self) -> Self {
        let State { random, forms, appends, .. } = &mut *self.state();
        let successor = Self::new(forms, random.u64(..));
        successor.state().appends = appends.map(|count| count + APPENDS_PER_KEY);
        successor
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a moment that is later than all before.
    pub fn now(&self) -> Moment {
        let mut state = self.state();
        state.clock += 1;
        Moment(state.clock)
    }

    /// Copies the transactions that have ended.
    pub fn history(&self) -> History {
        self.state().history.clone()
    }

    /// Counts the successes of a form. Except for [`Form::Single`], they need several keys.
    pub fn successes(&self, form: Form) -> usize {
        let counts = |each: &&Transaction| {
            (each.source, each.outcome) == (Source::Client(form), Outcome::Done)
                && (form == Form::Single || keys_of(&each.operations).len() > 1)
        };
        self.state().history.0.iter().filter(counts).count()
    }

    /// Runs a random transaction.
    ///
    /// # Errors
    /// Describes a reply that a correct cluster never gives.
    pub fn step(&self, connection: &mut dyn Connection) -> Verdict<Next> {
        let (form, operations) = self.draw();
        self.run(connection, form, operations)
    }

    /// Reads one random key. A client that does only this never waits for its own writes, so it
    /// reads while the transactions of others are half applied.
    ///
    /// # Errors
    /// Describes a reply that a correct cluster never gives.
    pub fn read_one(&self, connection: &mut dyn Connection) -> Verdict<Next> {
        let key = {
            let State { random, appends, .. } = &mut *self.state();
            key_in_use(random.usize(..KEYS), appends)
        };
        self.run(connection, Form::Single, vec![Operation::Read(key, Vec::new())])
    }

    /// Runs the given operations, which must fit the form.
    ///
    /// # Errors
    /// Describes a reply that a correct cluster never gives.
    pub fn run(
        &self,
        connection: &mut dyn Connection,
        form: Form,
        mut operations: Vec<Operation>,
    ) -> Verdict<Next> {
        let start = self.now();
        let (outcome, next) = match requests::send(connection, form, &mut operations) {
            Ok(()) => (Outcome::Done, Next::SameConnection),
            Err(Failure::Aborted) => (Outcome::Refused, Next::SameConnection),
            Err(Failure::Unavailable) => (Outcome::Refused, Next::OtherNode),
            Err(Failure::Uncertain) => (Outcome::Uncertain, Next::OtherNode),
            Err(Failure::Invalid(reply)) => {
                return Err(format!("unexpected reply {reply:?} to {form:?} of {operations:?}"));
            }
        };
        let (source, time) = (Source::Client(form), start..self.now());
        self.state().history.0.push(Transaction { source, operations, time, outcome });
        Ok(next)
    }

    /// Reads the history's keys one by one, for example from a restored store. Returns `None` if
    /// the caller must try again on another connection.
    ///
    /// # Errors
    /// Describes a reply that a correct cluster never gives.
    pub fn read_lists(&self, connection: &mut dyn Connection) -> Verdict<Option<Lists>> {
        let read = |key: &str| Operation::Read(key.into(), Vec::new());
        let mut reads = Vec::from_iter(self.state().history.keys().into_iter().map(read));
        for chunk in reads.chunks_mut(PIPELINE_KEYS_MAX) {
            match requests::pipeline(connection, chunk) {
                Ok(()) => {}
                Err(Failure::Invalid(reply)) => return Err(format!("a list is {reply:?}")),
                Err(_) => return Ok(None),
            }
        }
        let lists = reads.into_iter().filter_map(|read| match read {
            Operation::Read(key, list) => Some((key, list)),
            Operation::Append(..) => None,
        });
        Ok(Some(lists.collect()))
    }

    /// Returns the history with a final read of all keys, or `None` as [`Self::read_lists`] does.
    /// The clients must have ended.
    ///
    /// # Errors
    /// Describes a reply that a correct cluster never gives.
    pub fn finish(&self, connection: &mut dyn Connection) -> Verdict<Option<History>> {
        let start = self.now();
        let Some(lists) = self.read_lists(connection)? else { return Ok(None) };
        // An uncertain transaction may still run. Lists only grow, so two equal passes show the
        // state of one moment.
        if self.read_lists(connection)?.as_ref() != Some(&lists) {
            return Ok(None);
        }
        let mut history = self.history();
        history.add_state(Source::FinalRead, &lists, start..self.now());
        Ok(Some(history))
    }

    pub(super) fn draw(&self) -> (Form, Vec<Operation>) {
        let State { random, forms, appends, .. } = &mut *self.state();
        let form = forms[random.usize(..forms.len())];
        let count = if form == Form::Single { 1 } else { random.usize(1..=4) };
        let keys = if matches!(form, Form::Mget | Form::WatchedMset) { KEYS / 2 } else { KEYS };
        // The index of an operation that must be an append.
        let write =
            matches!(form, Form::WritingMulti | Form::WatchedMset).then(|| random.usize(..count));
        let only_reads = matches!(form, Form::Mget | Form::ReadingMulti);
        let mut operations = Vec::from_iter((0..count).map(|index| {
            let place = random.usize(..keys);
            let key = key_in_use(place, appends);
            if only_reads || (write != Some(index) && random.bool()) {
                return Operation::Read(key, Vec::new());
            }
            appends[place] += 1;
            Operation::Append(key, appends.iter().sum())
        }));
        if form == Form::WatchedMset {
            let read = |key: &str| Operation::Read(key.into(), Vec::new());
            let reads = Vec::from_iter(keys_of(&operations).into_iter().map(read));
            operations.retain(|operation| matches!(operation, Operation::Append(..)));
            operations.splice(..0, reads);
        }
        (form, operations)
    }
}
