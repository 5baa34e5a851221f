//! The regular expressions of `ARGREP`: POSIX's extended syntax on bytes, with the escapes and
//! flags that Redis adds.
//!
//! This file parses them, so that syntax, errors and limits do not change with a library's version.
//! `regex-automata` matches, in a time that is linear in the value.

use alloc::borrow::Cow;

use regex_automata::{Input, meta};
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Hir, Look, Repetition};

use crate::command::prelude::*;

pub const TEXT_BYTES_MAX: usize = 2048;
/// An expression of this length nests little.
pub const SHORT_TEXT_BYTES_MAX: usize = 32;
const REPEATS_MAX: u32 = 255;
/// Bounds the recursion over groups and repetitions.
const DEPTH_MAX: usize = 100;

pub const TOO_COMPLEX: Frame = Frame::error("ERR invalid regular expression: Too complex");

fn invalid(reason: &str) -> Frame {
    error!("ERR invalid regular expression: {reason}")
}

/// Whether ASCII letters differ by their case.
#[derive(Clone, Copy, PartialEq)]
pub enum Case {
    Sensitive,
    Insensitive,
}

impl Case {
    pub fn fold(self, text: &[u8]) -> Cow<'_, [u8]> {
        if self == Self::Sensitive { text.into() } else { text.to_ascii_lowercase().into() }
    }
}

/// An expression, or a part of one.
pub struct Regex {
    hir: Hir,
    size: usize,
    depth: usize,
}

pub struct Matcher {
    regex: meta::Regex,
    cache: meta::Cache,
}

impl Matcher {
    pub fn is_match(&mut self, value: &[u8]) -> bool {
        self.regex.search_half_with(&mut self.cache, &Input::new(value).earliest(true)).is_some()
    }
}

impl Regex {
    pub fn parse(text: &[u8], case: Case) -> Parsed<Self> {
        ensure!(!text.is_empty(), "ERR regular expression is empty");
        let mut parser = Parser { rest: text, case, depth: 0, groups: 0, reference_max: None };
        let regex = parser.alternatives()?;
        match parser.reference_max {
            None => Ok(regex),
            Some(group) if group > parser.groups => Err(invalid("Invalid back reference")),
            Some(_) => Err(Frame::error("ERR regular expression backreferences are not supported")),
        }
    }

    /// Counts its atoms and operators, with each repetition written out.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The caller has bounded the size.
    pub fn compile(&self) -> Parsed<Matcher> {
        let config = meta::Config::new().utf8_empty(false).nfa_size_limit(None);
        let regex = meta::Builder::new().configure(config).build_from_hir(&self.hir);
        let regex = regex.map_err(|_| TOO_COMPLEX)?;
        Ok(Matcher { cache: regex.create_cache(), regex })
    }

    fn atom(hir: Hir) -> Self {
        Self { hir, size: 1, depth: 0 }
    }

    fn join(mut parts: Vec<Self>, join: fn(Vec<Hir>) -> Hir) -> Parsed<Self> {
        if parts.len() == 1 {
            return Ok(parts.remove(0));
        }
        let size = parts.iter().fold(1, |size: usize, part| size.saturating_add(part.size));
        let depth = 1 + parts.iter().map(|part| part.depth).max().unwrap_or(0);
        ensure!(depth <= DEPTH_MAX, TOO_COMPLEX);
        Ok(Self { hir: join(parts.into_iter().map(|part| part.hir).collect()), size, depth })
    }

    fn repeat(self, min: u32, max: Option<u32>) -> Parsed<Self> {
        ensure!(self.depth < DEPTH_MAX, TOO_COMPLEX);
        let copies = max.unwrap_or(min).max(1) as usize;
        let hir = Hir::repetition(Repetition { min, max, greedy: true, sub: Box::new(self.hir) });
        Ok(Self {
            hir,
            size: self.size.saturating_mul(copies).saturating_add(1),
            depth: self.depth + 1,
        })
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    case: Case,
    /// The number of open groups.
    depth: usize,
    groups: usize,
    /// The highest group that a back reference names.
    reference_max: Option<usize>,
}

impl Parser<'_> {
    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    /// Takes `prefix` if it is next.
    fn take(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Takes up to `digits_max` digits.
    fn number(&mut self, radix: u32, digits_max: usize) -> Option<u32> {
        let digits = self.rest.iter().map_while(|byte| char::from(*byte).to_digit(radix));
        let mut number = None;
        for digit in digits.take(digits_max) {
            number = Some(radix.saturating_mul(number.unwrap_or(0)).saturating_add(digit));
            self.next();
        }
        number
    }

    fn alternatives(&mut self) -> Parsed<Regex> {
        let mut alternatives = vec![self.sequence()?];
        while self.take(b"|") {
            alternatives.push(self.sequence()?);
        }
        Regex::join(alternatives, Hir::alternation)
    }

    fn sequence(&mut self) -> Parsed<Regex> {
        let mut parts = Vec::new();
        loop {
            let mut part = match self.rest {
                [] | [b'|', ..] => break,
                [b')', ..] if self.depth > 0 => break,
                // An operator without an operand repeats nothing.
                [b'*' | b'+' | b'?' | b'{', ..] => Regex::atom(Hir::empty()),
                [first, rest @ ..] => {
                    self.rest = rest;
                    self.operand(*first)?
                }
            };
            while let Some((min, max)) = self.repetition()? {
                part = part.repeat(min, max)?;
            }
            parts.push(part);
        }
        Regex::join(parts, Hir::concat)
    }

    /// Takes an operator such as `*`, and returns its bounds.
    fn repetition(&mut self) -> Parsed<Option<(u32, Option<u32>)>> {
        let bounds = match () {
            () if self.take(b"*") => (0, None),
            () if self.take(b"+") => (1, None),
            () if self.take(b"?") => (0, Some(1)),
            () if self.take(b"{") => self.bounds()?,
            () => return Ok(None),
        };
        // A lazy repetition accepts the same values.
        let is_doubled = !self.take(b"?") && matches!(self.rest, [b'*' | b'+', ..]);
        ensure!(!is_doubled, invalid("Invalid use of repetition operators"));
        Ok(Some(bounds))
    }

    fn bounds(&mut self) -> Parsed<(u32, Option<u32>)> {
        let malformed = || invalid("Invalid contents of {}");
        let min = self.number(10, usize::MAX);
        let has_comma = self.take(b",");
        let max = if has_comma { self.number(10, usize::MAX) } else { min };
        ensure!(max.is_none() || min <= max, malformed());
        ensure!(
            min.max(max) <= Some(REPEATS_MAX),
            invalid("Maximum repetition in {} larger than 255")
        );
        let end = self.next().ok_or_else(|| invalid("Missing '}'"))?;
        ensure!(end == b'}' && (min.is_some() || has_comma), malformed());
        Ok((min.unwrap_or(0), max))
    }

    fn operand(&mut self, first: u8) -> Parsed<Regex> {
        Ok(match first {
            b'(' => self.group()?,
            b'[' => self.bracket()?,
            b'\\' => self.escape()?,
            b'.' => self.class(ClassBytes::empty(), true),
            b'^' => Regex::atom(Hir::look(Look::Start)),
            b'$' => Regex::atom(Hir::look(Look::End)),
            byte => self.literal(byte),
        })
    }

    fn group(&mut self) -> Parsed<Regex> {
        let outer = (self.case, self.depth);
        ensure!(self.depth < DEPTH_MAX, TOO_COMPLEX);
        if !self.take(b"?") {
            self.groups += 1;
        } else if self.flags()? == b')' {
            // The flags hold up to the end of the enclosing group.
            return Ok(Regex::atom(Hir::empty()));
        }
        self.depth += 1;
        let inner = self.alternatives()?;
        ensure!(self.take(b")"), invalid("Missing ')'"));
        (self.case, self.depth) = outer;
        Ok(inner)
    }

    /// Applies the flags after `(?`, and returns the `:` or `)` that ends them.
    fn flags(&mut self) -> Parsed<u8> {
        let mut case = Case::Insensitive;
        loop {
            match self.next() {
                Some(b'i') => self.case = case,
                Some(b'-') => case = Case::Sensitive,
                // They do not change whether a value matches.
                Some(b'n' | b'r' | b'U') => {}
                Some(b'#') => self.rest = &self.rest[find(self.rest, b")")..],
                Some(end @ (b':' | b')')) => return Ok(end),
                _ => return Err(invalid("Invalid regexp")),
            }
        }
    }

    fn escape(&mut self) -> Parsed<Regex> {
        let look = |look| Ok(Regex::atom(Hir::look(look)));
        let letter = self.next().ok_or_else(|| invalid("Trailing backslash"))?;
        let byte = match letter {
            b'b' => {
                // In Redis both ends of a value are boundaries.
                let boundaries = [Look::WordAscii, Look::Start, Look::End].map(Hir::look);
                return Regex::join(boundaries.map(Regex::atom).into(), Hir::alternation);
            }
            b'B' => return look(Look::WordAsciiNegate),
            b'<' => return look(Look::WordStartAscii),
            b'>' => return look(Look::WordEndAscii),
            b'd' | b'D' => return Ok(self.class(bytes_where(u8::is_ascii_digit), letter == b'D')),
            b's' | b'S' => return Ok(self.class(bytes_where(is_space), letter == b'S')),
            b'w' | b'W' => return Ok(self.class(bytes_where(is_word), letter == b'W')),
            b'Q' => {
                let (quoted, rest) = self.rest.split_at(find(self.rest, b"\\E"));
                self.rest = rest.get(2..).unwrap_or_default();
                let literals = quoted.iter().map(|byte| self.literal(*byte));
                return Regex::join(literals.collect(), Hir::concat);
            }
            b'x' => return self.hexadecimal(),
            b'0'..=b'9' => {
                self.reference_max = self.reference_max.max(Some(usize::from(letter - b'0')));
                letter
            }
            b'a' => 0x07,
            b'e' => 0x1b,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            other => other,
        };
        Ok(self.literal(byte))
    }

    /// Parses what follows `\x`: up to two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Parsed<Regex> {
        let has_braces = self.take(b"{");
        let code = self.number(16, if has_braces { usize::MAX } else { 2 }).unwrap_or(0);
        ensure!(!has_braces || self.take(b"}"), invalid("Missing '}'"));
        Ok(u8::try_from(code).map_or(Regex::atom(Hir::fail()), |byte| self.literal(byte)))
    }

    /// Parses what follows `[`. A backslash has no meaning there.
    fn bracket(&mut self) -> Parsed<Regex> {
        let bad_range = || invalid("Invalid character range");
        let is_negated = self.take(b"^");
        let mut class = ClassBytes::empty();
        loop {
            let is_first = class.ranges().is_empty();
            let (members, length) = match *self.rest {
                [] => return Err(invalid("Missing ']'")),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ..] if high != b']' => {
                    ensure!(low <= high, bad_range());
                    (ClassBytes::new([ClassBytesRange::new(low, high)]), 3)
                }
                [b'[', b'.' | b'=', ..] => return Err(invalid("Unknown collating element")),
                [b'[', b':', ref rest @ ..] => {
                    let name = &rest[..find(rest, b":]")];
                    let members = named_class(name).filter(|_| name.len() < rest.len());
                    let members = members.ok_or_else(|| invalid("Unknown character class name"))?;
                    (members, name.len() + "[::]".len())
                }
                [b'-', next, ..] if !is_first && next != b']' => return Err(bad_range()),
                [byte, ..] => (ClassBytes::new([ClassBytesRange::new(byte, byte)]), 1),
            };
            class.union(&members);
            self.rest = &self.rest[length..];
        }
        self.next();
        Ok(self.class(class, is_negated))
    }

    fn literal(&self, byte: u8) -> Regex {
        self.class(ClassBytes::new([ClassBytesRange::new(byte, byte)]), false)
    }

    fn class(&self, mut class: ClassBytes, is_negated: bool) -> Regex {
        if self.case == Case::Insensitive {
            class.case_fold_simple();
        }
        if is_negated {
            class.negate();
        }
        Regex::atom(Hir::class(Class::Bytes(class)))
    }
}

/// Returns the offset of `end`, or without it the length of `text`.
fn find(text: &[u8], end: &[u8]) -> usize {
    memchr::memmem::find(text, end).unwrap_or(text.len())
}

fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn bytes_where(is_member: fn(&u8) -> bool) -> ClassBytes {
    ClassBytes::new((0..0x80).filter(is_member).map(|byte| ClassBytesRange::new(byte, byte)))
}

fn named_class(name: &[u8]) -> Option<ClassBytes> {
    Some(bytes_where(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => is_space,
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    }))
}
