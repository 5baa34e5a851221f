//! Matches Lua patterns. Unlike the matcher in C, it counts steps and bounds its recursion.
//!
//! It backtracks as `lstrlib.c` does. An *item* is the part of a pattern that matches one byte: a
//! literal, `.`, a class such as `%a`, or a set in brackets. `string.rs` is the only caller.

use std::ops::{Range, RangeInclusive};

use mlua::Result;

use crate::meter::STEP_BYTES;
use crate::native::{Context, raise};

const CAPTURES_MAX: usize = 32;
const DEPTH_MAX: usize = 1000;
/// Steps that are charged together.
const BATCH_STEPS: usize = 1024;
/// The cost of one element of a pattern, apart from the bytes that it compares.
const ELEMENT_STEPS: usize = 2;

/// The offset in the text at which the whole match ends, if there is one.
type MatchEnd = Result<Option<usize>>;
/// The number of bytes that one element of the pattern matches, if it does.
type MatchLength = Result<Option<usize>>;

/// What a `^` at the start of a pattern means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caret {
    Anchor,
    /// As in `string.gmatch`.
    Literal,
}

/// With offsets in the text.
#[derive(Clone)]
pub(super) enum Capture {
    /// A `(` whose `)` has not matched yet.
    Open(usize),
    /// A `()`.
    Position(usize),
    Text(Range<usize>),
}

pub(super) struct Matcher<'a> {
    pub context: Context<'a>,
    pub text: &'a [u8],
    /// The captures of the latest search, in the order of their opening parentheses.
    pub captures: Vec<Capture>,
    pub is_anchored: bool,
    /// Without its anchor.
    pattern: &'a [u8],
    /// The byte with which every match begins, if a search may skip to it.
    first_literal: Option<u8>,
    /// Spent, but not charged yet.
    pending_steps: usize,
}

impl<'a> Matcher<'a> {
    pub fn new(context: Context<'a>, text: &'a [u8], pattern: &'a [u8], caret: Caret) -> Self {
        // In Lua 5.1 a NUL ends the pattern. The search for it costs a step for each byte.
        let end = memchr::memchr(0, pattern).unwrap_or(pattern.len());
        let is_anchored = caret == Caret::Anchor && pattern.starts_with(b"^");
        let start = if is_anchored { 1 } else { 0 };
        let pattern = &pattern[start..end];
        let first_literal = match pattern {
            _ if is_anchored || !context.shared.dialect.has_shortcuts() => None,
            [] | [b'(' | b')' | b'%' | b'.' | b'[' | b'$', ..] | [_, b'*' | b'?' | b'-', ..] => {
                None
            }
            [literal, ..] => Some(*literal),
        };
        Self {
            context,
            text,
            captures: Vec::new(),
            is_anchored,
            pattern,
            first_literal,
            pending_steps: end,
        }
    }

    /// Finds the first match that starts at `from` or later.
    pub fn search(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        // A long pattern may have filled a batch already.
        self.spend(0)?;
        let mut found = None;
        let mut start = from;
        while start <= self.text.len() {
            start = self.skip_to_literal(start);
            self.captures.clear();
            found = self.end_of_match(start, self.pattern, 0)?.map(|end| start..end);
            if found.is_some() || self.is_anchored {
                break;
            }
            start += 1;
        }
        self.charge_pending()?;
        Ok(found)
    }

    /// Skips the text that lacks the byte with which every match begins.
    #[inline]
    fn skip_to_literal(&mut self, start: usize) -> usize {
        let Some(literal) = self.first_literal else { return start };
        let rest = &self.text[start..];
        let distance = memchr::memchr(literal, rest).unwrap_or(rest.len());
        self.pending_steps += distance / STEP_BYTES;
        start + distance
    }

    fn spend(&mut self, steps: usize) -> Result<()> {
        self.pending_steps += steps;
        if self.pending_steps < BATCH_STEPS { Ok(()) } else { self.charge_pending() }
    }

    fn charge_pending(&mut self) -> Result<()> {
        self.context.charge(std::mem::take(&mut self.pending_steps))
    }

    /// Matches all of `pattern` at `at`. An element that may backtrack matches the rest itself.
    fn end_of_match(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> MatchEnd {
        if depth > DEPTH_MAX {
            return raise("pattern too complex");
        }
        let depth = depth + 1;
        loop {
            self.spend(ELEMENT_STEPS)?;
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open_capture(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open_capture(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close_capture(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return raise("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_item(&pattern[2..])?;
                    (self.is_frontier(at, set)?.then_some(0), rest)
                }
                [b'%', b'f', ..] => return raise("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match split_item(pattern)? {
                    (item, [b'?', rest @ ..]) => {
                        return self.longest(at, item, 0..=1, rest, depth);
                    }
                    (item, [b'*', rest @ ..]) => {
                        return self.longest(at, item, 0..=usize::MAX, rest, depth);
                    }
                    (item, [b'+', rest @ ..]) => {
                        return self.longest(at, item, 1..=usize::MAX, rest, depth);
                    }
                    (item, [b'-', rest @ ..]) => return self.shortest(at, item, rest, depth),
                    (item, rest) => (self.item_matches(at, item)?.then_some(1), rest),
                },
            };
            let Some(length) = length else { return Ok(None) };
            at += length;
            pattern = rest;
        }
    }

    /// `%f[set]`: whether the text enters the set here. Beyond its ends it counts as NUL.
    fn is_frontier(&mut self, at: usize, set: &[u8]) -> Result<bool> {
        self.spend(set.len())?;
        let previous = if at == 0 { 0 } else { self.text[at - 1] };
        let current = self.text.get(at).copied().unwrap_or(0);
        Ok(!item_has(set, previous) && item_has(set, current))
    }

    fn item_matches(&mut self, at: usize, item: &[u8]) -> Result<bool> {
        self.spend(item.len().div_ceil(2))?;
        Ok(self.text.get(at).is_some_and(|&byte| item_has(item, byte)))
    }

    /// `?`, `*` and `+`: repeats `item` as often as `rest` allows.
    fn longest(
        &mut self,
        at: usize,
        item: &[u8],
        counts: RangeInclusive<usize>,
        rest: &[u8],
        depth: usize,
    ) -> MatchEnd {
        let mut count = 0;
        while count < *counts.end() && self.item_matches(at + count, item)? {
            count += 1;
        }
        for count in (*counts.start()..=count).rev() {
            if let Some(end) = self.end_of_match(at + count, rest, depth)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// `-`: repeats `item` as rarely as `rest` allows.
    fn shortest(&mut self, mut at: usize, item: &[u8], rest: &[u8], depth: usize) -> MatchEnd {
        self.spend(item.len())?;
        loop {
            let end = self.end_of_match(at, rest, depth)?;
            if end.is_some() || !self.item_matches(at, item)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open_capture(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> MatchEnd {
        if self.captures.len() == CAPTURES_MAX {
            return raise("too many captures");
        }
        self.captures.push(capture);
        let end = self.end_of_match(at, rest, depth)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    /// Ends the innermost open capture.
    fn close_capture(&mut self, at: usize, rest: &[u8], depth: usize) -> MatchEnd {
        for index in (0..self.captures.len()).rev() {
            if let Capture::Open(start) = self.captures[index] {
                self.captures[index] = Capture::Text(start..at);
                let end = self.end_of_match(at, rest, depth)?;
                if end.is_none() {
                    self.captures[index] = Capture::Open(start);
                }
                return Ok(end);
            }
        }
        raise("invalid pattern capture")
    }

    /// `%bxy`: matches from `open` to the `close` that balances it.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> MatchLength {
        let Some(inside) = self.text[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut level = 1usize;
        for (offset, &byte) in inside.iter().enumerate() {
            if byte == close {
                level -= 1;
                if level == 0 {
                    self.spend(offset)?;
                    // With both delimiters.
                    return Ok(Some(offset + 2));
                }
            } else if byte == open {
                level += 1;
            }
        }
        self.spend(inside.len())?;
        Ok(None)
    }

    /// `%1` to `%9`: matches the text of a capture again. `%0` is an error.
    fn back_reference(&mut self, at: usize, digit: u8) -> MatchLength {
        let index = digit.checked_sub(b'1').map(usize::from);
        match index.and_then(|index| self.captures.get(index)).cloned() {
            Some(Capture::Text(range)) => {
                self.spend(range.len())?;
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => raise("invalid capture index"),
        }
    }
}

/// Splits off the first item of a pattern that is not empty.
#[inline]
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let mut end = match pattern {
        [b'%'] => return raise("malformed pattern (ends with '%')"),
        [b'%', ..] => return Ok(pattern.split_at(2)),
        [b'[', b'^', ..] => 2,
        [b'[', ..] => 1,
        _ => return Ok(pattern.split_at(1)),
    };
    // The first member of a set may be `]`, so each round skips one before it looks for the end.
    while let Some(&byte) = pattern.get(end) {
        end += if byte == b'%' { 2 } else { 1 };
        if pattern.get(end) == Some(&b']') {
            return Ok(pattern.split_at(end + 1));
        }
    }
    raise("malformed pattern (missing ']')")
}

#[inline]
fn item_has(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => class_has(*class, byte),
        [b'[', b'^', set @ .., _] => !set_has(set, byte),
        [b'[', set @ .., _] => set_has(set, byte),
        _ => item == [byte],
    }
}

fn set_has(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (has, rest) = match set {
            [] => return false,
            [b'%', class, rest @ ..] => (class_has(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if has {
            return true;
        }
        set = rest;
    }
}

/// Uses the C locale. An upper-case class is the complement, and any other byte stands for itself.
#[inline]
fn class_has(class: u8, byte: u8) -> bool {
    let has = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    if class.is_ascii_uppercase() { !has } else { has }
}
