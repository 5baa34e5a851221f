//! The bytes of a leaf: its entries, each after its length as a varint.

use alloc::vec::Vec;
use core::ops::Range;

use crate::codec::{self, Varint};

/// A leaf with several entries is split beyond either limit: it is searched linearly.
pub(super) const BYTES_MAX: usize = 1024;
pub(super) const ENTRIES_MAX: usize = 48;

/// A leaf grows by this much more than it needs. Doubling would waste a quarter of all memory.
const GROWTH_BYTES: usize = BYTES_MAX / 8;

pub(super) fn entries(mut leaf: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || codec::take_slice(&mut leaf))
}

/// Returns the bytes that the first `count` entries take.
pub(super) fn offset(leaf: &[u8], count: usize) -> usize {
    let mut rest = leaf;
    for _ in 0..count {
        codec::take_slice(&mut rest);
    }
    leaf.len() - rest.len()
}

/// Returns the length of the entry that `parts` form.
pub(super) fn entry_bytes(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// Replaces the bytes `old` by the entry that `parts` form.
pub(super) fn splice(leaf: &mut Vec<u8>, old: Range<usize>, parts: &[&[u8]]) {
    let bytes = entry_bytes(parts);
    let length = Varint::new(bytes as u64);
    let new_end = old.start + length.len() + bytes;

    // Moves the later entries.
    let old_len = leaf.len();
    let new_len = new_end + (old_len - old.end);
    if new_len > leaf.capacity() {
        leaf.reserve_exact(new_len - old_len + GROWTH_BYTES);
    }
    leaf.resize(new_len.max(old_len), 0);
    leaf.copy_within(old.end..old_len, new_end);
    leaf.truncate(new_len);

    let mut at = old.start;
    for part in core::iter::once(&*length).chain(parts.iter().copied()) {
        leaf[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
}

/// Takes as many entries off the front as fit into one leaf, and counts them. Returns `None` if
/// they are malformed.
pub(super) fn take<'a>(input: &mut &'a [u8]) -> Option<(&'a [u8], usize)> {
    let start = *input;
    let mut len = 0;
    while !input.is_empty() && len < ENTRIES_MAX {
        let mut after_entry = *input;
        codec::take_slice(&mut after_entry)?;
        if len > 0 && start.len() - after_entry.len() > BYTES_MAX {
            break;
        }
        *input = after_entry;
        len += 1;
    }
    Some((&start[..start.len() - input.len()], len))
}
