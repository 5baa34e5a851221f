//! The protocol's types in log entries, replies and snapshots. Stored data depend on the order of
//! the fields here, and on the numbers of the variants.
//!
//! A number is a varint, but a nonce has 16 bytes, little-endian. A string or a collection follows
//! its length, and an option is a collection. A variant's fields follow its number.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use squall_api::partitions::{DATABASES, DatabaseSet, GroupId};

use super::locks::{Lock, Locks};
use super::{
    Ack, AttemptId, Claim, IfLocked, KeySet, Mode, Outbox, Participant, Position, Runner, Step,
    Verdict,
};
use crate::codec::{put_bytes, put_varint, take_varint};

/// Enough for a step with a few short keys.
const USUAL_BYTES: usize = 96;

pub(crate) trait Encoded: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Returns `None` for malformed bytes. Strings share the memory of `rest`.
    fn take(rest: &mut Bytes) -> Option<Self>;

    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(USUAL_BYTES);
        self.put(&mut out);
        out.into()
    }

    fn decode(whole: &Bytes) -> Option<Self> {
        let mut rest = whole.clone();
        Self::take(&mut rest).filter(|_| rest.is_empty())
    }
}

macro_rules! encoded_struct {
    ($name:ident { $($field:ident),* }) => {
        impl Encoded for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(Encoded::put(&self.$field, out);)*
            }

            fn take(rest: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: Encoded::take(rest)?),* })
            }
        }
    };
}
pub(crate) use encoded_struct;

macro_rules! encoded_enum {
    ($name:ident { $($number:literal => $variant:ident $({ $($field:ident),* })?),* }) => {
        impl Encoded for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($number);
                        $($(Encoded::put($field, out);)*)?
                    })*
                }
            }

            fn take(rest: &mut Bytes) -> Option<Self> {
                match <u64 as Encoded>::take(rest)? {
                    $($number => Some(Self::$variant $({ $($field: Encoded::take(rest)?),* })?),)*
                    _ => None,
                }
            }
        }
    };
}
pub(crate) use encoded_enum;

encoded_enum!(Step {
    0 => Lock { attempt, claim, lease_ms, if_locked, added_bytes, uses_values },
    1 => Commit { attempt, time_ms, locks, pieces },
    2 => Finish { attempt, time_ms, commit, runner },
    3 => Forget { attempts, finishes },
    4 => Release { attempt, decision },
    5 => Resolve { attempt }
});
encoded_enum!(Verdict { 0 => Granted, 1 => Busy, 2 => Run, 3 => Committed, 4 => Gone });
encoded_enum!(Mode { 0 => Read, 1 => Write });
encoded_enum!(IfLocked { 0 => Fail, 1 => Wait, 2 => Overtake });
encoded_enum!(Runner { 0 => ClientsNode, 1 => Home });
encoded_struct!(Ack { verdict, position, time_ms, epoch, is_full });
encoded_struct!(AttemptId { nonce, home, epoch });
encoded_struct!(Position { group, term, index });
encoded_struct!(Claim { mode, keys });
encoded_struct!(KeySet { whole, keys });
encoded_struct!(Lock { claim, overdue_ms });
encoded_struct!(Outbox { pieces, time_ms, commit, overdue_ms });
encoded_struct!(Participant { locks, outboxes, epoch, needs });

impl Encoded for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        take_varint(rest)
    }
}

impl Encoded for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        take_varint(rest).filter(|bit| *bit <= 1).map(|bit| bit == 1)
    }
}

impl Encoded for u128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u128_le(*self);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        rest.try_get_u128_le().ok()
    }
}

impl Encoded for GroupId {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        GroupId::new(rest.try_get_u8().ok()?)
    }
}

impl Encoded for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        let length = usize::try_from(take_varint(rest)?).ok()?;
        (length <= rest.len()).then(|| rest.split_to(length))
    }
}

fn take_database(rest: &mut Bytes) -> Option<u8> {
    rest.try_get_u8().ok().filter(|database| *database < DATABASES)
}

/// The length is untrusted, so memory grows only with the items that are present.
fn take_all<T, All: FromIterator<T>>(
    rest: &mut Bytes,
    take: impl Fn(&mut Bytes) -> Option<T>,
) -> Option<All> {
    (0..take_varint(rest)?).map(|_| take(rest)).collect()
}

fn put_all<T: Encoded>(items: &[T], out: &mut Vec<u8>) {
    put_varint(out, items.len() as u64);
    items.iter().for_each(|item| item.put(out));
}

impl Encoded for DatabaseSet {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.count().into());
        out.extend(self.iter());
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        let add = |all: Self, rest: &mut Bytes| Some(all.union(Self::of(take_database(rest)?)));
        (0..take_varint(rest)?).try_fold(Self::NONE, |all, _| add(all, rest))
    }
}

impl Encoded for BTreeSet<(u8, Bytes)> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (database, key) in self {
            out.push(*database);
            put_bytes(out, key);
        }
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        take_all(rest, |rest| Some((take_database(rest)?, Encoded::take(rest)?)))
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_all(self, out);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        take_all(rest, T::take)
    }
}

impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_all(self.as_slice(), out);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        match take_varint(rest)? {
            0 => Some(None),
            1 => T::take(rest).map(Some),
            _ => None,
        }
    }
}

impl<K: Encoded + Ord, V: Encoded> Encoded for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        take_all(rest, |rest| Some((K::take(rest)?, V::take(rest)?)))
    }
}

impl Encoded for Locks {
    fn put(&self, out: &mut Vec<u8>) {
        self.by_attempt().put(out);
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        let mut locks = Self::default();
        for (attempt, lock) in BTreeMap::take(rest)? {
            locks.insert(attempt, lock);
        }
        Some(locks)
    }
}
