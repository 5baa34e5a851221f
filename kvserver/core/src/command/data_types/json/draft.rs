//! Changes a clone of a document, which replaces the document only if all has succeeded.
//!
//! The clone shares what does not change. A path selects its values in the document as it was.

use core::cmp::Ordering;

use super::path::{Match, PathText};
use super::{NO_DOCUMENT, find, no_value_or};
use crate::command::prelude::*;
use crate::command::refusal::value_too_long;
use crate::store::types::json::{DEPTH_MAX, Json, Node, Step, Value, Work};

/// The steps for each level above a value that changes.
const LEVEL_STEPS: usize = 8;
const COPIED_BYTES_PER_STEP: usize = 4;

pub(super) struct Draft {
    root: Value,
    is_changed: bool,
    /// The size up to which it may grow.
    bytes_max: u64,
}

impl Draft {
    pub fn new(root: &Value, value_bytes_max: u64) -> Self {
        // A document may shrink after the limit was lowered.
        let bytes_max = value_bytes_max.max(root.size().encoded_bytes as u64);
        Self { root: root.clone(), is_changed: false, bytes_max }
    }

    pub fn root(&self) -> &Value {
        &self.root
    }

    /// Runs `change` on a value; `None` if an earlier change has removed it. `change` returns
    /// `None` if it has changed nothing.
    pub fn change<R>(
        &mut self,
        steps: &[Step],
        work: &mut Work,
        change: impl FnOnce(&mut Value, &mut Work) -> Parsed<Option<R>>,
    ) -> Parsed<Option<R>> {
        work.spend(LEVEL_STEPS * (1 + steps.len()))?;
        let result = self.root.edit_at(steps, |value| change(value, work)).transpose()?.flatten();
        self.is_changed |= result.is_some();
        let bytes = self.root.size().encoded_bytes as u64;
        ensure!(bytes <= self.bytes_max, value_too_long(bytes, self.bytes_max));
        Ok(result)
    }

    /// Whether anything has changed since the last call.
    pub fn take_change(&mut self) -> bool {
        core::mem::take(&mut self.is_changed)
    }

    /// Replaces the document if anything has changed, and returns whether it has.
    pub fn commit(self, db: &mut Writer, key: &[u8], event: &'static str) -> Parsed<bool> {
        if self.is_changed {
            store(db, key, event, self.root)?;
        }
        Ok(self.is_changed)
    }
}

/// Gives a key a new root. The key keeps its expiry. The caller has dropped its clones of the old
/// root, so that this function frees what is gone.
pub(super) fn store(db: &mut Writer, key: &[u8], event: &'static str, root: Value) -> Parsed<()> {
    let new_bytes = root.size().memory_bytes();
    let old = db.edit(key, event, |document: &mut Json| document.replace_root(root))?;
    let freed_bytes = old.size().memory_bytes().saturating_sub(new_bytes);
    offload_if(freed_bytes >= LONG_BYTES, || drop(old));
    Ok(())
}

/// Returns a copy of a value for one more place. The places share it until a replica loads them
/// from a snapshot, so its steps bound what a short command can make a document grow by.
pub(super) fn copy(value: &Value, work: &mut Work) -> Parsed<Value> {
    work.spend(value.size().memory_bytes() / COPIED_BYTES_PER_STEP)?;
    Ok(value.clone())
}

/// Refuses a value of `depth` at a place with `levels` above it, if that is too deep.
pub(super) fn check_depth(levels: usize, depth: usize) -> Parsed<()> {
    ensure!(levels + depth <= DEPTH_MAX, "ERR recursion limit exceeded");
    Ok(())
}

/// The order of changes that move items: each comes before those that would move its value. Inner
/// values precede outer ones, and later items of an array precede earlier ones.
pub(super) fn inside_out(left: &[Step], right: &[Step]) -> Ordering {
    match left.iter().zip(right).find(|(left, right)| left != right) {
        Some((Step::Index(left), Step::Index(right))) => right.cmp(left),
        Some((left, right)) => left.cmp(right),
        None => right.len().cmp(&left.len()),
    }
}

/// Keeps one match of each value that is not within another, in the order of [`inside_out`].
pub(super) fn keep_outermost(matches: &mut Vec<Match>) {
    offload_if(matches.len() >= LONG_COST, || {
        matches.sort_by(|left, right| inside_out(&right.steps, &left.steps));
        matches.dedup_by(|inner, outer| inner.steps.starts_with(&outer.steps));
        matches.reverse();
    });
}

/// A command that changes each selected value of one type.
pub(super) struct Change<'a> {
    pub key: &'a [u8],
    pub path: PathText<'a>,
    pub event: &'static str,
    pub applies_to: fn(Node) -> bool,
    /// Whether it may move the items of an array.
    pub moves_items: bool,
}

/// The results of a [`Change`].
pub(super) struct Results<R> {
    /// One for each selected value; `None` if it has not changed.
    pub all: Vec<Option<R>>,
    /// The position of the last value of the right type that the command has come to.
    last: Option<usize>,
}

impl Change<'_> {
    /// `change` also gets the number of levels above the value; see [`Draft::change`].
    pub fn run<R>(
        &self,
        db: &mut Writer,
        work: &mut Work,
        mut change: impl FnMut(&mut Value, usize, &mut Work) -> Parsed<Option<R>>,
    ) -> Parsed<Results<R>> {
        let document = find(db.read(), self.key, work)?.ok_or(NO_DOCUMENT)?;
        let path = self.path.parse()?;
        let matches = path.locate(document.root().node(), work)?;
        let order = (0..matches.len()).filter(|at| (self.applies_to)(matches[*at].node));
        let mut order = Vec::from_iter(order);
        if self.moves_items {
            offload_if(order.len() >= LONG_COST, || {
                order.sort_by(|left, right| {
                    inside_out(&matches[*left].steps, &matches[*right].steps)
                });
            });
        }
        let mut draft = Draft::new(document.root(), db.value_bytes_max);
        let mut all = Vec::from_iter(matches.iter().map(|_| None));
        for at in &order {
            let steps = &matches[*at].steps;
            all[*at] = draft.change(steps, work, |value, work| change(value, steps.len(), work))?;
        }
        draft.commit(db, self.key, self.event)?;
        Ok(Results { all, last: order.last().copied() })
    }
}

impl<R> Results<R> {
    /// Returns the result for a path of the older syntax. `fault` says what its values are not.
    pub fn into_last(mut self, fault: &str) -> Parsed<Option<R>> {
        self.last.map(|at| self.all.swap_remove(at)).ok_or_else(|| no_value_or(fault))
    }
}

impl<R: Into<Frame>> Results<R> {
    pub fn into_reply(self, path: PathText, fault: &str) -> Outcome {
        Ok(if path.is_legacy() { self.into_last(fault)?.into() } else { Frame::array(self.all) })
    }
}
