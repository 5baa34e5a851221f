//! A change within a string, which avoids a copy of the rest.

use bytes::{Bytes, BytesMut};

use crate::host::offload_if;

/// Copying this much takes too long for a fiber.
const LONG_COPY_BYTES: usize = 8 << 20;

/// Resizes a string, pads it with zeros, and writes `bytes` at `offset`.
#[derive(Clone, Copy)]
pub(super) struct Patch<'a> {
    pub offset: usize,
    pub bytes: &'a [u8],
    /// Of the string afterwards. Invariant: at least `offset + bytes.len()`.
    pub length: usize,
}

impl Patch<'_> {
    /// Changes the string in place, unless a view or a reply shares it.
    pub fn apply(self, old: Bytes) -> Bytes {
        let copied_bytes =
            if old.is_unique() { self.length.saturating_sub(old.len()) } else { self.length };
        offload_if(copied_bytes >= LONG_COPY_BYTES, || {
            let mut new = BytesMut::from(old);
            new.resize(self.length, 0);
            new[self.offset..self.offset + self.bytes.len()].copy_from_slice(self.bytes);
            new.freeze()
        })
    }
}
