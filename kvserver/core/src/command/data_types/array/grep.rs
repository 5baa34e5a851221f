//! `ARGREP`: searches the values in a range of an array.

use alloc::borrow::Cow;
use core::convert::identity;

use memchr::memmem::Finder;

use super::index::{self, Walk};
use super::regex::{self, Case, Matcher, Regex};
use super::{pair_reply, parse_limit};
use crate::command::prelude::*;
use crate::store::types::Array;

const PREDICATES_MAX: usize = 250;
/// Bounds the sum of the [sizes](Regex::size) of one command's regular expressions.
const REGEX_SIZE_MAX: usize = 1 << 16;
/// Bounds the time of one search: the bytes that it reads, times the weight of its predicates.
const STEPS_MAX: usize = 1 << 32;
/// The steps for each atom of a regular expression and each byte, if no automaton can be cached.
const ATOM_STEPS: usize = 8;
/// A search of up to this many steps is short enough for a fiber.
const SHORT_STEPS_MAX: usize = 1 << 16;
/// What a value costs besides its bytes, and what compiling costs, as bytes to read.
const VALUE_BYTES: usize = 8;
const COMPILATION_BYTES: usize = 256;

/// A bound of the range.
#[derive(Clone, Copy)]
enum Bound {
    Index(u64),
    Highest,
}

impl Bound {
    fn parse(argument: &[u8]) -> Parsed<Self> {
        match argument {
            b"-" => Ok(Self::Index(0)),
            b"+" => Ok(Self::Highest),
            _ => index::parse(argument).map(Self::Index),
        }
    }

    fn resolve(self, array: &Array) -> u64 {
        match self {
            Self::Index(index) => index,
            Self::Highest => array.span().saturating_sub(1),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Exact,
    Match,
    Glob,
    Regex,
}

/// A parsed predicate. Without regard to case, its text is in lower case.
enum Predicate<'a> {
    Exact(Cow<'a, [u8]>),
    Match(Cow<'a, [u8]>),
    Glob(Cow<'a, [u8]>),
    Regex(Regex),
}

/// A predicate that is ready to run.
enum Test<'a> {
    Exact(&'a [u8]),
    Match(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(Box<Matcher>),
}

impl<'a> Predicate<'a> {
    fn parse(kind: Kind, text: &'a [u8], case: Case) -> Parsed<Self> {
        Ok(match kind {
            Kind::Exact => Self::Exact(case.fold(text)),
            Kind::Match => Self::Match(case.fold(text)),
            Kind::Glob => Self::Glob(case.fold(text)),
            Kind::Regex => Self::Regex(Regex::parse(text, case)?),
        })
    }

    /// Bounds the steps for each byte of a value.
    fn weight(&self) -> usize {
        match self {
            Self::Exact(_) | Self::Match(_) => 1,
            Self::Glob(pattern) => 1 + pattern.len() / VALUE_BYTES,
            Self::Regex(regex) => regex.size() * ATOM_STEPS,
        }
    }

    fn compile(&self) -> Parsed<Test<'_>> {
        Ok(match self {
            Self::Exact(text) => Test::Exact(text),
            Self::Match(text) => Test::Match(Box::new(Finder::new(&text[..]))),
            Self::Glob(pattern) => Test::Glob(pattern),
            Self::Regex(regex) => Test::Regex(Box::new(regex.compile()?)),
        })
    }
}

impl Test<'_> {
    /// A regular expression handles case itself, because `(?-i)` can restore it.
    fn accepts(&mut self, value: &[u8], folded: &[u8]) -> bool {
        match self {
            Self::Exact(text) => *text == folded,
            Self::Match(finder) => finder.find(folded).is_some(),
            // In Redis not even `*` matches an empty value.
            Self::Glob(pattern) if value.is_empty() => pattern.is_empty(),
            Self::Glob(pattern) => glob::matches(pattern, folded),
            Self::Regex(matcher) => matcher.is_match(value),
        }
    }
}

struct Search<'a> {
    predicates: Vec<Predicate<'a>>,
    needs_all: bool,
    case: Case,
    limit: usize,
    with_values: bool,
}

impl<'a> Search<'a> {
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let mut search = Self {
            predicates: Vec::new(),
            needs_all: false,
            case: Case::Sensitive,
            limit: usize::MAX,
            with_values: false,
        };
        let mut texts = Vec::new();
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            let mut add = |kind| {
                let text = options.value()?;
                let max = PREDICATES_MAX;
                ensure!(texts.len() < max, "ERR too many predicates, maximum is {max}");
                let max = regex::TEXT_BYTES_MAX;
                ensure!(
                    kind != Kind::Regex || text.len() <= max,
                    "ERR regular expression is too long, maximum is {max} bytes"
                );
                texts.push((kind, text));
                Ok(())
            };
            match &*option {
                "EXACT" => add(Kind::Exact)?,
                "MATCH" => add(Kind::Match)?,
                "GLOB" => add(Kind::Glob)?,
                "RE" => add(Kind::Regex)?,
                "AND" => search.needs_all = true,
                "OR" => search.needs_all = false,
                "LIMIT" => search.limit = parse_limit(options.value()?)?,
                "WITHVALUES" => search.with_values = true,
                "NOCASE" => search.case = Case::Insensitive,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        ensure!(!texts.is_empty(), SYNTAX_ERROR);
        let mut regex_size = 0_usize;
        for (kind, text) in texts {
            let predicate = Predicate::parse(kind, text, search.case)?;
            if let Predicate::Regex(regex) = &predicate {
                regex_size = regex_size.saturating_add(regex.size());
                ensure!(regex_size <= REGEX_SIZE_MAX, regex::TOO_COMPLEX);
            }
            search.predicates.push(predicate);
        }
        Ok(search)
    }

    fn weight(&self) -> usize {
        self.predicates.iter().map(Predicate::weight).sum()
    }

    /// Adds to `steps` what it has taken, also if it fails.
    fn run(&self, array: &Array, walk: Walk, steps: &mut usize) -> Outcome {
        let weight = self.weight();
        *steps += weight * COMPILATION_BYTES;
        let mut tests: Vec<Test> =
            self.predicates.iter().map(Predicate::compile).collect::<Parsed<_>>()?;
        let mut found = Vec::new();
        for (index, value) in walk.values(array) {
            let needed = weight.saturating_mul(value.len() + VALUE_BYTES);
            ensure!(
                steps.saturating_add(needed) <= STEPS_MAX,
                "ERR the search would take too long; use a smaller range or simpler predicates"
            );
            *steps += needed;
            let folded = self.case.fold(value);
            let mut results = tests.iter_mut().map(|test| test.accepts(value, &folded));
            let is_met = if self.needs_all { results.all(identity) } else { results.any(identity) };
            if is_met {
                let pair = (index, value);
                found.push(if self.with_values { pair_reply(pair) } else { index::reply(index) });
                if found.len() == self.limit {
                    break;
                }
            }
        }
        Ok(Frame::Array(found))
    }
}

/// `ARGREP key start end <EXACT text|MATCH text|GLOB pattern|RE regex> ... [AND|OR] [LIMIT limit]
/// [WITHVALUES] [NOCASE]`
pub fn argrep(args: &[Bytes]) -> Parsed<impl Query> {
    let (first, last) = (Bound::parse(&args[2])?, Bound::parse(&args[3])?);
    Ok(move |db: Reader| {
        let text_bytes: usize = args[4..].iter().map(Bytes::len).sum();
        db.store.work.add_elements(text_bytes);
        // The parser and the compiler are recursive, so a long expression needs a thread's stack.
        let is_long = text_bytes > regex::SHORT_TEXT_BYTES_MAX;
        let search = offload_if(is_long, || Search::parse(&args[4..]))?;
        let Some(array) = db.find::<Array>(&args[1])? else { return Ok(Frame::Array(Vec::new())) };
        let walk = Walk { first: first.resolve(&array), last: last.resolve(&array) };
        let steps_max = search.weight().saturating_mul(array.bytes() + COMPILATION_BYTES);
        let mut steps = 0;
        let is_long = is_long || steps_max > SHORT_STEPS_MAX;
        let reply = offload_if(is_long, || search.run(&array, walk, &mut steps));
        db.store.work.add_bytes(steps);
        reply
    })
}
