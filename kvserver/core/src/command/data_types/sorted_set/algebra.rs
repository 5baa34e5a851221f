//! The union, intersection and difference of sorted sets.
//!
//! Redis reports a key of a wrong type before a wrong option, so all parsing needs the store.

use alloc::borrow::Cow;

use super::members_reply;
use crate::command::data_types::set::Operation;
use crate::command::prelude::*;
use crate::store::types::{Set, SortedSet};

/// The content of an input. The members of a plain set have the score 1.
enum Members<'a> {
    Plain(Cow<'a, Set>),
    Sorted(Cow<'a, SortedSet>),
}

impl<'a> Members<'a> {
    fn of(db: Reader<'a>, key: &[u8]) -> Parsed<Self> {
        Ok(db.get(key).map(Members::Sorted).or_else(|_| db.get(key).map(Members::Plain))?)
    }

    fn len(&self) -> usize {
        match self {
            Members::Plain(set) => set.len(),
            Members::Sorted(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Members::Plain(set) => set.contains(member).then_some(1.0),
            Members::Sorted(set) => set.score(member),
        }
    }

    fn iter(&self) -> Box<dyn Iterator<Item = (&[u8], f64)> + '_> {
        match self {
            Members::Plain(set) => Box::new(set.members().map(|member| (member, 1.0))),
            Members::Sorted(set) => Box::new(set.iter()),
        }
    }
}

struct Operand<'a> {
    members: Members<'a>,
    weight: f64,
}

/// How the scores of one member in several operands become one.
#[derive(Clone, Copy)]
enum Aggregation {
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

impl Aggregation {
    fn parse(db: Reader, argument: &[u8]) -> Parsed<Self> {
        if is(argument, "COUNT") && db.store.has_safeguards() {
            return Ok(Self::Count);
        }
        one_of(argument, [("SUM", Self::Sum), ("MIN", Self::Min), ("MAX", Self::Max)])
    }

    /// Returns what a member with `score` contributes.
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if let Self::Count = self { weight } else { score * weight }
    }

    fn apply(self, first: f64, second: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => zero_if_nan(first + second),
            Self::Min => first.min(second),
            Self::Max => first.max(second),
        }
    }
}

/// Redis takes `inf - inf` and `inf * 0` as 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// What a command does with the result, which decides its options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

struct Combination<'a> {
    operation: Operation,
    /// At least one.
    operands: Vec<Operand<'a>>,
    aggregation: Aggregation,
    with_scores: bool,
    /// Ends an intersection after this many members. At least 1.
    limit: usize,
}

impl<'a> Combination<'a> {
    /// Parses `[destination] numkeys key ... [option ...]`.
    fn parse(db: Reader<'a>, args: &[Bytes], operation: Operation, output: Output) -> Parsed<Self> {
        let mut options = Options(if output == Output::Store { &args[2..] } else { &args[1..] });
        let key_count = options.integer()?;
        ensure!(
            key_count > 0,
            error!("ERR at least 1 input key is needed for '{}' command", name(args))
        );
        let keys = options.values(key_count as usize)?;
        let operand = |key: &Bytes| Ok(Operand { members: Members::of(db, key)?, weight: 1.0 });
        let mut combination = Self {
            operation,
            operands: keys.iter().map(operand).collect::<Parsed<_>>()?,
            aggregation: Aggregation::Sum,
            with_scores: false,
            limit: usize::MAX,
        };
        let merges_scores = operation != Operation::Diff && output != Output::Count;
        while let Some(option) = options.keyword() {
            match &*option {
                "WEIGHTS" if merges_scores => {
                    combination.set_weights(options.values(keys.len())?)?
                }
                "AGGREGATE" if merges_scores => {
                    combination.aggregation = Aggregation::parse(db, options.value()?)?;
                }
                "WITHSCORES" if output == Output::Reply => combination.with_scores = true,
                "LIMIT" if output == Output::Count => {
                    let limit = at_least(0, options.value()?, "ERR LIMIT can't be negative")?;
                    combination.limit = unlimited_if_zero(limit);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(combination)
    }

    fn set_weights(&mut self, weights: &[Bytes]) -> Parsed<()> {
        for (operand, weight) in self.operands.iter_mut().zip(weights) {
            operand.weight =
                parse_double(weight).ok_or(Frame::error("ERR weight value is not a float"))?;
        }
        Ok(())
    }

    fn compute(mut self, db: Reader) -> SortedSet {
        if self.operation != Operation::Diff {
            // The smallest has the fewest candidates. It is also the order in which Redis adds
            // scores, which decides their rounding.
            self.operands.sort_by_key(|operand| operand.members.len());
        }
        let (sources, filters) = self.operation.split(&self.operands);
        let candidates: usize = sources.iter().map(|source| source.members.len()).sum();
        let cost = candidates.saturating_mul(1 + filters.len());
        let mut result = db.empty::<SortedSet>();
        let mut visited = 0;
        offload_if(cost >= LONG_COST, || {
            for source in sources {
                for (member, score) in source.members.iter() {
                    visited += 1;
                    let weighted = zero_if_nan(self.aggregation.weigh(score, source.weight));
                    let Some(score) = self.filter(filters, member, weighted, &mut visited) else {
                        continue;
                    };
                    let old = result.score(member);
                    let merged = old.map_or(score, |old| self.aggregation.apply(old, score));
                    result.set(member, old, merged);
                    if result.len() == self.limit {
                        return;
                    }
                }
            }
        });
        db.store.work.add_elements(visited);
        result
    }

    /// Returns the score of a candidate that passes all filters. Counts the lookups in `visited`.
    fn filter(
        &self,
        filters: &[Operand],
        member: &[u8],
        mut score: f64,
        visited: &mut usize,
    ) -> Option<f64> {
        for filter in filters {
            *visited += 1;
            let other = filter.members.score(member);
            if self.operation != Operation::Diff {
                let weighted = self.aggregation.weigh(other?, filter.weight);
                score = self.aggregation.apply(score, weighted);
            } else if other.is_some() {
                return None;
            }
        }
        Some(score)
    }
}

/// Whether a union or an intersection has the option `AGGREGATE COUNT`.
pub fn aggregates_count(args: &[Bytes]) -> bool {
    let count_at = if keyword(&args[0]).ends_with("STORE") { 2 } else { 1 };
    let options = count(&args[count_at]).ok().and_then(|keys| args[count_at + 1..].get(keys..));
    let is_count = |pair: &[Bytes]| is(&pair[0], "AGGREGATE") && is(&pair[1], "COUNT");
    options.is_some_and(|options| options.windows(2).any(is_count))
}

/// `ZUNION numkeys key ... [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>] [WITHSCORES]`, and
/// likewise `ZINTER` and `ZDIFF`
pub fn combine(args: &[Bytes], operation: Operation) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let combination = Combination::parse(db, args, operation, Output::Reply)?;
        let with_scores = combination.with_scores;
        Ok(members_reply(db, combination.compute(db).iter(), with_scores))
    })
}

/// `ZUNIONSTORE destination numkeys key ... [option ...]`, and likewise `ZINTERSTORE` and
/// `ZDIFFSTORE`
pub fn store(args: &[Bytes], operation: Operation) -> Parsed<impl Update> {
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Inter => "zinterstore",
        Operation::Diff => "zdiffstore",
    };
    Ok(move |db: &mut Writer| {
        let combination = Combination::parse(db.read(), args, operation, Output::Store)?;
        let result = combination.compute(db.read());
        db.replace(&args[1], event, result)
    })
}

/// `ZINTERCARD numkeys key ... [LIMIT limit]`
pub fn zintercard(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let combination = Combination::parse(db, args, Operation::Inter, Output::Count)?;
        Ok(combination.compute(db).len().into())
    })
}
