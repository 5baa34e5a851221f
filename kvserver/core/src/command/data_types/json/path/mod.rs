//! JSONPath as Redis 8 has it, and its older syntax.
//!
//! The dialect differs from RFC 9535 in its syntax and in its results, so no crate computes the
//! same. `parse.rs` reads a path, `select.rs` finds its values, and `filter.rs` tests a value.
//! `pattern.rs` has the regular expressions of `=~`.

mod filter;
mod parse;
mod pattern;
mod select;

use alloc::borrow::Cow;

pub(super) use self::filter::{Numbers, are_equal};
pub(super) use self::select::Match;
use crate::command::prelude::*;

/// A path as a client has sent it. As in Redis, a command parses it only if the key exists.
#[derive(Clone, Copy)]
pub(super) struct PathText<'a>(pub &'a [u8]);

impl<'a> PathText<'a> {
    /// What a command without a path uses.
    pub const DEFAULT: Self = Self(b".");

    /// Takes an optional argument.
    pub fn or_default(argument: Option<&'a Bytes>) -> Self {
        argument.map_or(Self::DEFAULT, |text| Self(text))
    }

    /// Whether it has the older syntax, with which a command replies for one value.
    pub fn is_legacy(self) -> bool {
        !matches!(self.0, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub fn is_root(self) -> bool {
        matches!(self.0, b"$" | b".")
    }

    pub fn parse(self) -> Parsed<Path<'a>> {
        parse::parse(self)
    }
}

/// Each segment selects items of the values that the one before has selected.
#[derive(Default)]
pub(super) struct Path<'a> {
    segments: Vec<Segment<'a>>,
}

struct Segment<'a> {
    /// It follows `..`, and so also applies to all values within.
    descends: bool,
    selector: Selector<'a>,
}

enum Selector<'a> {
    Name(Cow<'a, [u8]>),
    /// Several names.
    Names(Vec<Cow<'a, [u8]>>),
    /// A negative index counts from the end.
    Indexes(Vec<i64>),
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    All,
    Filter(Condition<'a>),
}

enum Condition<'a> {
    Any(Vec<Condition<'a>>),
    All(Vec<Condition<'a>>),
    Exists(Term<'a>),
    Compare(Term<'a>, Operator, Term<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Less,
    LessOrEqual,
    Equal,
    Unequal,
    GreaterOrEqual,
    Greater,
    Matches,
}

enum Term<'a> {
    /// A path from `@`, the value that the filter tests.
    Relative(Path<'a>),
    Absolute(Path<'a>),
    String(Cow<'a, [u8]>),
    /// A number, a boolean or null.
    Constant(crate::store::types::json::Node<'static>),
}

/// What a path that names one place ends with.
pub(super) enum Ending<'a> {
    /// The member with this name, of the object at that path.
    Member(Path<'a>, Cow<'a, [u8]>),
    Index(Path<'a>),
}

impl<'a> Path<'a> {
    /// Returns `None` if it may select several values, or selects the root.
    pub fn into_ending(mut self) -> Option<Ending<'a>> {
        let is_single = |segment: &Segment| match &segment.selector {
            Selector::Name(_) => !segment.descends,
            Selector::Indexes(indexes) => !segment.descends && indexes.len() == 1,
            _ => false,
        };
        if !self.segments.iter().all(is_single) {
            return None;
        }
        match self.segments.pop_if(|last| matches!(last.selector, Selector::Name(_))) {
            Some(Segment { selector: Selector::Name(name), .. }) => {
                Some(Ending::Member(self, name))
            }
            _ => (!self.segments.is_empty()).then_some(Ending::Index(self)),
        }
    }
}
