//! The bits of one layer, in pages that are shared until they are written.
//!
//! A clone copies one pointer for each group of pages. The first write after it copies one group's
//! pointers and one page. All pages of a new layer are the same page of zeros.

use alloc::vec::Vec;
use core::ops::Range;

use triomphe::Arc;

use crate::host::paced;

const PAGE_BYTES: usize = 512;
const GROUP_PAGES: usize = 128;

type Page = Arc<[u8; PAGE_BYTES]>;

#[derive(Clone, Debug)]
pub(super) struct Bits {
    /// Invariant: all but the last have [`GROUP_PAGES`].
    groups: Vec<Arc<Vec<Page>>>,
    /// In bytes.
    len: usize,
}

impl Bits {
    pub fn zeros(len: usize) -> Self {
        let pages = len.div_ceil(PAGE_BYTES);
        let zeros = Arc::new([0; PAGE_BYTES]);
        let group = |pages: usize| Arc::new(vec![zeros.clone(); pages]);
        let mut groups = Vec::new();
        if pages >= GROUP_PAGES {
            groups.resize(pages / GROUP_PAGES, group(GROUP_PAGES));
        }
        groups.extend((!pages.is_multiple_of(GROUP_PAGES)).then(|| group(pages % GROUP_PAGES)));
        Self { groups, len }
    }

    pub fn of(bytes: &[u8]) -> Self {
        let page = |bytes: &[u8]| {
            let mut page = [0; PAGE_BYTES];
            page[..bytes.len()].copy_from_slice(bytes);
            Arc::new(page)
        };
        let group = |bytes: &[u8]| Arc::new(bytes.chunks(PAGE_BYTES).map(page).collect());
        Self {
            groups: bytes.chunks(GROUP_PAGES * PAGE_BYTES).map(group).collect(),
            len: bytes.len(),
        }
    }

    /// Counts its bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn get(&self, position: usize) -> bool {
        self.rest_of_page(position / 8)[0] >> (position % 8) & 1 == 1
    }

    #[inline]
    pub fn set(&mut self, position: usize) {
        // Without a test of the bit, the cache misses of an item's bits overlap.
        self.rest_of_page_mut(position / 8)[0] |= 1 << (position % 8);
    }

    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        assert!(offset + bytes.len() <= self.len);
        while !bytes.is_empty() {
            let page = self.rest_of_page_mut(offset);
            let (piece, rest) = bytes.split_at(page.len().min(bytes.len()));
            page[..piece.len()].copy_from_slice(piece);
            (offset, bytes) = (offset + piece.len(), rest);
        }
    }

    pub fn to_vec(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(range.len());
        paced(self.pieces(range)).for_each(|piece| bytes.extend_from_slice(piece));
        bytes
    }

    /// Returns a range of bytes, page by page.
    pub fn pieces(&self, mut range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        core::iter::from_fn(move || {
            let page = (!range.is_empty()).then(|| self.rest_of_page(range.start))?;
            let piece = &page[..page.len().min(range.len())];
            range.start += piece.len();
            Some(piece)
        })
    }

    #[inline]
    fn rest_of_page(&self, offset: usize) -> &[u8] {
        let page = offset / PAGE_BYTES;
        &self.groups[page / GROUP_PAGES][page % GROUP_PAGES][offset % PAGE_BYTES..]
    }

    #[inline]
    fn rest_of_page_mut(&mut self, offset: usize) -> &mut [u8] {
        let page = offset / PAGE_BYTES;
        let group = Arc::make_mut(&mut self.groups[page / GROUP_PAGES]);
        &mut Arc::make_mut(&mut group[page % GROUP_PAGES])[offset % PAGE_BYTES..]
    }
}
