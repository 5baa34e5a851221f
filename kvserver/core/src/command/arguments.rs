//! Parses the arguments of commands: numbers, keywords and lists of options.

use core::ops::{Deref, Range};

use bytes::Bytes;
use squall_resp::{Frame, error, parse_double, parse_integer};

use super::errors::*;
use super::prelude::Parsed;
use crate::store::DATABASES;

const KEYWORD_BYTES_MAX: usize = 32;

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

/// Parses an integer from 0 on.
pub fn count(argument: &Bytes) -> Parsed<usize> {
    at_least(0, argument, "ERR value is out of range, must be positive")
}

/// Parses an integer that can be negated.
pub(crate) fn signed_count(argument: &[u8]) -> Parsed<i64> {
    let number = integer(argument)?;
    let max = i64::MAX;
    ensure!(number >= -max, "ERR value is out of range, value must between -{max} and {max}");
    Ok(number)
}

pub fn database_index(argument: &[u8]) -> Parsed<usize> {
    let index = integer(argument)?;
    ensure!(
        i32::try_from(index).is_ok(),
        error!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX)
    );
    ensure!((0..DATABASES as i64).contains(&index), "ERR DB index is out of range");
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
pub struct Keyword {
    bytes: [u8; KEYWORD_BYTES_MAX],
    length: usize,
}

pub fn keyword(argument: &[u8]) -> Keyword {
    let length = if argument.len() <= KEYWORD_BYTES_MAX { argument.len() } else { 0 };
    let mut bytes = [0; KEYWORD_BYTES_MAX];
    bytes[..length].copy_from_slice(&argument[..length]);
    bytes.make_ascii_uppercase();
    Keyword { bytes, length }
}

impl Deref for Keyword {
    type Target = str;

    fn deref(&self) -> &str {
        core::str::from_utf8(&self.bytes[..self.length]).unwrap_or_default()
    }
}

/// Compares an argument with a keyword, in any case.
pub fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Returns the value of the keyword that an argument is.
pub(crate) fn one_of<T, const N: usize>(argument: &[u8], choices: [(&str, T); N]) -> Parsed<T> {
    let chosen = choices.into_iter().find(|(keyword, _)| is(argument, keyword));
    chosen.map(|(_, value)| value).ok_or(SYNTAX_ERROR)
}

/// Returns the arguments from `first` on in pairs, such as a field and its value.
pub(crate) fn pairs_from(first: usize, args: &[Bytes]) -> Parsed<&[[Bytes; 2]]> {
    let (pairs, odd) = args[first..].as_chunks();
    ensure!(odd.is_empty(), wrong_arity(&name(args)));
    Ok(pairs)
}

/// Many options take 0 for no limit.
pub(crate) fn unlimited_if_zero(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// `LIMIT offset count`. Commands differ in what a negative offset means.
#[derive(Clone, Copy)]
pub(crate) struct Page {
    pub offset: i64,
    /// A negative one is unlimited.
    pub count: i64,
}

impl Page {
    pub const ALL: Self = Self { offset: 0, count: -1 };

    pub fn len_max(self) -> usize {
        usize::try_from(self.count).unwrap_or(usize::MAX)
    }
}

impl Default for Page {
    fn default() -> Self {
        Self::ALL
    }
}

/// The arguments that are left to parse. Taking more than there are is a syntax error.
pub struct Options<'a>(pub &'a [Bytes]);

impl<'a> Options<'a> {
    /// Takes the next argument, to be matched against keywords.
    pub fn keyword(&mut self) -> Option<Keyword> {
        self.0.split_off_first().map(|argument| keyword(argument))
    }

    /// Takes the next argument if it is this keyword.
    pub fn flag(&mut self, keyword: &str) -> bool {
        let is_next = self.0.first().is_some_and(|argument| is(argument, keyword));
        if is_next {
            self.0 = &self.0[1..];
        }
        is_next
    }

    /// Takes the next argument if it is one of these keywords, and returns that keyword.
    pub(crate) fn any_flag<'k>(&mut self, keywords: &[&'k str]) -> Option<&'k str> {
        let (next, rest) = self.0.split_first()?;
        let keyword = keywords.iter().find(|keyword| is(next, keyword))?;
        self.0 = rest;
        Some(keyword)
    }

    pub fn value(&mut self) -> Parsed<&'a Bytes> {
        self.0.split_off_first().ok_or(SYNTAX_ERROR)
    }

    pub fn values(&mut self, count: usize) -> Parsed<&'a [Bytes]> {
        self.0.split_off(..count).ok_or(SYNTAX_ERROR)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Parsed<&'a [Bytes; N]> {
        let (values, rest) = self.0.split_first_chunk().ok_or(SYNTAX_ERROR)?;
        self.0 = rest;
        Ok(values)
    }

    pub fn integer(&mut self) -> Parsed<i64> {
        integer(self.value()?)
    }

    /// Parses the two numbers of `LIMIT`.
    pub(crate) fn page(&mut self) -> Parsed<Page> {
        let [offset, count] = self.array()?;
        Ok(Page { offset: integer(offset)?, count: integer(count)? })
    }

    /// Returns what is left, without taking it.
    pub fn rest(&self) -> &'a [Bytes] {
        self.0
    }

    /// Refuses arguments that are left.
    pub fn end(&self) -> Parsed<()> {
        ensure!(self.0.is_empty(), SYNTAX_ERROR);
        Ok(())
    }
}
