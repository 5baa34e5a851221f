//! Finds the values that a path selects, in the order of the document and of the path.

use super::pattern::Patterns;
use super::{Path, Selector};
use crate::command::prelude::*;
use crate::store::types::json::{Items, Node, Step, Work};

/// Bounds the memory of one search.
const VALUES_MAX: usize = 1 << 23;
/// The search for one item takes longer than the visit of the next.
const LOOKUP_STEPS: usize = 4;

const TOO_MANY: Frame =
    Frame::error("ERR the path passes through more than 8388608 values; select fewer at once");

/// A value, and the steps that lead to it. They stay valid while other members come and go.
pub struct Match<'a> {
    pub steps: Vec<Step<'a>>,
    pub node: Node<'a>,
}

impl Path<'_> {
    pub fn select<'a>(&'a self, root: Node<'a>, work: &mut Work) -> Parsed<Vec<Node<'a>>> {
        let mut search = Search { root, work, patterns: Patterns::default() };
        search.nodes(self, root)
    }

    /// As [`Self::select`], for a change.
    pub fn locate<'a>(&'a self, root: Node<'a>, work: &mut Work) -> Parsed<Vec<Match<'a>>> {
        let mut search = Search { root, work, patterns: Patterns::default() };
        let mut trail = Links::default();
        let found = search.run(self, root, &mut trail)?;
        let to_match = |(place, node)| {
            let steps = trail.steps_to(place);
            // Sorting the matches and changing them both compare their names.
            work.spend(steps.len())?;
            work.spend_on_bytes(steps.iter().map(|step| step.name().len()).sum())?;
            work.count_output(size_of_val(&steps[..]))?;
            Ok(Match { steps, node })
        };
        found.into_iter().map(to_match).collect()
    }
}

/// Remembers how a search has reached each value.
trait Trail<'a> {
    /// The default is the place at which the search begins.
    type Place: Copy + Default;

    fn extend(&mut self, from: Self::Place, step: Step<'a>) -> Parsed<Self::Place>;
}

/// The trail of a read, which remembers nothing.
impl Trail<'_> for () {
    type Place = ();

    fn extend(&mut self, (): (), _: Step) -> Parsed<()> {
        Ok(())
    }
}

/// Each step, after the index of the one before it.
#[derive(Default)]
struct Links<'a>(Vec<(Option<usize>, Step<'a>)>);

impl<'a> Links<'a> {
    fn steps_to(&self, place: Option<usize>) -> Vec<Step<'a>> {
        let backwards = core::iter::successors(place, |index| self.0[*index].0);
        let mut steps = Vec::from_iter(backwards.map(|index| self.0[index].1));
        steps.reverse();
        steps
    }
}

impl<'a> Trail<'a> for Links<'a> {
    type Place = Option<usize>;

    fn extend(&mut self, from: Option<usize>, step: Step<'a>) -> Parsed<Option<usize>> {
        ensure!(self.0.len() < VALUES_MAX, TOO_MANY);
        self.0.push((from, step));
        Ok(Some(self.0.len() - 1))
    }
}

/// The values that a search has reached.
type Found<'a, T> = Vec<(<T as Trail<'a>>::Place, Node<'a>)>;

pub(super) struct Search<'a, 'w> {
    pub root: Node<'a>,
    pub work: &'w mut Work,
    pub patterns: Patterns<'a>,
}

impl<'a> Search<'a, '_> {
    pub fn nodes(&mut self, path: &'a Path, start: Node<'a>) -> Parsed<Vec<Node<'a>>> {
        Ok(self.run(path, start, &mut ())?.into_iter().map(|((), node)| node).collect())
    }

    fn run<T: Trail<'a>>(
        &mut self,
        path: &'a Path,
        start: Node<'a>,
        trail: &mut T,
    ) -> Parsed<Found<'a, T>> {
        let (mut found, mut next) = (vec![(T::Place::default(), start)], Vec::new());
        for segment in &path.segments {
            self.work.spend(1)?;
            for (place, node) in found.drain(..) {
                let Some(items) = node.items() else { continue };
                match segment.descends {
                    true => self.descend(&segment.selector, (place, items), trail, &mut next)?,
                    false => self.apply(&segment.selector, (place, items), trail, &mut next)?,
                }
            }
            core::mem::swap(&mut found, &mut next);
        }
        Ok(found)
    }

    /// Applies a selector to an array or object, and then to those within it.
    fn descend<T: Trail<'a>>(
        &mut self,
        selector: &'a Selector,
        (place, items): (T::Place, Items<'a>),
        trail: &mut T,
        out: &mut Found<'a, T>,
    ) -> Parsed<()> {
        self.apply(selector, (place, items), trail, out)?;
        for (step, item) in items.iter() {
            self.work.spend(1)?;
            if let Some(inner) = item.items() {
                self.descend(selector, (trail.extend(place, step)?, inner), trail, out)?;
            }
        }
        Ok(())
    }

    #[inline(never)] // Its frame would deepen each level of `descend`.
    fn apply<T: Trail<'a>>(
        &mut self,
        selector: &'a Selector,
        (place, items): (T::Place, Items<'a>),
        trail: &mut T,
        out: &mut Found<'a, T>,
    ) -> Parsed<()> {
        self.visit(selector, items, &mut |step, node| {
            ensure!(out.len() < VALUES_MAX, TOO_MANY);
            out.push((trail.extend(place, step)?, node));
            Ok(())
        })
    }

    /// Passes each selected item to `keep`.
    fn visit(
        &mut self,
        selector: &'a Selector,
        items: Items<'a>,
        keep: &mut dyn FnMut(Step<'a>, Node<'a>) -> Parsed<()>,
    ) -> Parsed<()> {
        let mut look_up = |work: &mut Work, step: Step<'a>| {
            work.spend_on_bytes(step.name().len())?;
            work.spend(LOOKUP_STEPS)?;
            items.get(step).map_or(Ok(()), |node| keep(step, node))
        };
        match selector {
            Selector::Name(name) => look_up(self.work, Step::Name(name)),
            Selector::Names(all) => {
                all.iter().try_for_each(|it| look_up(self.work, Step::Name(it)))
            }
            Selector::Indexes(indexes) => {
                let len = items.len();
                indexes
                    .iter()
                    .try_for_each(|it| look_up(self.work, Step::Index(absolute(*it, len))))
            }
            &Selector::Slice { start, end, stride } => {
                self.work.spend(LOOKUP_STEPS)?;
                let len = items.len();
                let mut indexes = (absolute(start, len)..absolute(end, len)).step_by(stride);
                indexes.try_for_each(|index| look_up(self.work, Step::Index(index)))
            }
            Selector::All | Selector::Filter(_) => items.iter().try_for_each(|(step, node)| {
                self.work.spend(1)?;
                let is_selected = match selector {
                    Selector::Filter(condition) => self.holds(condition, node)?,
                    _ => true,
                };
                if is_selected { keep(step, node) } else { Ok(()) }
            }),
        }
    }
}

/// Resolves an index that counts from the end. As in Redis, one before the beginning is 0.
fn absolute(index: i64, len: usize) -> usize {
    let distance = index.unsigned_abs() as usize;
    if index < 0 { len.saturating_sub(distance) } else { distance.min(len) }
}
