//! Spaces the log objects of a cluster that takes no writes, since each upload costs money.
//!
//! A write in any group ends the idleness of all: a restore stops all groups at one time, so each
//! must show that it has reached that write.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_raft_core::types::{EntryKind, Index};

use super::lock;
use crate::decode_records;

/// The pause between two objects is this fraction of the time since the last write.
const IDLE_PER_PAUSE: u32 = 8;
/// It is at most this many usual intervals.
const INTERVALS_MAX: u32 = 60;

/// Says whether an entry changes anything that a user could miss.
pub type WriteTest = Box<dyn Fn(&Bytes) -> bool + Send + Sync>;

pub(super) struct Idleness {
    /// Without it, the cluster never counts as idle.
    is_write: Option<WriteTest>,
    written_at: Mutex<Instant>,
}

impl Idleness {
    pub fn new(is_write: Option<WriteTest>) -> Self {
        Self { is_write, written_at: Mutex::new(Instant::now()) }
    }

    /// Examines the records of the entries after `after`. Returns whether one is a write.
    pub fn observe(&self, after: Index, records: &Bytes) -> bool {
        let Some(is_write) = &self.is_write else { return true };
        let has_write = decode_records(after, records.clone()).is_none_or(|entries| {
            entries.iter().any(|entry| entry.kind == EntryKind::Command && is_write(&entry.data))
        });
        if has_write {
            *lock(&self.written_at) = Instant::now();
        }
        has_write
    }

    /// Returns how long an object without writes may wait, if that exceeds `log_every`.
    pub fn pause(&self, log_every: Duration) -> Option<Duration> {
        self.is_write.as_ref().and_then(|_| pause(lock(&self.written_at).elapsed(), log_every))
    }
}

fn pause(idle: Duration, log_every: Duration) -> Option<Duration> {
    let pause = (idle / IDLE_PER_PAUSE).min(log_every.saturating_mul(INTERVALS_MAX));
    (pause > log_every).then_some(pause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_day_has_few_uploads() {
        let (log_every, day) = (Duration::from_secs(10), Duration::from_secs(86_400));
        let next = |idle: &Duration| Some(*idle + pause(*idle, log_every).unwrap_or(log_every));
        let uploads = Vec::from_iter(std::iter::successors(Some(Duration::ZERO), next).take(1000));
        let in_day =
            |nth| uploads.iter().filter(|at| (day * nth..day * (nth + 1)).contains(at)).count();
        assert_eq!((uploads[8], in_day(1)), (8 * log_every, 144));
        assert!(in_day(0) < 200);
    }
}
