//! Limits the rate at which a node sends partitions to new replicas, and shows their progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::Transfer;
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;

/// A slow copy takes small chunks, so that its progress shows.
const CHUNKS_PER_SECOND_MIN: u64 = 8;
/// Bounds the pause by which a copy yields, which must not add to a stall of the network.
const YIELD_MAX: Duration = Duration::from_millis(500);
/// The rate doubles at most this often.
const DOUBLINGS_MAX: u32 = 10;

/// The budget that all copies of a node share.
pub(crate) struct Pace {
    /// Invariant: not 0.
    bytes_per_second: AtomicU64,
    /// When the next chunk may go.
    next_at: Mutex<Instant>,
}

impl Pace {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), next_at: Mutex::new(Instant::now()) }
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.load(Relaxed)
    }

    pub fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Returns when `bytes` may go.
    fn reserve(&self, bytes: u64) -> Instant {
        let mut next_at = self.next_at.lock();
        let at = (*next_at).max(Instant::now());
        *next_at = at + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second() as f64);
        at
    }
}

/// The snapshots that one group sends to its learners.
pub(crate) struct Copies {
    pace: Arc<Pace>,
    by_learner: Mutex<BTreeMap<NodeId, Learner>>,
}

#[derive(Default)]
struct Learner {
    transfer: Option<Transfer>,
    /// The snapshots that it has received. It needs another if the log has outrun the last.
    received: u32,
}

impl Copies {
    pub fn new(pace: Arc<Pace>) -> Self {
        Self { pace, by_learner: Mutex::default() }
    }

    pub fn transfers(&self) -> Vec<Transfer> {
        self.by_learner.lock().values().filter_map(|learner| learner.transfer).collect()
    }

    pub(super) fn keep_learners(&self, members: &Membership) {
        self.by_learner.lock().retain(|id, _| members.contains(*id) && !members.is_voter(*id));
    }

    pub(super) fn begin(self: &Arc<Self>, to: NodeId, total_bytes: u64) -> Copying {
        let mut all = self.by_learner.lock();
        let learner = all.entry(to).or_default();
        learner.transfer = Some(Transfer { to, sent_bytes: 0, total_bytes });
        let doublings = learner.received.min(DOUBLINGS_MAX);
        Copying { copies: self.clone(), to, doublings, sent_at: None }
    }
}

/// One snapshot transfer in progress.
pub(super) struct Copying {
    copies: Arc<Copies>,
    to: NodeId,
    /// Each repetition may be twice as fast, or a copy slower than the writes would never end.
    doublings: u32,
    /// When the previous chunk went.
    sent_at: Option<Instant>,
}

impl Copying {
    pub fn chunk_bytes(&self, bytes_max: u64) -> u64 {
        let bytes_per_second = self.copies.pace.bytes_per_second() << self.doublings;
        (bytes_per_second / CHUNKS_PER_SECOND_MIN).clamp(1, bytes_max)
    }

    /// Sleeps until the next chunk may go. It leaves the clients as much time as the previous one
    /// took, so a copy between busy nodes is slower than the limit.
    pub fn wait_for_turn(&mut self, sent_bytes: u64, next_bytes: u64) {
        self.update(|learner| {
            learner.transfer.iter_mut().for_each(|it| it.sent_bytes = sent_bytes)
        });
        let took = self.sent_at.map_or(Duration::ZERO, |at| at.elapsed());
        let turn = self.copies.pace.reserve(next_bytes >> self.doublings);
        let yielded = took.min(YIELD_MAX) / (1 << self.doublings);
        std::thread::sleep(turn.saturating_duration_since(Instant::now()).max(yielded));
        self.sent_at = Some(Instant::now());
    }

    pub fn finish(self) {
        self.update(|learner| learner.received += 1);
    }

    fn update(&self, change: impl FnOnce(&mut Learner)) {
        self.copies.by_learner.lock().get_mut(&self.to).map(change);
    }
}

impl Drop for Copying {
    fn drop(&mut self) {
        self.update(|learner| learner.transfer = None);
    }
}
