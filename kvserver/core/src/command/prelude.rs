//! What every file of commands uses: the shape of a command, and the parsers of arguments.
//!
//! A command is a function that parses its arguments and returns a closure that executes it. The
//! node that receives a request calls the function alone, so a malformed command never enters the
//! log. The table has checked the number of arguments before.

pub(crate) use alloc::borrow::ToOwned;
pub(crate) use alloc::boxed::Box;
pub(crate) use alloc::string::{String, ToString};
pub(crate) use alloc::vec::Vec;
use core::ops::{Deref, Range};

pub use bytes::Bytes;
pub(crate) use squall_resp::{Aggregate, parse_double};
pub use squall_resp::{Frame, Protocol, array, error, glob, parse_integer};

pub use super::LONG_COST;
pub(crate) use super::context::Reader;
pub use super::context::Writer;
pub use crate::host::{offload_if, paced};
pub(crate) use crate::store::Event;
pub(crate) use crate::store::types::{Contents, Type};
pub use crate::store::{Record, Setting};

/// A value, or the error reply.
pub type Parsed<T> = Result<T, Frame>;
pub type Outcome = Parsed<Frame>;

/// A parsed command that reads.
pub(crate) trait Query: FnOnce(Reader) -> Outcome {}
impl<F: FnOnce(Reader) -> Outcome> Query for F {}

/// A parsed command that writes.
pub(crate) trait Update: FnOnce(&mut Writer) -> Outcome {}
impl<F: FnOnce(&mut Writer) -> Outcome> Update for F {}

pub const SYNTAX_ERROR: Frame = Frame::error("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: Frame =
    Frame::error("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: Frame = Frame::error("ERR value is not a valid float");
pub(crate) const NO_SUCH_KEY: Frame = Frame::error("ERR no such key");
pub(crate) const OVERFLOW: Frame = Frame::error("ERR increment or decrement would overflow");
pub(crate) const WRONG_TYPE: Frame =
    Frame::error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const OUT_OF_MEMORY: Frame =
    Frame::error("OOM command not allowed when used memory > 'maxmemory'.");

/// Scanning or copying this many bytes takes too long for a fiber.
pub const LONG_BYTES: usize = 2 << 20;

/// Returns the error unless the condition holds. A literal is the text of the error.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $text:literal) => {
        $crate::ensure!($condition, $crate::command::prelude::error!($text))
    };
    ($condition:expr, $error:expr) => {{
        let holds: bool = $condition;
        if !holds {
            return Err($error);
        }
    }};
}
pub use ensure;

/// Matches a glob pattern, which can take the product of both lengths.
pub fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    offload_if(pattern.len() * text.len() >= LONG_BYTES, || glob::matches(pattern, text))
}

pub fn wrong_arity(name: &str) -> Frame {
    error!("ERR wrong number of arguments for '{name}' command")
}

/// Returns a command's name for an error message.
pub fn name(args: &[Bytes]) -> String {
    text(&args[0]).to_ascii_lowercase()
}

/// Returns the start of an argument for an error message.
pub fn text(argument: &[u8]) -> alloc::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(128)])
}

pub fn integer(argument: &[u8]) -> Parsed<i64> {
    parse_integer(argument).ok_or(NOT_AN_INTEGER)
}

pub fn double(argument: &[u8]) -> Parsed<f64> {
    parse_double(argument).ok_or(NOT_A_FLOAT)
}

/// Parses an integer from `min` on; anything else gets the reply `error`.
pub fn at_least(min: i64, argument: &[u8], error: &'static str) -> Parsed<usize> {
    let number = parse_integer(argument).filter(|number| *number >= min);
    Ok(number.ok_or(Frame::error(error))? as usize)
}

pub fn count(argument: &Bytes) -> Parsed<usize> {
    at_least(0, argument, "ERR value is out of range, must be positive")
}

/// Parses an integer that can be negated.
pub(crate) fn signed_count(argument: &[u8]) -> Parsed<i64> {
    let (number, max) = (integer(argument)?, i64::MAX);
    ensure!(number >= -max, "ERR value is out of range, value must between -{max} and {max}");
    Ok(number)
}

pub fn database_index(argument: &[u8]) -> Parsed<usize> {
    let (index, min, max) = (integer(argument)?, i32::MIN, i32::MAX);
    ensure!(
        i32::try_from(index).is_ok(),
        "ERR value is out of range, value must between {min} and {max}"
    );
    ensure!((0..crate::store::DATABASES as i64).contains(&index), "ERR DB index is out of range");
    Ok(index as usize)
}

/// Parses a timeout in milliseconds.
pub fn timeout_ms(argument: &[u8]) -> Parsed<u64> {
    let timeout = parse_integer(argument)
        .ok_or(Frame::error("ERR timeout is not an integer or out of range"))?;
    u64::try_from(timeout).map_err(|_| Frame::error("ERR timeout is negative"))
}

/// Returns the ranks from `start` to `stop` inclusive. Negative ones count from the end.
pub(crate) fn ranks(start: i64, stop: i64, len: usize) -> Range<usize> {
    let absolute = |index: i64| if index < 0 { index + len as i64 } else { index };
    let end = absolute(stop).saturating_add(1).clamp(0, len as i64);
    absolute(start).clamp(0, end) as usize..end as usize
}

/// An argument in upper case, to be compared with keywords. Empty if it is too long for one.
pub struct Keyword([u8; 32], usize);

pub fn keyword(argument: &[u8]) -> Keyword {
    let mut word = [0; 32];
    let length = word.get_mut(..argument.len()).map_or(0, |word| {
        word.copy_from_slice(argument);
        word.len()
    });
    word.make_ascii_uppercase();
    Keyword(word, length)
}

impl Deref for Keyword {
    type Target = str;

    fn deref(&self) -> &str {
        core::str::from_utf8(&self.0[..self.1]).unwrap_or_default()
    }
}

pub fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

/// The arguments that are left to parse.
pub struct Options<'a>(pub &'a [Bytes]);

impl<'a> Options<'a> {
    pub fn keyword(&mut self) -> Option<Keyword> {
        self.0.split_off_first().map(|argument| keyword(argument))
    }

    /// Takes the next argument if it is this keyword.
    pub fn flag(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|argument| is(argument, keyword))
            && self.0.split_off_first().is_some()
    }

    pub fn value(&mut self) -> Parsed<&'a Bytes> {
        self.0.split_off_first().ok_or(SYNTAX_ERROR)
    }

    pub fn values(&mut self, count: usize) -> Parsed<&'a [Bytes]> {
        self.0.split_off(..count).ok_or(SYNTAX_ERROR)
    }

    pub fn integer(&mut self) -> Parsed<i64> {
        integer(self.value()?)
    }

    /// Parses the two numbers of `LIMIT`.
    pub fn limit(&mut self) -> Parsed<(i64, i64)> {
        let numbers = self.values(2)?;
        Ok((integer(&numbers[0])?, integer(&numbers[1])?))
    }

    pub fn end(&self) -> Parsed<()> {
        ensure!(self.0.is_empty(), SYNTAX_ERROR);
        Ok(())
    }
}
