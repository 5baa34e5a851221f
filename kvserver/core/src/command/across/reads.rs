//! The two rounds of a read across partitions. Neither enters the log.
//!
//! 1. `observe` returns a [`Stamp`] of the keys.
//! 2. `confirm` precedes the client's commands. Those run only if the keys have not changed since,
//!    and no transaction has locked them for writing.
//!
//! If all partitions confirm, each key has had its value at any instant between the rounds. The
//! commands run at the latest log time of the stamps, so keys with one deadline expire together.

use squall_raft_core::bugs::{Bug, planted};

use crate::command::prelude::*;
use crate::command::{Batch, Call, Internal};
use crate::cross::{AttemptId, Claim, Encoded, KeySet, Mode, encoded_struct};
use crate::store::Store;

/// The state of some keys. Any change gives one a later version, or lowers the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub revision: u64,
    pub time_ms: u64,
    /// How many of the keys have a record.
    records: u64,
}

/// The argument of `confirm`.
pub struct Confirmation {
    pub stamp: Stamp,
    /// The log time at which the commands run.
    pub time_ms: u64,
    /// They may run earlier, because full disks hold log time back.
    pub may_lag: bool,
    /// The attempt that had locked the keys before the stamp, if any.
    pub locked_by: Option<AttemptId>,
}

encoded_struct!(Stamp { revision, time_ms, records });
encoded_struct!(Confirmation { stamp, time_ms, may_lag, locked_by });

/// The reply to `confirm`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Unchanged = 0,
    Changed = 1,
    /// The commands would show an expiry that this partition's clock has not reached.
    Early = 2,
}

impl Finding {
    pub fn of(reply: &Frame) -> Option<Self> {
        [Self::Unchanged, Self::Changed, Self::Early].into_iter().find(|it| it.reply() == *reply)
    }

    pub(crate) fn reply(self) -> Frame {
        Frame::Integer(self as i64)
    }
}

impl Stamp {
    /// Returns the call whose reply is the stamp of `keys`.
    pub fn request(keys: &KeySet) -> Call {
        Call::internal(Internal::Observe, [keys.encode()])
    }

    pub fn of(reply: &Frame) -> Option<Self> {
        if let Frame::Bulk(encoded) = reply { Self::decode(encoded) } else { None }
    }
}

/// Includes the expired records, so that the result does not depend on the time.
fn count_records(store: &Store, set: &KeySet) -> u64 {
    let stored = |(index, key): &(u8, Bytes)| store.database((*index).into()).stored(key);
    paced(&set.keys).filter_map(stored).count() as u64
}

/// `observe keys`
pub fn observe(args: &[Bytes]) -> Parsed<impl Query> {
    let keys = KeySet::decode(&args[1]).ok_or(SYNTAX_ERROR)?;
    Ok(move |Reader { store, now_ms, .. }: Reader| {
        let records = count_records(store, &keys);
        Ok(Stamp { revision: store.revision(), time_ms: now_ms, records }.encode().into())
    })
}

/// `confirm confirmation`. The state machine runs a batch with it only after
/// [`Confirmation::test`].
pub fn confirm(args: &[Bytes]) -> Parsed<impl Query> {
    Confirmation::decode(&args[1]).ok_or(SYNTAX_ERROR)?;
    Ok(|_: Reader| Ok(Finding::Unchanged.reply()))
}

impl Confirmation {
    pub fn before(&self, mut reads: Batch) -> Batch {
        reads.calls.insert(0, Call::internal(Internal::Confirm, [self.encode()]));
        reads
    }

    #[inline]
    pub(crate) fn precedes(batch: &Batch) -> bool {
        batch.is_across() && batch.calls[0].is_internal(Internal::Confirm)
    }

    pub(crate) fn of(batch: &Batch) -> Option<Self> {
        Self::precedes(batch).then(|| Self::decode(&batch.calls[0].args[1]))?
    }

    /// Decides whether the commands of `batch` may run. `now_ms` is the partition's time.
    pub(crate) fn test(&self, store: &Store, batch: &Batch, now_ms: u64) -> Finding {
        let claim = Claim { mode: Mode::Read, ..Claim::of(&batch.calls, batch.database) };
        let is_locked = store.locks().exclude(&claim) && !planted(Bug::SecondRoundIgnoresLock);
        if is_locked || self.has_changed(store, &claim.keys) {
            return Finding::Changed;
        }
        let database = store.database(batch.database.into());
        let is_early = database.has_expiry_between(now_ms, self.time_ms)
            && batch.calls.iter().any(|call| call.shows_expiry(database, now_ms, self.time_ms));
        if is_early { Finding::Early } else { Finding::Unchanged }
    }

    fn has_changed(&self, store: &Store, set: &KeySet) -> bool {
        let Stamp { revision, records, .. } = self.stamp;
        if store.revision() == revision || planted(Bug::SecondRoundIgnoresChanges) {
            return false;
        }
        // The removals of other keys may count as this one's, and would starve the read. Under its
        // lock no key can have come and gone.
        let has_lock = self.locked_by.is_some_and(|attempt| store.locks().has(&attempt));
        let is_newer = |(index, key): &(u8, Bytes)| {
            let database = store.database((*index).into());
            match database.stored(key) {
                Some(record) => record.version() > revision,
                None => !has_lock && database.may_have_existed_after(key, revision),
            }
        };
        set.has_whole() || paced(&set.keys).any(is_newer) || count_records(store, set) != records
    }
}
