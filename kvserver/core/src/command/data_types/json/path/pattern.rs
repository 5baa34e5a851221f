//! The regular expressions of `=~`, in the syntax of Rust's `regex`, which Redis uses too.
//!
//! A match takes a time that is linear in the text and in the expression. Both are charged by the
//! expression's syntax, so that no limit depends on how the library searches.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

use regex_automata::nfa::thompson::WhichCaptures;
use regex_automata::{Input, meta};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

use crate::command::prelude::*;
use crate::store::types::json::Work;

const TEXT_BYTES_MAX: usize = 2048;
const DEPTH_MAX: u32 = 32;
/// Bounds the memory of one expression; see [`size`].
const RANGES_MAX: usize = 1 << 16;
/// Bounds how many expressions are kept, since a document may supply them.
const KEPT_MAX: usize = 8;

// The steps for the compilation: of any expression, of each byte of its text, of each class whose
// case may be ignored, and of each range.
const COMPILE_STEPS: usize = 1024;
const BYTE_STEPS: usize = 64;
const FOLD_STEPS: usize = 8192;
const RANGE_STEPS: usize = 8;
/// A search of more steps takes too long for a fiber.
const LONG_SEARCH_STEPS: usize = 1 << 16;

const TOO_COMPLEX: Frame = Frame::error(
    "ERR the regular expression is too complex: it may have 2048 bytes, and 65536 ranges of \
     characters with its repetitions written out",
);

/// The expressions of one search, by their text. As in Redis, an invalid one matches nothing.
#[derive(Default)]
pub(super) struct Patterns<'a>(BTreeMap<&'a [u8], Option<Box<Pattern>>>);

struct Pattern {
    regex: meta::Regex,
    cache: meta::Cache,
    atoms: usize,
}

impl<'a> Patterns<'a> {
    pub fn is_match(&mut self, pattern: &'a [u8], text: &[u8], work: &mut Work) -> Parsed<bool> {
        ensure!(pattern.len() <= TEXT_BYTES_MAX, TOO_COMPLEX);
        if self.0.len() > KEPT_MAX {
            self.0.clear();
        }
        let compiled = match self.0.entry(pattern) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(compile(pattern, work)?),
        };
        let Some(Pattern { regex, cache, atoms }) = compiled.as_deref_mut() else {
            return Ok(false);
        };
        let steps = 1 + text.len() * *atoms / 16;
        work.spend(steps)?;
        let search = || regex.search_half_with(cache, &Input::new(text).earliest(true)).is_some();
        Ok(offload_if(steps >= LONG_SEARCH_STEPS, search))
    }
}

fn compile(pattern: &[u8], work: &mut Work) -> Parsed<Option<Box<Pattern>>> {
    work.spend(COMPILE_STEPS + BYTE_STEPS * pattern.len())?;
    let parse = || {
        let text = str::from_utf8(pattern).ok()?;
        ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(text).ok()
    };
    // The case of a class of Unicode takes milliseconds to fold.
    let has_flags = pattern.windows(2).any(|pair| pair == b"(?");
    let classes = pattern.iter().filter(|byte| b"[\\".contains(byte)).count();
    let folded_classes = if has_flags { classes } else { 0 };
    work.spend(FOLD_STEPS * folded_classes)?;
    let Some(hir) = offload_if(folded_classes > 0, parse) else { return Ok(None) };
    let ranges = size(&hir, &|class| match class {
        Class::Unicode(class) => class.ranges().len(),
        Class::Bytes(class) => class.ranges().len(),
    });
    ensure!(ranges <= RANGES_MAX, TOO_COMPLEX);
    work.spend(RANGE_STEPS * ranges)?;
    // A search would keep the position of each group in each of its states.
    let config = meta::Config::new().nfa_size_limit(None).which_captures(WhichCaptures::Implicit);
    let build = || meta::Builder::new().configure(config).build_from_hir(&hir).ok();
    let regex = offload_if(ranges > TEXT_BYTES_MAX, build).ok_or(TOO_COMPLEX)?;
    Ok(Some(Box::new(Pattern { cache: regex.create_cache(), regex, atoms: size(&hir, &|_| 1) })))
}

/// Measures an expression with its repetitions written out. `of_class` measures a class.
fn size(hir: &Hir, of_class: &dyn Fn(&Class) -> usize) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(class) => of_class(class).max(1),
        HirKind::Capture(group) => size(&group.sub, of_class).saturating_add(1),
        HirKind::Repetition(repeated) => {
            let copies = repeated.max.unwrap_or(repeated.min).max(1) as usize;
            size(&repeated.sub, of_class).saturating_add(1).saturating_mul(copies)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().fold(0, |sum: usize, part| sum.saturating_add(size(part, of_class)))
        }
    }
}
