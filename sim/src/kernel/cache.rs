//! The page cache of one file, and its unreadable pages.
//!
//! A read of cached pages does not reach the disk, so it meets no fault. A wrong read fills the
//! cache, so the next read gets the same wrong bytes. Owned by the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub(crate) const PAGE_BYTES: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// The cached pages, each with its bytes if they are not the file's.
    cached: BTreeMap<usize, Option<Vec<u8>>>,
    unreadable: BTreeSet<usize>,
}

fn pages_of(bytes: &Range<usize>) -> Range<usize> {
    if bytes.is_empty() { 0..0 } else { bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES) }
}

impl Pages {
    /// Returns the pages that a read must fetch from the disk.
    pub(crate) fn missing(&self, bytes: &Range<usize>, direct: bool) -> Vec<usize> {
        pages_of(bytes).filter(|page| direct || !self.cached.contains_key(page)).collect()
    }

    pub(crate) fn is_unreadable(&self, page: usize) -> bool {
        self.unreadable.contains(&page)
    }

    pub(crate) fn break_page(&mut self, page: usize) {
        self.cached.remove(&page);
        self.unreadable.insert(page);
    }

    /// Caches fetched pages. `wrong` has a page of bytes for each if the read was misdirected.
    pub(crate) fn fill(&mut self, pages: &[usize], wrong: Option<&[u8]>) {
        let mut wrong = wrong.unwrap_or_default().chunks(PAGE_BYTES);
        self.cached.extend(pages.iter().map(|page| (*page, wrong.next().map(<[u8]>::to_vec))));
    }

    /// Replaces the file's bytes from `start` by those of wrongly cached pages.
    pub(crate) fn overlay(&self, start: usize, bytes: &mut [u8]) {
        let end = start + bytes.len();
        for (page, wrong) in self.cached.range(pages_of(&(start..end))) {
            let Some(wrong) = wrong else { continue };
            let base = page * PAGE_BYTES;
            let (from, to) = (start.max(base), end.min(base + PAGE_BYTES));
            bytes[from - start..to - start].copy_from_slice(&wrong[from - base..to - base]);
        }
    }

    /// Notes a write. A disk replaces a bad sector when it is written.
    pub(crate) fn written(&mut self, bytes: &Range<usize>, direct: bool) {
        for page in pages_of(bytes) {
            self.unreadable.remove(&page);
            if direct {
                self.cached.remove(&page);
            } else {
                self.cached.insert(page, None);
            }
        }
    }

    pub(crate) fn evict(&mut self) {
        self.cached.clear();
    }
}
