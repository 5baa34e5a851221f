//! Pops from the ends of lists and sorted sets, also from the first of several keys.

use crate::command::prelude::*;
use crate::command::put_back::PopSource;
use crate::store::types::{End, Typed};

/// Adding a timeout below this to log time cannot overflow.
pub const TIMEOUT_MS_END: u64 = 1 << 62;

/// A collection that commands pop from.
pub trait Queue: Typed {
    /// Parses the keyword for an end, such as `LEFT`.
    fn parse_end(argument: &[u8]) -> Parsed<End>;
    /// Returns the keyspace event of a pop.
    fn pop_event(end: End) -> &'static str;
    /// Removes up to `count` elements, and returns the reply for each.
    fn pop(&mut self, end: End, count: usize) -> Vec<Frame>;
}

pub fn pop<T: Queue>(db: &mut Writer, key: &[u8], end: End, count: usize) -> Parsed<Vec<Frame>> {
    db.edit(key, T::pop_event(end), |queue: &mut T| queue.pop(end, count))
}

/// Replaces arrays by their items.
pub fn flatten(items: impl IntoIterator<Item = Frame>) -> Frame {
    let unnest = |item| if let Frame::Array(items) = item { items } else { vec![item] };
    Frame::array(items.into_iter().flat_map(unnest))
}

/// Parses a timeout in seconds, and returns milliseconds.
pub fn timeout(argument: &[u8]) -> Parsed<u64> {
    let seconds =
        parse_double(argument).ok_or(Frame::error("ERR timeout is not a float or out of range"))?;
    let timeout_ms = (seconds * 1000.0).ceil();
    ensure!(timeout_ms >= 0.0, "ERR timeout is negative");
    ensure!(timeout_ms < TIMEOUT_MS_END as f64, "ERR timeout is out of range");
    Ok(timeout_ms as u64)
}

/// A pop from the first of several keys that has elements.
struct PopFirst<'a> {
    keys: &'a [Bytes],
    end: End,
    /// `None` pops one element, and makes the reply flat.
    count: Option<usize>,
    /// `None` for a command that never waits.
    timeout_ms: Option<u64>,
}

impl<'a> PopFirst<'a> {
    /// Parses `numkeys key ... end [COUNT count]`.
    fn parse<T: Queue>(args: &'a [Bytes]) -> Parsed<Self> {
        let mut options = Options(args);
        let key_count = at_least(1, options.value()?, "ERR numkeys should be greater than 0")?;
        let keys = options.values(key_count)?;
        let end = T::parse_end(options.value()?)?;
        let mut count = 1;
        if options.flag("COUNT") {
            count = at_least(1, options.value()?, "ERR count should be greater than 0")?;
        }
        options.end()?;
        Ok(Self { keys, end, count: Some(count), timeout_ms: None })
    }

    /// `args` is the whole command, which runs again when its client is woken.
    fn run<T: Queue>(self, db: &mut Writer, args: &[Bytes]) -> Outcome {
        for key in self.keys {
            if !db.tries(key) {
                continue;
            }
            let place = PopSource::before_pop(db, key, self.end);
            let popped = pop::<T>(db, key, self.end, self.count.unwrap_or(1))?;
            if popped.is_empty() {
                continue;
            }
            db.receipt = place.map(|place| place.receipt_of_pop(T::TYPE));
            return Ok(match self.count {
                Some(_) => array![key, Frame::Array(popped)],
                None => flatten(core::iter::once(key.into()).chain(popped)),
            });
        }
        db.wait(args, self.keys, T::TYPE, self.timeout_ms);
        Ok(Frame::NilArray)
    }
}

/// `BLPOP key ... timeout`, and likewise `BRPOP`, `BZPOPMIN` and `BZPOPMAX`
pub fn blocking_pop<T: Queue>(args: &[Bytes], end: End) -> Parsed<impl Update> {
    let last = args.len() - 1;
    let timeout_ms = Some(timeout(&args[last])?);
    let pop = PopFirst { keys: &args[1..last], end, count: None, timeout_ms };
    Ok(move |db: &mut Writer| pop.run::<T>(db, args))
}

/// `LMPOP numkeys key ... <LEFT|RIGHT> [COUNT count]`, and likewise `ZMPOP`
pub fn multi_pop<T: Queue>(args: &[Bytes]) -> Parsed<impl Update> {
    let pop = PopFirst::parse::<T>(&args[1..])?;
    Ok(move |db: &mut Writer| pop.run::<T>(db, args))
}

/// `BLMPOP timeout numkeys key ... <LEFT|RIGHT> [COUNT count]`, and likewise `BZMPOP`
pub fn blocking_multi_pop<T: Queue>(args: &[Bytes]) -> Parsed<impl Update> {
    let mut pop = PopFirst::parse::<T>(&args[2..])?;
    pop.timeout_ms = Some(timeout(&args[1])?);
    Ok(move |db: &mut Writer| pop.run::<T>(db, args))
}
