//! Matches Lua patterns. Unlike the matcher in C, it counts steps and bounds its recursion.

use std::ops::Range;

use mlua::Result;

use crate::native::{Context, fail};

const CAPTURES_MAX: usize = 32;
const DEPTH_MAX: usize = 1000;
/// Steps that are charged together.
const BATCH_STEPS: usize = 1024;

/// The end or the length of a match, if there is one.
type Matched = Result<Option<usize>>;

#[derive(Clone)]
pub(super) enum Capture {
    Open(usize),
    Position(usize),
    Text(Range<usize>),
}

pub(super) struct Matcher<'a> {
    pub context: Context<'a>,
    pub text: &'a [u8],
    pub captures: Vec<Capture>,
    pub is_anchored: bool,
    pattern: &'a [u8],
    steps: usize,
}

impl<'a> Matcher<'a> {
    pub fn new(context: Context<'a>, text: &'a [u8], pattern: &'a [u8], may_anchor: bool) -> Self {
        // In Lua 5.1 a NUL ends the pattern.
        let end = memchr::memchr(0, pattern).unwrap_or(pattern.len());
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        let pattern = &pattern[is_anchored.into()..end];
        Self { context, text, captures: Vec::new(), is_anchored, pattern, steps: end }
    }

    /// Finds the first match that starts at `from` or later.
    pub fn search(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let mut found = None;
        self.spend(0)?;
        for start in from..=self.text.len() {
            self.captures.clear();
            found = self.end_of_match(start, self.pattern, 0)?.map(|end| start..end);
            if found.is_some() || self.is_anchored {
                break;
            }
        }
        self.context.charge(std::mem::take(&mut self.steps)).map(|()| found)
    }

    fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        if self.steps < BATCH_STEPS {
            Ok(())
        } else {
            self.context.charge(std::mem::take(&mut self.steps))
        }
    }

    fn end_of_match(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Matched {
        if depth > DEPTH_MAX {
            return fail("pattern too complex");
        }
        let depth = depth + 1;
        loop {
            self.spend(2)?;
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return fail("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_item(&pattern[2..])?;
                    self.spend(set.len())?;
                    let is_in = |at: usize| item_has(set, self.text.get(at).copied().unwrap_or(0));
                    ((!is_in(at.wrapping_sub(1)) && is_in(at)).then_some(0), rest)
                }
                [b'%', b'f', ..] => return fail("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match split_item(pattern)? {
                    (item, [b'?', rest @ ..]) => {
                        return self.longest(at, item, (0, 1), rest, depth);
                    }
                    (item, [b'*', rest @ ..]) => {
                        return self.longest(at, item, (0, usize::MAX), rest, depth);
                    }
                    (item, [b'+', rest @ ..]) => {
                        return self.longest(at, item, (1, usize::MAX), rest, depth);
                    }
                    (item, [b'-', rest @ ..]) => return self.shortest(at, item, rest, depth),
                    (item, rest) => (self.has(at, item)?.then_some(1), rest),
                },
            };
            let Some(length) = length else { return Ok(None) };
            (at, pattern) = (at + length, rest);
        }
    }

    fn has(&mut self, at: usize, item: &[u8]) -> Result<bool> {
        self.spend(item.len().div_ceil(2))?;
        Ok(self.text.get(at).is_some_and(|&byte| item_has(item, byte)))
    }

    fn longest(
        &mut self,
        at: usize,
        item: &[u8],
        (min, max): (usize, usize),
        rest: &[u8],
        depth: usize,
    ) -> Matched {
        let mut count = 0;
        while count < max && self.has(at + count, item)? {
            count += 1;
        }
        for count in (min..=count).rev() {
            if let Some(end) = self.end_of_match(at + count, rest, depth)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, item: &[u8], rest: &[u8], depth: usize) -> Matched {
        self.spend(item.len())?;
        loop {
            let end = self.end_of_match(at, rest, depth)?;
            if end.is_some() || !self.has(at, item)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return fail("too many captures");
        }
        self.captures.push(capture);
        let end = self.end_of_match(at, rest, depth)?;
        self.captures.pop_if(|_| end.is_none());
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Matched {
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
        fail("invalid pattern capture")
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Matched {
        let Some(rest) = self.text[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut level = 1;
        let end = rest.iter().position(|&byte| {
            level += if byte == close { -1 } else { i64::from(byte == open) };
            level == 0
        });
        self.spend(end.unwrap_or(rest.len())).map(|()| end.map(|end| end + 2))
    }

    fn back_reference(&mut self, at: usize, digit: u8) -> Matched {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))).cloned() {
            Some(Capture::Text(range)) => {
                self.spend(range.len())?;
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => fail("invalid capture index"),
        }
    }
}

/// Splits off the part of a non-empty pattern that matches one byte.
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let mut end = match pattern {
        [b'%'] => return fail("malformed pattern (ends with '%')"),
        [b'%', ..] => return Ok(pattern.split_at(2)),
        [b'[', b'^', ..] => 2,
        [b'[', ..] => 1,
        _ => return Ok(pattern.split_at(1)),
    };
    while let Some(&byte) = pattern.get(end) {
        end += if byte == b'%' { 2 } else { 1 };
        if pattern.get(end) == Some(&b']') {
            return Ok(pattern.split_at(end + 1));
        }
    }
    fail("malformed pattern (missing ']')")
}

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
    let mut found = false;
    while !found {
        (found, set) = match set {
            [] => break,
            [b'%', class, rest @ ..] => (class_has(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
    }
    found
}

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
    has == class.is_ascii_lowercase()
}
