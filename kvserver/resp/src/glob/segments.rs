//! Matches a pattern without backtracking, for the input on which `glob.rs` gives up.
//!
//! The stars divide a pattern into segments of a fixed length. The first must begin the text, and
//! the last must end it. Each other one can take its first occurrence after its predecessor.

use super::{match_one, parse};

/// The elements that one pass over the text compares.
const BLOCK_LEN: usize = u64::BITS as usize;
/// The fewest starts that are searched together. Preparing a pass costs about as much.
const WINDOW_LEN_MIN: usize = 256;

pub(super) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (first, after_star) = Segment::split_off(pattern);
    if text.len() < first.len || first.mismatch(text).is_some() {
        return false;
    }
    let mut text = &text[first.len..];
    let Some(mut pattern) = after_star else { return text.is_empty() };
    loop {
        let (segment, after_star) = Segment::split_off(pattern);
        let Some(last_start) = text.len().checked_sub(segment.len) else { return false };
        let Some(after_star) = after_star else {
            return segment.mismatch(&text[last_start..]).is_none();
        };
        let Some(start) = segment.find(text) else { return false };
        pattern = after_star;
        text = &text[start + segment.len..];
    }
}

/// A part of a pattern without a star.
struct Segment<'a> {
    pattern: &'a [u8],
    /// Its elements, each of which matches one byte.
    len: usize,
}

/// Up to [`BLOCK_LEN`] elements of a segment, by the place of the first.
#[derive(Clone, Copy, Default)]
struct Block {
    pattern_at: usize,
    text_at: usize,
}

impl<'a> Segment<'a> {
    /// Returns the first segment, and what follows its star if it has one.
    fn split_off(pattern: &'a [u8]) -> (Self, Option<&'a [u8]>) {
        let mut at = 0;
        let mut len = 0;
        while pattern.get(at).is_some_and(|byte| *byte != b'*') {
            (_, at) = parse(pattern, at, |_, _| ());
            len += 1;
        }
        (Self { pattern: &pattern[..at], len }, pattern.get(at + 1..))
    }

    /// Returns the first block that differs from the start of `text`, which is long enough.
    fn mismatch(&self, text: &[u8]) -> Option<Block> {
        let mut block = Block::default();
        let mut pattern_at = 0;
        for (text_at, byte) in text[..self.len].iter().enumerate() {
            if text_at.is_multiple_of(BLOCK_LEN) {
                block = Block { pattern_at, text_at };
            }
            match match_one(self.pattern, pattern_at, *byte) {
                (true, next) => pattern_at = next,
                (false, _) => return Some(block),
            }
        }
        None
    }

    /// Returns the first occurrence in `text`, which is long enough.
    ///
    /// A block that fails at one start is compared at all starts of the window, so it fails there
    /// only once. In a repetitive text it usually rules out all of them.
    fn find(&self, text: &[u8]) -> Option<usize> {
        if memchr::memchr3(b'?', b'[', b'\\', self.pattern).is_none() {
            return memchr::memmem::find(text, self.pattern);
        }
        let starts = text.len() - self.len + 1;
        let window_len = self.pattern.len().max(WINDOW_LEN_MIN);
        (0..starts).step_by(window_len).find_map(|first| {
            let mut is_possible = vec![true; window_len.min(starts - first)];
            let mut at = 0;
            loop {
                at += is_possible[at..].iter().position(|is_possible| *is_possible)?;
                let rest = &text[first + at..];
                let Some(block) = self.mismatch(rest) else { return Some(first + at) };
                self.rule_out(block, rest, &mut is_possible[at..]);
            }
        })
    }

    /// Clears the starts in `text` at which `block` differs, with the Shift-And algorithm.
    fn rule_out(&self, block: Block, text: &[u8], is_possible: &mut [bool]) {
        let len = BLOCK_LEN.min(self.len - block.text_at);
        // One bit for each element: whether it lists the byte, and whether it is negated.
        let mut listed = [0_u64; 256];
        let mut negated = 0;
        let mut at = block.pattern_at;
        for index in 0..len {
            let (is_negated, next) = parse(self.pattern, at, |from, to| {
                for bits in &mut listed[usize::from(from)..=usize::from(to)] {
                    *bits |= 1 << index;
                }
            });
            negated |= u64::from(is_negated) << index;
            at = next;
        }
        let states = text[block.text_at..].iter().scan(0, |state: &mut u64, byte| {
            *state = (*state << 1 | 1) & (listed[usize::from(*byte)] ^ negated);
            Some(*state)
        });
        for (is_possible, state) in is_possible.iter_mut().zip(states.skip(len - 1)) {
            *is_possible &= state >> (len - 1) & 1 == 1;
        }
    }
}
