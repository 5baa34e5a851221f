//! What the commands of lists, sets, hashes, sorted sets and streams share.

mod compact;
mod pop;
mod random;
mod scan;

pub use compact::Compact;
pub use pop::{
    Queue, TIMEOUT_MS_END, blocking_multi_pop, blocking_pop, flatten, multi_pop, pop, timeout,
};
pub use random::random;
pub use scan::{Scan, scan};

use crate::command::prelude::*;
use crate::store::types::Typed;

/// The most that one command may produce by repeating what is stored.
pub const REPEATED_BYTES_MAX: usize = 512 << 20;
pub const TOO_LARGE: Frame =
    Frame::error("ERR value is out of range: the result would exceed 512 MiB");

/// `LLEN key`, `SCARD key`, `HLEN key`, `ZCARD key` and `XLEN key`
pub fn len<T: Typed>(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.get::<T>(&args[1])?.len().into()))
}

/// Makes a command that reads the collection of `key`, or an empty one.
pub fn read<T: Typed>(key: &[u8], reply: impl FnOnce(&T) -> Frame) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(reply(&*db.get(key)?)))
}

/// Makes a command that changes the collection of `key`, or an empty one. A change publishes the
/// keyspace event `event`.
pub fn edit<T: Typed>(
    key: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut T) -> Outcome,
) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| db.edit(key, event, change)?)
}

/// Replies with pairs: nested in RESP3, flat in RESP2.
pub fn pairs<'a>(
    protocol: Protocol,
    pairs: impl Iterator<Item = (&'a [u8], impl Into<Frame>)>,
) -> Frame {
    let pairs = pairs.map(|(member, value)| [member.into(), value.into()]);
    match protocol {
        Protocol::Resp2 => Frame::array(pairs.flatten()),
        Protocol::Resp3 => Frame::array(pairs.map(Frame::array)),
    }
}
