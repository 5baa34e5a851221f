//! The commands of lists. `collection/pop.rs` has the pops from several keys.

use core::cell::Cell;

use squall_raft_core::bugs::{Bug, planted};

use super::collection::{self, Queue, edit};
use crate::command::Blocking;
use crate::command::prelude::*;
use crate::command::put_back::PopSource;
use crate::store::types::{Direction, End, List};

impl Queue for List {
    fn parse_end(argument: &[u8]) -> Parsed<End> {
        one_of(argument, [End::Left, End::Right].map(|end| (end_keyword(end), end)))
    }

    fn pop_event(end: End) -> &'static str {
        match end {
            End::Left => "lpop",
            End::Right => "rpop",
        }
    }

    fn pop(&mut self, end: End, count: usize) -> Vec<Frame> {
        let ranks = end.ranks(count, self.len());
        let popped = self.range(ranks.clone(), end.inwards()).map(Frame::bulk).collect();
        self.remove(ranks);
        popped
    }
}

pub fn end_keyword(end: End) -> &'static str {
    match end {
        End::Left => "LEFT",
        End::Right => "RIGHT",
    }
}

/// Returns the keyspace event of a push.
pub fn push_event(end: End) -> &'static str {
    match end {
        End::Left => "lpush",
        End::Right => "rpush",
    }
}

/// What a push does if the list is absent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfAbsent {
    Create,
    Skip,
}

/// `LPUSH key element ...`, and likewise `RPUSH`, `LPUSHX` and `RPUSHX`
pub fn push(args: &[Bytes], end: End, if_absent: IfAbsent) -> Parsed<impl Update> {
    edit(&args[1], push_event(end), move |list: &mut List| {
        if if_absent == IfAbsent::Create || list.len() > 0 {
            for element in &args[2..] {
                list.push_at(end, element);
            }
        }
        Ok(list.len().into())
    })
}

/// `LPOP key [count]` and `RPOP key [count]`
pub fn pop(args: &[Bytes], end: End) -> Parsed<impl Update> {
    ensure!(args.len() <= 3, wrong_arity(&name(args)));
    let count = args.get(2).map(count).transpose()?;
    edit(&args[1], List::pop_event(end), move |list: &mut List| match count {
        None => Ok(list.pop_at(end).into()),
        Some(_) if list.len() == 0 => Ok(Frame::NilArray),
        Some(count) => Ok(Frame::Array(list.pop(end, count))),
    })
}

/// `LMOVE source destination <LEFT|RIGHT> <LEFT|RIGHT>` and `RPOPLPUSH source destination`.
/// `BLMOVE` and `BRPOPLPUSH` add a timeout.
pub fn lmove(args: &[Bytes]) -> Parsed<impl Update> {
    let source = &args[1];
    let destination = &args[2];
    let (pop_end, push_end, rest) = ends_of_move(args)?;
    let timeout_ms = rest.first().map(|timeout| collection::timeout(timeout)).transpose()?;
    Ok(move |db: &mut Writer| {
        let Some(element) = peek(&*db.read().get(source)?, pop_end) else {
            db.wait(args, core::slice::from_ref(source), Type::List, timeout_ms);
            return Ok(Frame::Nil);
        };
        db.check_new_key(destination)?;
        let place = PopSource::before_pop(db, source, pop_end);
        // The push comes first: it checks the type, and a list that rotates keeps its expiry.
        db.edit(destination, push_event(push_end), |list: &mut List| {
            list.push_at(push_end, &element)
        })?;
        if !(planted(Bug::WokenMoveCopies) && matches!(db.blocking, Blocking::Woken(_))) {
            collection::pop::<List>(db, source, pop_end, 1)?;
        }
        db.receipt = place.map(|place| place.receipt_of_move(destination, push_end));
        Ok(element.into())
    })
}

/// Returns where a move pops, where it pushes, and its further arguments.
pub(crate) fn ends_of_move(args: &[Bytes]) -> Parsed<(End, End, &[Bytes])> {
    Ok(match &args[3..] {
        [from, to, rest @ ..] => (List::parse_end(from)?, List::parse_end(to)?, rest),
        rest => (End::Right, End::Left, rest),
    })
}

fn peek(list: &List, end: End) -> Option<Vec<u8>> {
    list.get(end.ranks(1, list.len()).start).map(<[u8]>::to_vec)
}

/// `LRANGE key start stop`
pub fn lrange(args: &[Bytes]) -> Parsed<impl Query> {
    let start = integer(&args[2])?;
    let stop = integer(&args[3])?;
    Ok(move |db: Reader| {
        let list = db.get::<List>(&args[1])?;
        Ok(Frame::bulks(list.range(ranks(start, stop, list.len()), Direction::Forward)))
    })
}

/// Parses an index, which counts from the end if it is negative. `None` if it is beyond the list.
fn parse_rank(list: &List, index: &[u8]) -> Parsed<Option<usize>> {
    let index = integer(index)?;
    Ok(ranks(index, index, list.len()).next())
}

/// `LINDEX key index`
pub fn lindex(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(list) = db.find::<List>(&args[1])? else { return Ok(Frame::Nil) };
        Ok(parse_rank(&list, &args[2])?.and_then(|rank| list.get(rank)).into())
    })
}

/// `LSET key index element`
pub fn lset(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "lset", |list: &mut List| {
        ensure!(list.len() > 0, NO_SUCH_KEY);
        let rank = parse_rank(list, &args[2])?.ok_or(Frame::error("ERR index out of range"))?;
        list.replace(rank, &[&args[3]]);
        Ok(Frame::OK)
    })
}

/// `LTRIM key start stop`
pub fn ltrim(args: &[Bytes]) -> Parsed<impl Update> {
    let start = integer(&args[2])?;
    let stop = integer(&args[3])?;
    edit(&args[1], "ltrim", move |list: &mut List| {
        let kept = ranks(start, stop, list.len());
        list.remove(kept.end..list.len());
        list.remove(0..kept.start);
        Ok(Frame::OK)
    })
}

/// A search for an element from one end of a list.
pub struct Search<'a> {
    element: &'a [u8],
    from: End,
    compared_max: usize,
    /// How many elements it has compared so far. Scripts are charged for them.
    compared: Cell<usize>,
}

impl<'a> Search<'a> {
    pub fn new(element: &'a [u8], from: End) -> Self {
        Self { element, from, compared_max: usize::MAX, compared: Cell::new(0) }
    }

    /// Returns the ranks of the element, and compares only as far as the caller iterates.
    pub fn ranks_in(&self, list: &List) -> impl Iterator<Item = usize> {
        let elements = list.range(0..list.len(), self.from.inwards()).take(self.compared_max);
        elements
            .enumerate()
            .inspect(|(depth, _)| self.compared.set(depth + 1))
            .filter(|(_, element)| *element == self.element)
            .map(|(depth, _)| match self.from {
                End::Left => depth,
                End::Right => list.len() - 1 - depth,
            })
    }

    fn charge(&self, db: Reader) {
        db.store.work.add_elements(self.compared.get());
    }
}

/// A negative count or rank searches from the tail.
fn end_by_sign(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

/// `LINSERT key <BEFORE|AFTER> pivot element`
pub fn linsert(args: &[Bytes]) -> Parsed<impl Update> {
    let offset = one_of(&args[2], [("BEFORE", 0), ("AFTER", 1)])?;
    Ok(move |db: &mut Writer| {
        let search = Search::new(&args[3], End::Left);
        let reply = db.edit(&args[1], "linsert", |list: &mut List| {
            let pivot = search.ranks_in(list).next();
            match pivot {
                Some(pivot) => list.insert(pivot + offset, &[&args[4]]),
                None if list.len() > 0 => return Frame::Integer(-1),
                None => {}
            }
            list.len().into()
        });
        search.charge(db.read());
        reply
    })
}

/// `LREM key count element`
pub fn lrem(args: &[Bytes]) -> Parsed<impl Update> {
    let count = integer(&args[2])?;
    let removed_max = unlimited_if_zero(count.unsigned_abs() as usize);
    Ok(move |db: &mut Writer| {
        if db.store.follows_redis_8() {
            signed_count(&args[2])?;
        }
        let search = Search::new(&args[3], end_by_sign(count));
        let reply = db.edit(&args[1], "lrem", |list: &mut List| {
            let mut found: Vec<usize> = search.ranks_in(list).take(removed_max).collect();
            // From the tail, so that the remaining ranks stay valid.
            found.sort_unstable();
            for &rank in paced(found.iter().rev()) {
                list.remove(rank..rank + 1);
            }
            found.len().into()
        });
        search.charge(db.read());
        reply
    })
}

struct LposOptions {
    /// The first match to report, counted from 1, or from -1 at the tail. Never 0.
    rank: i64,
    /// `None` replies with one rank instead of an array.
    count: Option<usize>,
    compared_max: usize,
}

impl LposOptions {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let mut lpos = Self { rank: 1, count: None, compared_max: usize::MAX };
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            match &*option {
                "RANK" => {
                    lpos.rank = signed_count(options.value()?)?;
                    ensure!(
                        lpos.rank != 0,
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list"
                    );
                }
                "COUNT" => {
                    let count = at_least(0, options.value()?, "ERR COUNT can't be negative")?;
                    lpos.count = Some(unlimited_if_zero(count));
                }
                "MAXLEN" => {
                    let length = at_least(0, options.value()?, "ERR MAXLEN can't be negative")?;
                    lpos.compared_max = unlimited_if_zero(length);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(lpos)
    }
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
pub fn lpos(args: &[Bytes]) -> Parsed<impl Query> {
    let LposOptions { rank, count, compared_max } = LposOptions::parse(&args[3..])?;
    Ok(move |db: Reader| {
        let list = db.get::<List>(&args[1])?;
        let search = Search { compared_max, ..Search::new(&args[2], end_by_sign(rank)) };
        let mut found = search.ranks_in(&list).skip(rank.unsigned_abs() as usize - 1);
        let reply = match count {
            None => found.next().into(),
            Some(count) => Frame::array(found.take(count)),
        };
        search.charge(db);
        Ok(reply)
    })
}
