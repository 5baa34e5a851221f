//! The commands of lists.

use core::cell::Cell;

use squall_raft_core::planted::{PlantedBug, planted};

use super::Blocking;
use super::collection::{self, Queue, edit};
use super::prelude::*;
use super::put_back::Place;
use crate::store::types::Direction;
use crate::store::types::{End, List};

pub(super) const PUSH_EVENTS: [&str; 2] = ["lpush", "rpush"];

impl Queue for List {
    const ENDS: [&'static str; 2] = ["LEFT", "RIGHT"];
    const POP_EVENTS: [&'static str; 2] = ["lpop", "rpop"];

    fn pop(&mut self, end: End, count: usize) -> Vec<Frame> {
        let ranks = end.ranks(count, self.len());
        let popped = self.range(ranks.clone(), end.inwards()).map(Frame::bulk).collect();
        self.remove(ranks);
        popped
    }
}

pub fn push(args: &[Bytes], end: End, must_exist: bool) -> Parsed<impl Update> {
    edit(&args[1], PUSH_EVENTS[end as usize], move |list: &mut List| {
        if !must_exist || list.len() > 0 {
            args[2..].iter().for_each(|element| list.push_at(end, element));
        }
        Ok(list.len().into())
    })
}

pub fn pop(args: &[Bytes], end: End) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, wrong_arity(&name(args)));
    let count = args.get(2).map(count).transpose()?;
    edit(&args[1], List::POP_EVENTS[end as usize], move |list: &mut List| match count {
        None => Ok(list.pop_at(end).into()),
        Some(_) if list.len() == 0 => Ok(Frame::NilArray),
        Some(count) => Ok(Frame::Array(list.pop(end, count))),
    })
}

/// `LMOVE` and `RPOPLPUSH`, and their blocking forms.
pub fn lmove(args: &[Bytes]) -> Parsed<impl Update> {
    let (from_end, to_end, timeout) = match &args[3..] {
        [from, to, rest @ ..] => {
            (collection::end(from, List::ENDS)?, collection::end(to, List::ENDS)?, rest)
        }
        rest => (End::Right, End::Left, rest),
    };
    let timeout_ms = timeout.first().map(|timeout| collection::timeout(timeout)).transpose()?;
    let (from, to) = (&args[1], &args[2]);
    Ok(move |db: &mut Writer| {
        let peek = |list: &List| list.get(from_end.ranks(1, list.len()).start).map(<[u8]>::to_vec);
        let Some(element) = peek(&*db.read().get(from)?) else {
            db.wait(args, &args[1..2], Type::List, timeout_ms);
            return Ok(Frame::Nil);
        };
        db.check_new_key(to)?;
        let place = Place::before_pop(db, from, from_end);
        // The push comes first: it checks the type, and a list that rotates keeps its expiry.
        db.edit(to, PUSH_EVENTS[to_end as usize], |list: &mut List| {
            list.push_at(to_end, &element)
        })?;
        if !(planted(PlantedBug::WokenMoveCopies) && matches!(db.blocking, Blocking::Woken(_))) {
            collection::pop::<List>(db, from, from_end, 1)?;
        }
        db.receipt = place.map(|place| place.receipt_of_move(to, to_end));
        Ok(element.into())
    })
}

pub fn lrange(args: &[Bytes]) -> Parsed<impl Query> {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    Ok(move |db: Reader| {
        let list = db.get::<List>(&args[1])?;
        Ok(Frame::bulks(list.range(ranks(start, stop, list.len()), Direction::Forward)))
    })
}

fn rank(list: &List, index: &[u8]) -> Parsed<Option<usize>> {
    integer(index).map(|index| ranks(index, index, list.len()).next())
}

pub fn lindex(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(list) = db.find::<List>(&args[1])? else { return Ok(Frame::Nil) };
        Ok(rank(&list, &args[2])?.and_then(|rank| list.get(rank)).into())
    })
}

pub fn lset(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "lset", |list: &mut List| {
        ensure!(list.len() > 0, NO_SUCH_KEY);
        let rank = rank(list, &args[2])?.ok_or(Frame::error("ERR index out of range"))?;
        list.replace(rank, &[&args[3]]);
        Ok(Frame::OK)
    })
}

pub fn linsert(args: &[Bytes]) -> Parsed<impl Update> {
    let side = collection::end(&args[2], ["BEFORE", "AFTER"])?;
    search(&args[1], "linsert", move |list, visited| {
        let pivot = positions(list, &args[3], false, usize::MAX, visited).next();
        match pivot {
            Some(pivot) => list.insert(pivot + side as usize, &[&args[4]]),
            None if list.len() > 0 => return Ok(Frame::Integer(-1)),
            None => {}
        }
        Ok(list.len().into())
    })
}

pub fn ltrim(args: &[Bytes]) -> Parsed<impl Update> {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    edit(&args[1], "ltrim", move |list: &mut List| {
        let kept = ranks(start, stop, list.len());
        list.remove(kept.end..list.len());
        list.remove(0..kept.start);
        Ok(Frame::OK)
    })
}

/// Makes a command that changes a list, and counts the elements that it visits.
fn search(
    key: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut List, &Cell<usize>) -> Outcome,
) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let visited = Cell::new(0);
        let reply = db.edit(key, event, |list| change(list, &visited));
        db.store.work.add_elements(visited.get());
        reply?
    })
}

/// Returns the ranks of `element` among the first or last `inspected` ones.
pub(super) fn positions(
    list: &List,
    element: &[u8],
    is_reverse: bool,
    inspected: usize,
    visited: &Cell<usize>,
) -> impl Iterator<Item = usize> {
    let elements =
        list.range(0..list.len(), Direction::reverse_if(is_reverse)).take(inspected).enumerate();
    let elements = elements.inspect(move |(index, _)| visited.set(index + 1));
    let found = elements.filter(move |(_, other)| *other == element);
    found.map(move |(index, _)| if is_reverse { list.len() - 1 - index } else { index })
}

/// Treats a limit of 0 as unlimited.
pub fn or_all(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

pub fn lrem(args: &[Bytes]) -> Parsed<impl Update> {
    let count = integer(&args[2])?;
    search(&args[1], "lrem", move |list, visited| {
        let found = positions(list, &args[3], count < 0, usize::MAX, visited)
            .take(or_all(count.unsigned_abs() as usize));
        let mut found: Vec<usize> = found.collect();
        found.sort_unstable();
        paced(found.iter().rev()).for_each(|rank| list.remove(*rank..rank + 1));
        Ok(found.len().into())
    })
}

pub fn lpos(args: &[Bytes]) -> Parsed<impl Query> {
    let (mut rank, mut count, mut inspected, mut options) = (1, None, 0, Options(&args[3..]));
    while let Some(option) = options.keyword() {
        match &*option {
            "RANK" => rank = signed_count(options.value()?)?,
            "COUNT" => count = Some(at_least(0, options.value()?, "ERR COUNT can't be negative")?),
            "MAXLEN" => inspected = at_least(0, options.value()?, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX_ERROR),
        }
        ensure!(
            rank != 0,
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or \
             use negative to start from the end of the list"
        );
    }
    Ok(move |db: Reader| {
        let list = db.get::<List>(&args[1])?;
        let visited = Cell::new(0);
        let mut found = positions(&list, &args[2], rank < 0, or_all(inspected), &visited)
            .skip(rank.unsigned_abs() as usize - 1);
        let reply = match count {
            None => found.next().into(),
            Some(count) => Frame::array(found.take(or_all(count))),
        };
        db.store.work.add_elements(visited.get());
        Ok(reply)
    })
}
