//! Draws random members for `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.

use alloc::collections::BTreeMap;

use super::{REPEATED_BYTES_MAX, TOO_LARGE, pairs};
use crate::command::Random;
use crate::command::prelude::*;
use crate::store::types::Typed;

/// The memory that a drawn member takes besides its bytes.
const ITEM_BYTES: usize = 128;
/// A negative count allows repeats, so the size of the collection does not bound the reply.
const COUNT_MIN: i64 = -((REPEATED_BYTES_MAX / ITEM_BYTES) as i64);

/// Returns the member at a rank with its value.
type MemberAt<T> = fn(&T, usize) -> Option<(&[u8], Frame)>;

/// Makes the command `key [count [values_option]]`.
pub fn random<T: Typed>(
    args: &[Bytes],
    values_option: Option<&'static str>,
    member_at: MemberAt<T>,
) -> Parsed<impl Query> {
    ensure!(values_option.is_some() || args.len() <= 3, SYNTAX_ERROR);
    let mut options = Options(&args[2..]);
    let count = options.value().ok().map(|count| signed_count(count)).transpose()?;
    let with_values = values_option.is_some_and(|option| options.flag(option));
    options.end()?;
    if with_values {
        ensure!(
            count.is_some_and(|count| count.abs() <= i64::MAX / 2),
            "ERR value is out of range"
        );
    }
    Ok(move |db: Reader| {
        let collection = db.get::<T>(&args[1])?;
        ensure!(collection.len() == 0 || count.is_none_or(|count| count >= COUNT_MIN), TOO_LARGE);
        let are_distinct = count.is_some_and(|count| count > 0);
        let mut drawn = Vec::new();
        let mut bytes = 0;
        for rank in draw_ranks(db.random, collection.len(), count.unwrap_or(1)) {
            let Some((member, value)) = member_at(&collection, rank) else { continue };
            bytes += ITEM_BYTES + member.len() + value.encoded_bytes_min();
            ensure!(are_distinct || bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
            drawn.push((member, value));
        }
        Ok(match count {
            None => drawn.pop().map(|(member, _)| member).into(),
            Some(_) if with_values => pairs(db.protocol, paced(drawn)),
            Some(_) => Frame::bulks(paced(drawn).map(|(member, _)| member)),
        })
    })
}

/// Draws ranks below `len`: distinct ones unless `count` is negative.
fn draw_ranks(mut random: Random, len: usize, count: i64) -> impl Iterator<Item = usize> {
    let may_repeat = count < 0;
    let asked = count.unsigned_abs() as usize;
    let wanted = if may_repeat && len > 0 { asked } else { asked.min(len) };
    let mut shuffle = SparseShuffle::default();
    paced(0..wanted).map(move |drawn| {
        if may_repeat {
            random.below(len)
        } else if wanted == len {
            drawn
        } else {
            shuffle.swap(drawn, drawn + random.below(len - drawn))
        }
    })
}

/// A Fisher-Yates shuffle of `0..len` that stores only the places which it has changed.
#[derive(Default)]
struct SparseShuffle(BTreeMap<usize, usize>);

impl SparseShuffle {
    /// Returns the rank that moves to `first`. That place is never read again.
    fn swap(&mut self, first: usize, chosen: usize) -> usize {
        let displaced = self.0.get(&first).copied().unwrap_or(first);
        self.0.insert(chosen, displaced).unwrap_or(chosen)
    }
}
