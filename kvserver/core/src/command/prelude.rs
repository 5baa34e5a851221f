//! What every file of commands uses: the shape of a command, parsers and common errors.
//!
//! A command is a function that parses its arguments and returns a closure that executes it. The
//! node that receives a request calls the function alone, so a malformed command never enters the
//! log. The table has checked the number of arguments before; `args[0]` is the command's name.
//!
//! ```text
//! /// `GETBIT key offset`
//! pub fn getbit(args: &[Bytes]) -> Parsed<impl Query> {
//!     let offset = parse_offset(&args[2])?;
//!     Ok(move |db: Reader| Ok(bit(db.bytes(&args[1])?, offset).into()))
//! }
//! ```
//!
//! A command that writes returns `impl Update`, whose closure takes `&mut Writer`. An error undoes
//! nothing, so a command makes all its checks before its first change.

pub(crate) use alloc::borrow::ToOwned;
pub(crate) use alloc::boxed::Box;
pub(crate) use alloc::string::{String, ToString};
pub(crate) use alloc::vec::Vec;

pub use bytes::Bytes;
pub(crate) use squall_api::features::SAFEGUARDS;
pub(crate) use squall_resp::{Aggregate, parse_double};
pub use squall_resp::{Frame, Protocol, array, error, glob, parse_integer};

pub use super::LONG_COST;
pub use super::arguments::*;
pub(crate) use super::context::Reader;
pub use super::context::Writer;
pub use super::errors::*;
pub use crate::host::{offload_if, paced};
pub(crate) use crate::store::Event;
pub(crate) use crate::store::types::{Contents, Type};
pub use crate::store::{AnySetting, Record, Setting};

/// A value, or the error reply.
pub type Parsed<T> = Result<T, Frame>;
pub type Outcome = Parsed<Frame>;

/// A parsed command that reads.
pub(crate) trait Query: FnOnce(Reader) -> Outcome {}
impl<F: FnOnce(Reader) -> Outcome> Query for F {}

/// A parsed command that writes.
pub(crate) trait Update: FnOnce(&mut Writer) -> Outcome {}
impl<F: FnOnce(&mut Writer) -> Outcome> Update for F {}

/// Scanning or copying this many bytes takes too long for a fiber.
pub const LONG_BYTES: usize = 2 << 20;

/// Matches a glob pattern, which can take the product of both lengths.
pub fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    offload_if(pattern.len() * text.len() >= LONG_BYTES, || glob::matches(pattern, text))
}

/// Calls `change` with each item, and counts the calls that return true.
#[inline]
pub(crate) fn count_changes<I: IntoIterator>(
    items: I,
    mut change: impl FnMut(I::Item) -> bool,
) -> usize {
    let mut count = 0;
    for item in items {
        count += usize::from(change(item));
    }
    count
}
