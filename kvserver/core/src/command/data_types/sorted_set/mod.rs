//! The commands of sorted sets. `collection/pop.rs` has the pops from several keys.

mod add;
mod algebra;
mod range;

pub use add::{AddOptions, Mode, zadd};
pub use algebra::{aggregates_count, combine, store, zintercard};
pub use range::{By, zcount, zrange, zrange_by, zrangestore, zremrange};
use squall_resp::{format_double, format_short};

use super::collection::{self, Queue, Scan, edit, read};
use crate::command::prelude::*;
use crate::store::types::{Direction, End, SortedSet};

fn members_reply<'a>(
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

/// Makes a sorted set of members, which must be distinct.
pub fn collect<'a>(db: Reader, members: impl Iterator<Item = (&'a [u8], f64)>) -> SortedSet {
    let mut set = db.empty::<SortedSet>();
    for (member, score) in paced(members) {
        set.set(member, None, score);
    }
    set
}

/// `ZREM key member ...`
pub fn zrem(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "zrem", |set: &mut SortedSet| {
        Ok(count_changes(&args[2..], |member| set.remove(member)).into())
    })
}

/// `ZSCORE key member`
pub fn zscore(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &SortedSet| set.score(&args[2]).into())
}

/// `ZMSCORE key member ...`
pub fn zmscore(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &SortedSet| Frame::array(args[2..].iter().map(|member| set.score(member))))
}

/// `ZRANK key member [WITHSCORE]` and `ZREVRANK key member [WITHSCORE]`
pub fn zrank(args: &[Bytes], direction: Direction) -> Parsed<impl Query> {
    ensure!(args.len() <= 4, wrong_arity(&name(args)));
    let mut options = Options(&args[3..]);
    let with_score = options.flag("WITHSCORE");
    options.end()?;
    read(&args[1], move |set: &SortedSet| {
        let Some(rank) = set.rank(&args[2]) else {
            return if with_score { Frame::NilArray } else { Frame::Nil };
        };
        let rank = match direction {
            Direction::Forward => rank,
            Direction::Reverse => set.len().saturating_sub(rank + 1),
        };
        if with_score { array![rank, set.score(&args[2])] } else { rank.into() }
    })
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub fn zrandmember(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, Some("WITHSCORES"), |set: &SortedSet, rank| {
        let (member, score) = set.range(rank..rank + 1, Direction::Forward).next()?;
        Some((member, score.into()))
    })
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
pub fn zscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |set: &SortedSet, scan: &Scan| {
        let (cursor, members) = set.scan(scan.cursor, scan.count);
        let found = paced(members).filter(|(member, _)| scan.matches(member));
        if !scan.with_values {
            return (cursor, Frame::bulks(found.map(|(member, _)| member)));
        }
        // A page is a flat list of strings in RESP3, too.
        let format = if scan.has_short_scores { format_short } else { format_double };
        let pairs = found.map(|(member, score)| (member, format(score)));
        (cursor, collection::pairs(Protocol::Resp2, pairs))
    })
}

/// Whether a `ZSCAN` has the option `NOSCORES`.
pub fn omits_scores(args: &[Bytes]) -> bool {
    Scan::parse(&args[2..], Some(Type::SortedSet)).is_ok_and(|scan| !scan.with_values)
}

impl Queue for SortedSet {
    fn parse_end(argument: &[u8]) -> Parsed<End> {
        one_of(argument, [("MIN", End::Left), ("MAX", End::Right)])
    }

    fn pop_event(end: End) -> &'static str {
        match end {
            End::Left => "zpopmin",
            End::Right => "zpopmax",
        }
    }

    fn pop(&mut self, end: End, count: usize) -> Vec<Frame> {
        let ranks = end.ranks(count, self.len());
        let members = self.range(ranks.clone(), end.inwards());
        let popped = members.map(|(member, score)| array![member, score]).collect();
        self.remove_range(ranks);
        popped
    }
}

/// `ZPOPMIN key [count]` and `ZPOPMAX key [count]`
pub fn zpop(args: &[Bytes], end: End) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let count = args.get(2).map(count).transpose()?;
    Ok(move |db: &mut Writer| {
        let popped = collection::pop::<SortedSet>(db, &args[1], end, count.unwrap_or(1))?;
        let is_nested = count.is_some() && db.protocol == Protocol::Resp3;
        Ok(if is_nested { Frame::Array(popped) } else { collection::flatten(paced(popped)) })
    })
}
