//! Measures for how long this node has had no leader. The transport and the upkeep feed it.
//!
//! It counts the rounds of the upkeep and reads no clock, so a process that was frozen does not
//! mistake its own pause for the leader's.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_client::config::Settings;
use squall_kvserver_frontend::LeaderLoss;
use squall_raft::core::types::NodeId;

/// An ordinary election takes less than both of these, even with a split vote.
const ELECTION_MS_MAX: u64 = 2000;
const ELECTION_TIMEOUTS_MAX: u64 = 4;
/// A voter of a quiesced group campaigns after this many election timeouts, at the latest.
const SILENT_TIMEOUTS_MAX: u64 = 6;

pub(crate) struct LeaderWatch {
    id: NodeId,
    /// The time since the last message of a leader.
    silent_ms: AtomicU64,
    /// The time since the last round with a leader.
    lost_ms: AtomicU64,
    silent_ms_max: u64,
    recent_loss_ms: u64,
    lasting_loss_ms: u64,
}

impl LeaderWatch {
    pub fn new(id: NodeId, settings: &Settings) -> Self {
        let timeout_ms = settings.election_timeout_ms;
        let recent_loss_ms = ELECTION_MS_MAX.max(ELECTION_TIMEOUTS_MAX * timeout_ms);
        Self {
            id,
            silent_ms: AtomicU64::new(0),
            lost_ms: AtomicU64::new(0),
            silent_ms_max: ELECTION_MS_MAX.max(SILENT_TIMEOUTS_MAX * timeout_ms),
            recent_loss_ms,
            lasting_loss_ms: recent_loss_ms.max(settings.no_leader_wait_ms),
        }
    }

    /// Returns a new one with the same limits.
    pub fn for_other_group(&self) -> Self {
        Self { silent_ms: AtomicU64::new(0), lost_ms: AtomicU64::new(0), ..*self }
    }

    pub fn record_message_of_leader(&self) {
        self.silent_ms.store(0, Relaxed);
    }

    /// Counts a round that took `interval`, and at whose end Raft names `leader`.
    pub fn record_round(&self, interval: Duration, leader: Option<NodeId>) {
        let interval_ms = interval.as_millis() as u64;
        self.silent_ms.fetch_add(interval_ms, Relaxed);
        if self.is_live(leader) {
            self.lost_ms.store(0, Relaxed);
        } else {
            self.lost_ms.fetch_add(interval_ms, Relaxed);
        }
    }

    /// `leader` returns the one that Raft names now, so a loss ends before the next round.
    #[inline]
    pub fn loss(&self, leader: impl FnOnce() -> Option<NodeId>) -> Option<LeaderLoss> {
        let lost_ms = self.lost_ms.load(Relaxed);
        if lost_ms < self.recent_loss_ms || self.is_live(leader()) {
            return None;
        }
        Some(if lost_ms < self.lasting_loss_ms { LeaderLoss::Recent } else { LeaderLoss::Lasting })
    }

    /// Whether the latest round has ended with a leader.
    pub fn had_leader(&self) -> bool {
        self.lost_ms.load(Relaxed) == 0
    }

    /// A node that may not campaign, such as a learner, names its last leader for ever.
    fn is_live(&self, leader: Option<NodeId>) -> bool {
        leader.is_some_and(|id| id == self.id || self.silent_ms.load(Relaxed) <= self.silent_ms_max)
    }
}
