//! The commands of sets.

use alloc::borrow::Cow;

use super::collection::{self, Scan, read};
use super::list::or_all;
use super::prelude::*;
use crate::store::types::Set;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Inter,
    Diff,
}

fn reply(set: &Set) -> Frame {
    Frame::Bulks(Aggregate::Set, set.members().collect())
}

pub fn sadd(args: &[Bytes]) -> Parsed<impl Update> {
    let add = |set: &mut Set| args[2..].iter().filter(|member| set.add(member)).count().into();
    Ok(move |db: &mut Writer| db.edit(&args[1], "sadd", add))
}

pub fn srem(args: &[Bytes]) -> Parsed<impl Update> {
    let remove =
        |set: &mut Set| args[2..].iter().filter(|member| set.remove(member)).count().into();
    Ok(move |db: &mut Writer| db.edit(&args[1], "srem", remove))
}

pub fn smembers(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], reply)
}

pub fn sismember(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &Set| set.contains(&args[2]).into())
}

pub fn smismember(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |set: &Set| Frame::array(args[2..].iter().map(|member| set.contains(member))))
}

pub fn smove(args: &[Bytes]) -> Parsed<impl Update> {
    let (from, to, member) = (&args[1], &args[2], &args[3]);
    Ok(move |db: &mut Writer| {
        let Some(is_member) = db.read().find::<Set>(from)?.map(|set| set.contains(member)) else {
            return Ok(false.into());
        };
        db.read().find::<Set>(to)?;
        if is_member && from != to {
            db.check_new_key(to)?;
            db.edit(from, "srem", |set: &mut Set| set.remove(member))?;
            db.edit(to, "sadd", |set: &mut Set| set.add(member))?;
        }
        Ok(is_member.into())
    })
}

pub fn spop(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let count = args.get(2).map(count).transpose()?;
    Ok(move |db: &mut Writer| {
        let mut random = db.read().random;
        db.edit(&args[1], "spop", |set: &mut Set| {
            let mut popped = paced(core::iter::from_fn(|| {
                let rank = random.below(set.len());
                let member = Frame::bulk(set.members_in(rank..rank + 1).next()?);
                set.remove_at(rank);
                Some(member)
            }));
            let Some(count) = count else { return popped.next().into() };
            Frame::Set(popped.take(count).collect())
        })
    })
}

pub fn srandmember(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, None, |set: &Set, rank| {
        Some((set.members_in(rank..rank + 1).next()?, Frame::Nil))
    })
}

pub fn sscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |set: &Set, scan: &Scan| {
        let (cursor, ranks) = set.scan(scan.cursor, scan.count);
        (cursor, Frame::bulks(set.members_in(ranks).filter(|member| scan.matches(member))))
    })
}

/// Computes up to `limit` members of the result.
fn combined(db: Reader, keys: &[Bytes], operation: Operation, limit: usize) -> Parsed<Set> {
    let mut sets: Vec<Cow<Set>> = keys.iter().map(|key| db.get(key)).collect::<Result<_, _>>()?;
    if operation == Operation::Inter {
        sets.sort_by_key(|set| set.len());
    }
    let (sources, filters) =
        sets.split_at(if operation == Operation::Union { sets.len() } else { 1 });
    let cost = sources.iter().map(|set| set.len()).sum::<usize>().saturating_mul(1 + filters.len());
    Ok(offload_if(cost >= LONG_COST, || {
        let mut visited = 0;
        let passes = |member: &&[u8]| {
            visited += 1;
            let mut filters = filters.iter().inspect(|_| visited += 1);
            filters.all(|set| set.contains(member) == (operation == Operation::Inter))
        };
        let mut result = db.empty::<Set>();
        let members = sources.iter().flat_map(|set| set.members()).filter(passes).take(limit);
        members.for_each(|member| _ = result.add(member));
        db.store.work.add_elements(visited);
        result
    }))
}

pub fn combine(args: &[Bytes], operation: Operation) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(reply(&combined(db, &args[1..], operation, usize::MAX)?)))
}

pub fn store(args: &[Bytes], operation: Operation) -> Parsed<impl Update> {
    let event = ["sunionstore", "sinterstore", "sdiffstore"][operation as usize];
    Ok(move |db: &mut Writer| {
        db.replace(&args[1], event, combined(db.read(), &args[2..], operation, usize::MAX)?)
    })
}

pub fn sintercard(args: &[Bytes]) -> Parsed<impl Query> {
    let (mut options, mut limit) = (Options(&args[2..]), 0);
    let keys = options.values(at_least(1, &args[1], "ERR numkeys should be greater than 0")?);
    let keys =
        keys.map_err(|_| Frame::error("ERR Number of keys can't be greater than number of args"))?;
    while options.flag("LIMIT") {
        limit = at_least(0, options.value()?, "ERR LIMIT can't be negative")?;
    }
    options.end()?;
    Ok(move |db: Reader| Ok(combined(db, keys, Operation::Inter, or_all(limit))?.len().into()))
}
