//! Ranges of a sorted set by rank, score or member. Each becomes a range of ascending ranks.

use core::ops::Range;

use super::{collect, members_reply};
use crate::command::data_types::collection::edit;
use crate::command::prelude::*;
use crate::store::types::{Direction, SortedSet};

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Lex,
}

/// One end of a range.
#[derive(Clone, Copy)]
enum Bound<'a> {
    /// Inclusive. A negative one counts from the end.
    Rank(i64),
    Score {
        score: f64,
        is_inclusive: bool,
    },
    Member {
        member: &'a [u8],
        is_inclusive: bool,
    },
    /// `-`
    Lowest,
    /// `+`
    Highest,
}

impl<'a> Bound<'a> {
    fn parse(argument: &'a [u8], by: By) -> Parsed<Self> {
        Ok(match (by, argument) {
            (By::Rank, _) => Bound::Rank(integer(argument)?),
            (By::Score, [b'(', score @ ..]) => {
                Bound::Score { score: parse_score_bound(score)?, is_inclusive: false }
            }
            (By::Score, score) => {
                Bound::Score { score: parse_score_bound(score)?, is_inclusive: true }
            }
            (By::Lex, b"-") => Bound::Lowest,
            (By::Lex, b"+") => Bound::Highest,
            (By::Lex, [b'(', member @ ..]) => Bound::Member { member, is_inclusive: false },
            (By::Lex, [b'[', member @ ..]) => Bound::Member { member, is_inclusive: true },
            (By::Lex, _) => return Err(Frame::error("ERR min or max not valid string range item")),
        })
    }

    /// Returns the first rank of a range with this minimum.
    fn start(self, set: &SortedSet) -> usize {
        match self {
            Bound::Rank(start) => ranks(start, -1, set.len()).start,
            Bound::Score { score, is_inclusive: true } => set.count_below_score(score),
            Bound::Score { score, is_inclusive: false } => set.count_up_to_score(score),
            Bound::Member { member, is_inclusive: true } => set.count_below_member(member),
            Bound::Member { member, is_inclusive: false } => set.count_up_to_member(member),
            Bound::Lowest => 0,
            Bound::Highest => set.len(),
        }
    }

    /// Returns the rank after a range with this maximum.
    fn end(self, set: &SortedSet) -> usize {
        match self {
            Bound::Rank(stop) => ranks(0, stop, set.len()).end,
            Bound::Score { score, is_inclusive: true } => set.count_up_to_score(score),
            Bound::Score { score, is_inclusive: false } => set.count_below_score(score),
            Bound::Member { member, is_inclusive: true } => set.count_up_to_member(member),
            Bound::Member { member, is_inclusive: false } => set.count_below_member(member),
            Bound::Lowest => 0,
            Bound::Highest => set.len(),
        }
    }
}

/// Unlike a score, a bound may be empty, indented or out of range.
fn parse_score_bound(number: &[u8]) -> Parsed<f64> {
    if number.is_empty() {
        return Ok(0.0);
    }
    let lenient = || text(number).trim_start().parse().ok().filter(|score: &f64| !score.is_nan());
    parse_double(number).or_else(lenient).ok_or(Frame::error("ERR min or max is not a float"))
}

/// The options of `ZRANGE`. An older command presets those that its name implies.
#[derive(Default)]
struct RangeOptions {
    by: Option<By>,
    direction: Option<Direction>,
    /// `ZRANGESTORE` has no `WITHSCORES`.
    is_stored: bool,
    with_scores: bool,
    page: Page,
}

impl RangeOptions {
    fn preset(by: By, direction: Direction) -> Self {
        Self { by: Some(by), direction: Some(direction), ..Self::default() }
    }

    fn parse(&mut self, args: &[Bytes]) -> Parsed<()> {
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            match &*option {
                "WITHSCORES" if !self.is_stored => self.with_scores = true,
                "LIMIT" => self.page = options.page()?,
                "REV" if self.direction.is_none() => self.direction = Some(Direction::Reverse),
                "BYSCORE" if self.by.is_none() => self.by = Some(By::Score),
                "BYLEX" if self.by.is_none() => self.by = Some(By::Lex),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(())
    }
}

/// The members that a command names.
struct Selection<'a> {
    min: Bound<'a>,
    max: Bound<'a>,
    direction: Direction,
    with_scores: bool,
    /// Counts in `direction`.
    page: Page,
}

impl<'a> Selection<'a> {
    /// Parses two bounds, and the options after them.
    fn parse(args: &'a [Bytes], mut options: RangeOptions) -> Parsed<Self> {
        options.parse(&args[2..])?;
        let RangeOptions { with_scores, mut page, .. } = options;
        let by = options.by.unwrap_or(By::Rank);
        let direction = options.direction.unwrap_or(Direction::Forward);
        if by == By::Rank {
            // Redis takes a count of -1 for no `LIMIT`, and then ignores the offset.
            ensure!(
                page.count == Page::ALL.count,
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX"
            );
            page = Page::ALL;
        }
        ensure!(
            by != By::Lex || !with_scores,
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
        );
        let first = Bound::parse(&args[0], by)?;
        let last = Bound::parse(&args[1], by)?;
        let (min, max) = match (direction, first, last) {
            (Direction::Forward, ..) => (first, last),
            // Rank n from the end is index -1 - n.
            (Direction::Reverse, Bound::Rank(start), Bound::Rank(stop)) => {
                (Bound::Rank(-1 - stop), Bound::Rank(-1 - start))
            }
            (Direction::Reverse, ..) => (last, first),
        };
        Ok(Self { min, max, direction, with_scores, page })
    }

    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let all = self.min.start(set)..self.max.end(set);
        // A negative offset skips all members.
        let skipped = usize::try_from(self.page.offset).unwrap_or(usize::MAX).min(all.len());
        let taken = self.page.len_max().min(all.len() - skipped);
        let start = match self.direction {
            Direction::Forward => all.start + skipped,
            Direction::Reverse => all.end - skipped - taken,
        };
        start..start + taken
    }
}

fn read_range(args: &[Bytes], options: RangeOptions) -> Parsed<impl Query> {
    let selection = Selection::parse(&args[2..], options)?;
    Ok(move |db: Reader| {
        let set = db.get::<SortedSet>(&args[1])?;
        let members = set.range(selection.ranks(&set), selection.direction);
        Ok(members_reply(db, members, selection.with_scores))
    })
}

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub fn zrange(args: &[Bytes]) -> Parsed<impl Query> {
    read_range(args, RangeOptions::default())
}

/// The older forms of `ZRANGE`, such as `ZREVRANGEBYSCORE key max min [option ...]`
pub fn zrange_by(args: &[Bytes], by: By, direction: Direction) -> Parsed<impl Query> {
    read_range(args, RangeOptions::preset(by, direction))
}

/// `ZRANGESTORE destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]`
pub fn zrangestore(args: &[Bytes]) -> Parsed<impl Update> {
    let options = RangeOptions { is_stored: true, ..RangeOptions::default() };
    let selection = Selection::parse(&args[3..], options)?;
    Ok(move |db: &mut Writer| {
        let set = db.read().get::<SortedSet>(&args[2])?;
        let result = collect(db.read(), set.range(selection.ranks(&set), Direction::Forward));
        db.store.work.add_elements(result.len());
        db.replace(&args[1], "zrangestore", result)
    })
}

/// `ZCOUNT key min max` and `ZLEXCOUNT key min max`
pub fn zcount(args: &[Bytes], by: By) -> Parsed<impl Query> {
    let selection = Selection::parse(&args[2..], RangeOptions::preset(by, Direction::Forward))?;
    Ok(move |db: Reader| Ok(selection.ranks(&*db.get(&args[1])?).len().into()))
}

/// `ZREMRANGEBYSCORE key min max`, and likewise by rank and by member
pub fn zremrange(args: &[Bytes], by: By) -> Parsed<impl Update> {
    let selection = Selection::parse(&args[2..], RangeOptions::preset(by, Direction::Forward))?;
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Lex => "zremrangebylex",
    };
    edit(&args[1], event, move |set: &mut SortedSet| {
        let ranks = selection.ranks(set);
        let removed = ranks.len();
        set.remove_range(ranks);
        Ok(removed.into())
    })
}
