//! The groups of a stream and the consumers of a group, by name.
//!
//! Scripts and snapshots keep a clone of a stream, so neither a clone nor the next change may take
//! time in proportion to their number.

use alloc::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::codec::{self, Sink, Varint};

/// A clone shares all nodes; a change then copies one path.
pub(crate) type Named<T> = RedBlackTreeMapSync<Arc<[u8]>, T>;

/// Writes the number of items, then each one after its name.
pub(super) fn encode<T>(all: &Named<T>, out: &mut Sink<'_>, encode: impl Fn(&T, &mut Sink<'_>)) {
    out(&Varint::new(all.size() as u64));
    for (name, item) in all {
        out(&Varint::new(name.len() as u64));
        out(name);
        encode(item, out);
    }
}

pub(super) fn decode<T>(
    input: &mut &[u8],
    decode: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<Named<T>> {
    let mut all = Named::default();
    for _ in 0..codec::take_varint(input)? {
        let name = codec::take_slice(input)?;
        all.insert_mut(name.into(), decode(input)?);
    }
    Some(all)
}
