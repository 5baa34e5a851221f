//! The commands of sorted sets.

use alloc::borrow::Cow;
use core::ops::Range;

use squall_resp::format_double;

use super::collection::{self, Queue, Scan, edit, read};
use super::list::or_all;
use super::prelude::*;
use super::set::Operation;
use crate::store::types::Direction;
use crate::store::types::{End, Set, SortedSet};

fn reply<'a>(
    db: Reader,
    members: impl Iterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
) -> Frame {
    if with_scores {
        collection::pairs(db.protocol, members)
    } else {
        Frame::bulks(members.map(|(member, _)| member))
    }
}

/// Makes a sorted set of distinct members.
pub fn collect<'a>(db: Reader, members: impl Iterator<Item = (&'a [u8], f64)>) -> SortedSet {
    let mut set = db.empty::<SortedSet>();
    paced(members).for_each(|(member, score)| set.set(member, None, score));
    set
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
pub struct Add {
    pub nx: bool,
    pub xx: bool,
    pub gt: bool,
    pub lt: bool,
    pub ch: bool,
    pub incr: bool,
}

impl Add {
    /// Takes the leading options that are in `known`.
    pub fn parse(options: &mut Options, known: &[&str]) -> Self {
        let mut add = Self::default();
        while let Some(option) = known.iter().find(|option| options.flag(option)) {
            match *option {
                "NX" => add.nx = true,
                "XX" => add.xx = true,
                "GT" => add.gt = true,
                "LT" => add.lt = true,
                "CH" => add.ch = true,
                _ => add.incr = true,
            }
        }
        add
    }

    pub fn run(self, key: &[u8], members: Vec<(f64, &Bytes)>) -> impl Update {
        let add = move |set: &mut SortedSet| {
            let (mut counted, mut last_score) = (0_usize, None);
            for (mut score, member) in members {
                let old = set.score(member);
                if (self.nx && old.is_some()) || (self.xx && old.is_none()) {
                    continue;
                }
                if let Some(old) = old {
                    score += if self.incr { old } else { 0.0 };
                    ensure!(!score.is_nan(), "ERR resulting score is not a number (NaN)");
                    if (self.gt && score <= old) || (self.lt && score >= old) {
                        continue;
                    }
                }
                counted += usize::from(old.is_none_or(|old| self.ch && old != score));
                set.set(member, old, score);
                last_score = Some(score);
            }
            Ok(if self.incr { last_score.into() } else { counted.into() })
        };
        move |db: &mut Writer| db.edit(key, if self.incr { "zincr" } else { "zadd" }, add)?
    }
}

/// `ZADD` and `ZINCRBY`.
pub fn zadd(args: &[Bytes], incr: bool) -> Parsed<impl Update> {
    let mut options = Options(&args[2..]);
    let mut add = Add::parse(&mut options, &["NX", "XX", "GT", "LT", "CH", "INCR"]);
    add.incr |= incr;
    let (pairs @ [_, ..], []) = options.0.as_chunks() else { return Err(SYNTAX_ERROR) };
    ensure!(!(add.nx && add.xx), "ERR XX and NX options at the same time are not compatible");
    let conditions = u8::from(add.nx) + u8::from(add.gt) + u8::from(add.lt);
    ensure!(conditions <= 1, "ERR GT, LT, and/or NX options at the same time are not compatible");
    ensure!(
        !add.incr || pairs.len() == 1,
        "ERR INCR option supports a single increment-element pair"
    );
    let members = pairs.iter().map(|[score, member]| Ok((double(score)?, member)));
    Ok(add.run(&args[1], members.collect::<Parsed<_>>()?))
}

pub fn zrem(args: &[Bytes]) -> Parsed<impl Update> {
    let remove =
        |set: &mut SortedSet| args[2..].iter().filter(|member| set.remove(member)).count().into();
    Ok(move |db: &mut Writer| db.edit(&args[1], "zrem", remove))
}

pub fn zscore(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.get::<SortedSet>(&args[1])?.score(&args[2]).into()))
}

pub fn zmscore(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &SortedSet| Frame::array(args[2..].iter().map(|member| set.score(member))))
}

pub fn zrank(args: &[Bytes], is_reverse: bool) -> Parsed<impl Query> {
    read(&args[1], move |set: &SortedSet| {
        let rank = set.rank(&args[2]);
        rank.map(|rank| if is_reverse { set.len().saturating_sub(rank + 1) } else { rank }).into()
    })
}

pub fn zrandmember(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, Some("WITHSCORES"), |set: &SortedSet, rank| {
        set.range(rank..rank + 1, Direction::Forward)
            .next()
            .map(|(member, score)| (member, score.into()))
    })
}

pub fn zscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |set: &SortedSet, scan: &Scan| {
        let (cursor, members) = set.scan(scan.cursor, scan.count);
        let found = paced(members).filter(|(member, _)| scan.matches(member));
        let pairs = found.map(|(member, score)| (member, format_double(score)));
        (cursor, collection::pairs(Protocol::Resp2, pairs))
    })
}

impl Queue for SortedSet {
    const ENDS: [&'static str; 2] = ["MIN", "MAX"];
    const POP_EVENTS: [&'static str; 2] = ["zpopmin", "zpopmax"];

    fn pop(&mut self, end: End, count: usize) -> Vec<Frame> {
        let ranks = end.ranks(count, self.len());
        let members = self.range(ranks.clone(), end.inwards());
        let popped = members.map(|(member, score)| array![member, score]).collect();
        self.remove_range(ranks);
        popped
    }
}

pub fn zpop(args: &[Bytes], end: End) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let count = args.get(2).map(count).transpose()?;
    Ok(move |db: &mut Writer| {
        let popped = collection::pop::<SortedSet>(db, &args[1], end, count.unwrap_or(1))?;
        let is_nested = count.is_some() && db.protocol == Protocol::Resp3;
        Ok(if is_nested { Frame::Array(popped) } else { collection::flatten(paced(popped)) })
    })
}

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Lex,
}

/// One end of a range. The flag says whether the bound itself is within the range.
#[derive(Clone, Copy)]
enum Bound<'a> {
    Rank(i64),
    Score(f64, bool),
    Member(&'a [u8], bool),
    Lowest,
    Highest,
}

impl<'a> Bound<'a> {
    fn parse(argument: &'a [u8], by: By) -> Parsed<Self> {
        // Unlike a score, a bound may be empty, indented or out of range.
        let score = |number: &[u8]| {
            let lenient =
                || text(number).trim_start().parse().ok().filter(|score: &f64| !score.is_nan());
            let score = parse_double(number).or_else(lenient).or(number.is_empty().then_some(0.0));
            score.ok_or(Frame::error("ERR min or max is not a float"))
        };
        Ok(match (by, argument) {
            (By::Rank, _) => Bound::Rank(integer(argument)?),
            (By::Score, [b'(', number @ ..]) => Bound::Score(score(number)?, false),
            (By::Score, _) => Bound::Score(score(argument)?, true),
            (By::Lex, b"-") => Bound::Lowest,
            (By::Lex, b"+") => Bound::Highest,
            (By::Lex, [bracket @ (b'(' | b'['), member @ ..]) => {
                Bound::Member(member, *bracket == b'[')
            }
            (By::Lex, _) => return Err(Frame::error("ERR min or max not valid string range item")),
        })
    }

    /// Returns the rank at which the range starts, or before which it ends.
    fn rank(self, set: &SortedSet, is_end: bool) -> usize {
        match self {
            Bound::Rank(stop) if is_end => ranks(0, stop, set.len()).end,
            Bound::Rank(start) => ranks(start, -1, set.len()).start,
            Bound::Score(score, is_within) if is_within == is_end => set.count_up_to_score(score),
            Bound::Score(score, _) => set.count_below_score(score),
            Bound::Member(member, is_within) if is_within == is_end => {
                set.count_up_to_member(member)
            }
            Bound::Member(member, _) => set.count_below_member(member),
            Bound::Lowest => 0,
            Bound::Highest => set.len(),
        }
    }
}

/// A range with the options of `ZRANGE`.
struct Selection<'a> {
    min: Bound<'a>,
    max: Bound<'a>,
    is_reverse: bool,
    with_scores: bool,
    limit: (i64, i64),
}

impl<'a> Selection<'a> {
    /// Parses two bounds and options. A command may fix the kind of bounds and the direction.
    fn parse(args: &'a [Bytes], fixed: Option<(By, bool)>, allows_scores: bool) -> Parsed<Self> {
        let ((mut by, mut is_reverse), mut with_scores, mut limit) =
            (fixed.unzip(), false, (0, -1));
        let mut options = Options(&args[2..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "WITHSCORES" if allows_scores => with_scores = true,
                "LIMIT" => limit = options.limit()?,
                "REV" if is_reverse.is_none() => is_reverse = Some(true),
                "BYSCORE" if by.is_none() => by = Some(By::Score),
                "BYLEX" if by.is_none() => by = Some(By::Lex),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let (by, is_reverse) = (by.unwrap_or(By::Rank), is_reverse.unwrap_or(false));
        ensure!(
            by != By::Rank || limit.1 == -1,
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        );
        ensure!(
            by != By::Lex || !with_scores,
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
        );
        let (min, max) = match (Bound::parse(&args[0], by)?, Bound::parse(&args[1], by)?) {
            // Rank n from the end is index -1 - n.
            (Bound::Rank(start), Bound::Rank(stop)) if is_reverse => {
                (Bound::Rank(!stop), Bound::Rank(!start))
            }
            (max, min) if is_reverse => (min, max),
            bounds => bounds,
        };
        let limit = if by == By::Rank { (0, -1) } else { limit };
        Ok(Self { min, max, is_reverse, with_scores, limit })
    }

    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let all = self.min.rank(set, false)..self.max.rank(set, true);
        // A negative offset skips all, and a negative count takes all.
        let skipped = (self.limit.0 as usize).min(all.len());
        let taken = (self.limit.1 as usize).min(all.len() - skipped);
        let start = if self.is_reverse { all.end - skipped - taken } else { all.start + skipped };
        start..start + taken
    }
}

pub fn zrange(args: &[Bytes], fixed: Option<(By, bool)>) -> Parsed<impl Query> {
    let selection = Selection::parse(&args[2..], fixed, true)?;
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        Ok(reply(
            db,
            set.range(selection.ranks(&set), Direction::reverse_if(selection.is_reverse)),
            selection.with_scores,
        ))
    })
}

pub fn zrangestore(args: &[Bytes]) -> Parsed<impl Update> {
    let selection = Selection::parse(&args[3..], None, false)?;
    Ok(move |db: &mut Writer| {
        let set = db.read().get::<SortedSet>(&args[2])?;
        let result = collect(db.read(), set.range(selection.ranks(&set), Direction::Forward));
        db.store.work.add_elements(result.len());
        db.replace(&args[1], "zrangestore", result)
    })
}

pub fn zcount(args: &[Bytes], by: By) -> Parsed<impl Query> {
    let selection = Selection::parse(&args[2..], Some((by, false)), false)?;
    Ok(move |db: Reader| Ok(selection.ranks(&*db.get(&args[1])?).len().into()))
}

pub fn zremrange(args: &[Bytes], by: By) -> Parsed<impl Update> {
    let selection = Selection::parse(&args[2..], Some((by, false)), false)?;
    let event = ["zremrangebyrank", "zremrangebyscore", "zremrangebylex"][by as usize];
    edit(&args[1], event, move |set: &mut SortedSet| {
        let ranks = selection.ranks(set);
        set.remove_range(ranks.clone());
        Ok(ranks.len().into())
    })
}

/// An input of a union, intersection or difference. The members of a set have the score 1.
enum Operand<'a> {
    Plain(Cow<'a, Set>),
    Sorted(Cow<'a, SortedSet>),
}

impl Operand<'_> {
    fn len(&self) -> usize {
        match self {
            Operand::Plain(set) => set.len(),
            Operand::Sorted(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Operand::Plain(set) => set.contains(member).then_some(1.0),
            Operand::Sorted(set) => set.score(member),
        }
    }

    fn iter(&self) -> Box<dyn Iterator<Item = (&[u8], f64)> + '_> {
        match self {
            Operand::Plain(set) => Box::new(set.members().map(|member| (member, 1.0))),
            Operand::Sorted(set) => Box::new(set.iter()),
        }
    }
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// Computes the result from the argument with the number of keys on, and whether scores are
/// wanted. Redis reports a wrong type before a wrong option, so the options are parsed here.
fn combined(
    db: Reader,
    args: &[Bytes],
    at: usize,
    operation: Operation,
    own_option: &str,
) -> Parsed<(SortedSet, bool)> {
    let mut options = Options(&args[at..]);
    let keys = options.integer()?;
    ensure!(keys > 0, error!("ERR at least 1 input key is needed for '{}' command", name(args)));
    let operand = |key: &Bytes| {
        Ok((db.get(key).map(Operand::Sorted).or_else(|_| db.get(key).map(Operand::Plain))?, 1.0))
    };
    let mut operands: Vec<(Operand, f64)> =
        options.values(keys as usize)?.iter().map(operand).collect::<Parsed<_>>()?;
    let sum: fn(f64, f64) -> f64 = |first, second| or_zero(first + second);
    let (mut aggregate, mut with_scores, mut limit) = (sum, false, usize::MAX);
    let has_weights = operation != Operation::Diff && own_option != "LIMIT";
    while let Some(option) = options.keyword() {
        match (&*option, own_option) {
            ("WEIGHTS", _) if has_weights => {
                for (text, (_, weight)) in options.values(operands.len())?.iter().zip(&mut operands)
                {
                    *weight = parse_double(text)
                        .ok_or(Frame::error("ERR weight value is not a float"))?;
                }
            }
            ("AGGREGATE", _) if has_weights => match &*keyword(options.value()?) {
                "SUM" => aggregate = sum,
                "MIN" => aggregate = f64::min,
                "MAX" => aggregate = f64::max,
                _ => return Err(SYNTAX_ERROR),
            },
            ("WITHSCORES", "WITHSCORES") => with_scores = true,
            ("LIMIT", "LIMIT") => {
                limit = or_all(at_least(0, options.value()?, "ERR LIMIT can't be negative")?)
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    if operation != Operation::Diff {
        // Also the order in which Redis adds scores.
        operands.sort_by_key(|(operand, _)| operand.len());
    }
    let (sources, filters) =
        operands.split_at(if operation == Operation::Union { operands.len() } else { 1 });
    let members: usize = sources.iter().map(|(operand, _)| operand.len()).sum();
    let cost = members.saturating_mul(1 + filters.len());
    let mut visited = 0;
    let mut filtered = |member, score| {
        visited += 1;
        filters.iter().try_fold(score, |score, (operand, weight)| {
            visited += 1;
            match (operation, operand.score(member)) {
                (Operation::Diff, other) => other.is_none().then_some(score),
                (_, other) => Some(aggregate(score, other? * weight)),
            }
        })
    };
    let mut result = db.empty::<SortedSet>();
    offload_if(cost >= LONG_COST, || {
        let weighted = sources.iter().flat_map(|(operand, weight)| {
            operand.iter().map(move |(member, score)| (member, or_zero(score * weight)))
        });
        for (member, score) in weighted
            .filter_map(|(member, score)| Some((member, filtered(member, score)?)))
            .take(limit)
        {
            let old = result.score(member);
            result.set(member, old, old.map_or(score, |old| aggregate(old, score)));
        }
    });
    db.store.work.add_elements(visited);
    Ok((result, with_scores))
}

pub fn combine(args: &[Bytes], operation: Operation) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        combined(db, args, 1, operation, "WITHSCORES")
            .map(|(set, with_scores)| reply(db, set.iter(), with_scores))
    })
}

pub fn store(args: &[Bytes], operation: Operation) -> Parsed<impl Update> {
    let event = ["zunionstore", "zinterstore", "zdiffstore"][operation as usize];
    Ok(move |db: &mut Writer| {
        db.replace(&args[1], event, combined(db.read(), args, 2, operation, "")?.0)
    })
}

pub fn zintercard(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(combined(db, args, 1, Operation::Inter, "LIMIT")?.0.len().into()))
}
