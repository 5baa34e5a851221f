//! The commands of sets.

use alloc::borrow::Cow;

use super::collection::{self, Scan, edit, read};
use crate::command::Random;
use crate::command::prelude::*;
use crate::store::types::Set;

fn members_reply(set: &Set) -> Frame {
    Frame::Bulks(Aggregate::Set, set.members().collect())
}

/// `SADD key member ...`
pub fn sadd(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "sadd", |set: &mut Set| {
        Ok(count_changes(&args[2..], |member| set.add(member)).into())
    })
}

/// `SREM key member ...`
pub fn srem(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "srem", |set: &mut Set| {
        Ok(count_changes(&args[2..], |member| set.remove(member)).into())
    })
}

/// `SMEMBERS key`
pub fn smembers(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], members_reply)
}

/// `SISMEMBER key member`
pub fn sismember(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &Set| set.contains(&args[2]).into())
}

/// `SMISMEMBER key member ...`
pub fn smismember(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &Set| Frame::array(args[2..].iter().map(|member| set.contains(member))))
}

/// `SMOVE source destination member`
pub fn smove(args: &[Bytes]) -> Parsed<impl Update> {
    let source = &args[1];
    let destination = &args[2];
    let member = &args[3];
    Ok(move |db: &mut Writer| {
        let Some(is_member) = db.read().find::<Set>(source)?.map(|set| set.contains(member)) else {
            return Ok(false.into());
        };
        // Checks the destination's type before the member leaves the source.
        db.read().find::<Set>(destination)?;
        if is_member && source != destination {
            db.check_new_key(destination)?;
            db.edit(source, "srem", |set: &mut Set| set.remove(member))?;
            db.edit(destination, "sadd", |set: &mut Set| set.add(member))?;
        }
        Ok(is_member.into())
    })
}

/// `SPOP key [count]`
pub fn spop(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let count = args.get(2).map(count).transpose()?;
    Ok(move |db: &mut Writer| {
        let mut random = db.read().random;
        db.edit(&args[1], "spop", |set: &mut Set| match count {
            None => pop_random(set, &mut random).into(),
            Some(count) => {
                let popped = paced(core::iter::from_fn(|| pop_random(set, &mut random)));
                Frame::Set(popped.take(count).collect())
            }
        })
    })
}

fn pop_random(set: &mut Set, random: &mut Random) -> Option<Frame> {
    let rank = random.below(set.len());
    let member = Frame::bulk(member_at(set, rank)?);
    set.remove_at(rank);
    Some(member)
}

fn member_at(set: &Set, rank: usize) -> Option<&[u8]> {
    set.members_in(rank..rank + 1).next()
}

/// `SRANDMEMBER key [count]`
pub fn srandmember(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, None, |set: &Set, rank| Some((member_at(set, rank)?, Frame::Nil)))
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub fn sscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |set: &Set, scan: &Scan| {
        let (cursor, ranks) = set.scan(scan.cursor, scan.count);
        (cursor, Frame::bulks(set.members_in(ranks).filter(|member| scan.matches(member))))
    })
}

/// How several sets or sorted sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Inter,
    Diff,
}

impl Operation {
    /// Splits the operands into the *sources*, whose members are the candidates for the result,
    /// and the *filters*, in which each candidate is looked up.
    pub fn split<T>(self, operands: &[T]) -> (&[T], &[T]) {
        operands.split_at(if self == Operation::Union { operands.len() } else { 1 })
    }
}

/// Computes up to `limit` members of the result.
fn combined(db: Reader, keys: &[Bytes], operation: Operation, limit: usize) -> Parsed<Set> {
    let mut sets: Vec<Cow<Set>> = keys.iter().map(|key| db.get(key)).collect::<Result<_, _>>()?;
    if operation == Operation::Inter {
        // The smallest set has the fewest candidates.
        sets.sort_by_key(|set| set.len());
    }
    let (sources, filters) = operation.split(&sets);
    let candidates: usize = sources.iter().map(|set| set.len()).sum();
    let cost = candidates.saturating_mul(1 + filters.len());
    Ok(offload_if(cost >= LONG_COST, || {
        let must_contain = operation == Operation::Inter;
        let mut result = db.empty::<Set>();
        let mut visited = 0;
        for member in sources.iter().flat_map(|set| set.members()) {
            let rejected_by = filters.iter().position(|set| set.contains(member) != must_contain);
            visited += 1 + rejected_by.map_or(filters.len(), |index| index + 1);
            if rejected_by.is_none() {
                result.add(member);
                if result.len() == limit {
                    break;
                }
            }
        }
        db.store.work.add_elements(visited);
        result
    }))
}

/// `SUNION key ...`, `SINTER key ...` and `SDIFF key ...`
pub fn combine(args: &[Bytes], operation: Operation) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(members_reply(&combined(db, &args[1..], operation, usize::MAX)?)))
}

/// `SUNIONSTORE destination key ...`, and likewise `SINTERSTORE` and `SDIFFSTORE`
pub fn store(args: &[Bytes], operation: Operation) -> Parsed<impl Update> {
    let event = match operation {
        Operation::Union => "sunionstore",
        Operation::Inter => "sinterstore",
        Operation::Diff => "sdiffstore",
    };
    Ok(move |db: &mut Writer| {
        let result = combined(db.read(), &args[2..], operation, usize::MAX)?;
        db.replace(&args[1], event, result)
    })
}

/// `SINTERCARD numkeys key ... [LIMIT limit]`
pub fn sintercard(args: &[Bytes]) -> Parsed<impl Query> {
    let key_count = at_least(1, &args[1], "ERR numkeys should be greater than 0")?;
    let mut options = Options(&args[2..]);
    let keys = options
        .values(key_count)
        .map_err(|_| Frame::error("ERR Number of keys can't be greater than number of args"))?;
    let mut limit = usize::MAX;
    while options.flag("LIMIT") {
        limit = unlimited_if_zero(at_least(0, options.value()?, "ERR LIMIT can't be negative")?);
    }
    options.end()?;
    Ok(move |db: Reader| Ok(combined(db, keys, Operation::Inter, limit)?.len().into()))
}
