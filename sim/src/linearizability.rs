//! Checks that each operation on an object could have taken effect atomically, between its call and
//! its return.
//!
//! The algorithm is Wing and Gong's search with Lowe's improvements (2017), as in porcupine. It
//! walks the events in time order and takes an operation next if the state allows its result. It
//! backtracks at the return of an operation that is not taken, and visits each pair of taken set
//! and state once. Linearizability is local, so objects are checked separately.
//!
//! The server's tests include this file by path: it must use nothing else from this crate.

use core::hash::Hash;
use std::collections::HashSet;

/// The sequential specification of an object.
pub trait Model {
    /// The object's state. The search stores a copy for each step.
    type State: Clone + Eq + Hash;
    /// An operation with its result, if known.
    type Operation;

    /// Returns the state before the first operation.
    fn initial(&self) -> Self::State;

    /// Returns the next state, or `None` if the operation's result is impossible in `state`.
    fn step(&self, state: &Self::State, operation: &Self::Operation) -> Option<Self::State>;
}

/// One operation of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<O> {
    /// The operation with its result.
    pub operation: O,
    /// Time of the call, in any unit.
    pub called: u64,
    /// Time of the return. With `None` the operation may take effect at any later time, or never.
    pub returned: Option<u64>,
}

/// The result of [`check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Some order explains every result.
    Linearizable,
    /// No order explains every result.
    Illegal {
        /// The longest valid order found, as indices into the history.
        longest: Vec<usize>,
    },
    /// The search reached its step limit.
    Undecided,
}

/// A call or a return. The list is doubly linked, so that taken operations can be unlinked.
#[derive(Clone, Copy)]
struct Node {
    operation: usize,
    /// Set for calls only.
    return_node: Option<usize>,
    previous: usize,
    next: usize,
}

/// A bit set of operations.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Taken(Box<[u64]>);

impl Taken {
    fn flip(&mut self, operation: usize) {
        self.0[operation / 64] ^= 1 << (operation % 64);
    }
}

const HEAD: usize = 0;

struct List(Vec<Node>);

impl List {
    fn new<O>(history: &[Entry<O>]) -> Self {
        // At equal times calls sort before returns, which allows both orders.
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * history.len());
        for (index, entry) in history.iter().enumerate() {
            events.push((entry.called, false, index));
            events.push((entry.returned.unwrap_or(u64::MAX).max(entry.called), true, index));
        }
        events.sort_unstable();
        let mut nodes =
            vec![Node { operation: usize::MAX, return_node: None, previous: HEAD, next: HEAD }];
        let mut calls = vec![HEAD; history.len()];
        for (_, is_return, operation) in events {
            let at = nodes.len();
            if is_return {
                nodes[calls[operation]].return_node = Some(at);
            } else {
                calls[operation] = at;
            }
            nodes.push(Node { operation, return_node: None, previous: at - 1, next: HEAD });
            nodes[at - 1].next = at;
        }
        Self(nodes)
    }

    fn unlink(&mut self, at: usize) {
        let Node { previous, next, .. } = self.0[at];
        self.0[previous].next = next;
        if next != HEAD {
            self.0[next].previous = previous;
        }
    }

    fn relink(&mut self, at: usize) {
        let Node { previous, next, .. } = self.0[at];
        self.0[previous].next = at;
        if next != HEAD {
            self.0[next].previous = at;
        }
    }

    /// Unlinks an operation's call and return.
    fn lift(&mut self, call: usize) {
        self.unlink(call);
        if let Some(end) = self.0[call].return_node {
            self.unlink(end);
        }
    }

    /// Undoes the latest `lift`.
    fn unlift(&mut self, call: usize) {
        if let Some(end) = self.0[call].return_node {
            self.relink(end);
        }
        self.relink(call);
    }
}

/// Searches for a linearization of one object's history, for at most `steps_max` steps.
///
/// ```
/// use squall_sim::linearizability::{Entry, Model, Verdict, check};
///
/// /// A register that holds a number.
/// struct Register;
/// enum Operation { Write(u32), Read(u32) }
/// impl Model for Register {
///     type State = u32;
///     type Operation = Operation;
///     fn initial(&self) -> u32 { 0 }
///     fn step(&self, state: &u32, operation: &Operation) -> Option<u32> {
///         match operation {
///             Operation::Write(value) => Some(*value),
///             Operation::Read(value) => (value == state).then_some(*value),
///         }
///     }
/// }
/// let write = Entry { operation: Operation::Write(1), called: 0, returned: Some(10) };
/// let fresh = Entry { operation: Operation::Read(1), called: 2, returned: Some(3) };
/// let stale = Entry { operation: Operation::Read(0), called: 4, returned: Some(5) };
/// let verdict = check(&Register, &[write, fresh, stale], 1000);
/// assert_eq!(verdict, Verdict::Illegal { longest: vec![0, 1] });
/// ```
pub fn check<M: Model>(model: &M, history: &[Entry<M::Operation>], steps_max: u64) -> Verdict {
    let mut list = List::new(history);
    let mut taken = Taken(vec![0; history.len().div_ceil(64)].into());
    let mut seen: HashSet<(Taken, M::State)> = HashSet::new();
    let mut state = model.initial();
    // The taken calls, each with the state before it.
    let mut order: Vec<(usize, M::State)> = Vec::new();
    let mut longest: Vec<usize> = Vec::new();
    let mut at = list.0[HEAD].next;
    // An operation without a return need not be taken: it may never have happened.
    let must_return = history.iter().filter(|entry| entry.returned.is_some()).count();
    let mut returned = 0;
    for _ in 0..steps_max {
        if returned == must_return {
            return Verdict::Linearizable;
        }
        let node = list.0[at];
        if node.return_node.is_some() {
            let operation = node.operation;
            if let Some(next) = model.step(&state, &history[operation].operation) {
                taken.flip(operation);
                if seen.insert((taken.clone(), next.clone())) {
                    order.push((at, core::mem::replace(&mut state, next)));
                    returned += usize::from(history[operation].returned.is_some());
                    if order.len() > longest.len() {
                        longest = order.iter().map(|(call, _)| list.0[*call].operation).collect();
                    }
                    list.lift(at);
                    at = list.0[HEAD].next;
                    continue;
                }
                taken.flip(operation);
            }
            at = node.next;
            continue;
        }
        // A return or the end of the list: backtrack.
        let Some((call, before)) = order.pop() else { return Verdict::Illegal { longest } };
        state = before;
        let operation = list.0[call].operation;
        taken.flip(operation);
        returned -= usize::from(history[operation].returned.is_some());
        list.unlift(call);
        at = list.0[call].next;
    }
    Verdict::Undecided
}
