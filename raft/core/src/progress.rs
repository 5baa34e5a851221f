//! The leader's replication state and flow control for one peer.

use alloc::collections::VecDeque;

use crate::types::Index;

/// How the leader replicates to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ProgressState {
    /// The match index is unknown: one append at a time, until one is accepted.
    #[default]
    Probe,
    /// Appends are pipelined, as far as the window allows.
    Replicate,
    /// The snapshot at `index` is in flight, and appends are paused.
    Snapshot { index: Index },
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// The last index known to be equal and durable on the peer.
    pub matched: Index,
    /// The next index to send. Invariant: `next > matched`.
    pub next: Index,
    pub state: ProgressState,
    /// Whether the peer has responded since the last quorum check.
    pub recent_active: bool,
    /// The quorum checks in a row that the peer has missed.
    pub missed_checks: u32,
    /// The first of the old entries that are being read for the peer. Appends wait for them.
    pub fetching: Option<Index>,
    /// The incarnation in the last response; 0 before the first.
    pub incarnation: u64,
    /// The latest heartbeat round acknowledged.
    pub round: u64,
    /// The round after which this leader has added the peer. A message that acknowledges no later
    /// one may come from an earlier member with this id.
    pub added_after: Option<u64>,
    /// Whether the peer has responded in this term, and to a round after `added_after`. Earlier
    /// responses would bind the wrong incarnation.
    pub has_arrived: bool,
    pub commit_sent: Index,
    /// Send an append even if it is empty: the peer lags and an earlier one may be lost.
    pub resend: bool,
    /// In `Probe`: paused until the response to the probe or to a heartbeat.
    probe_sent: bool,
    inflight: Inflight,
}

impl Progress {
    pub fn new(next: Index, messages_max: usize, bytes_max: usize) -> Progress {
        let inflight = Inflight { messages_max, bytes_max, ..Inflight::default() };
        Progress { next, inflight, ..Progress::default() }
    }

    pub fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe => self.probe_sent,
            ProgressState::Replicate => self.inflight.is_full() || self.fetching.is_some(),
            ProgressState::Snapshot { .. } => true,
        }
    }

    /// The first entry that the peer may still need.
    pub fn first_needed(&self) -> Index {
        match self.state {
            ProgressState::Replicate => self.matched + 1,
            ProgressState::Probe => self.next,
            ProgressState::Snapshot { index } => index + 1,
        }
    }

    pub fn end_quorum_check(&mut self) {
        let was_active = core::mem::take(&mut self.recent_active);
        self.missed_checks = if was_active { 0 } else { self.missed_checks.saturating_add(1) };
    }

    /// Pauses until the peer's next response to a heartbeat.
    pub fn postpone(&mut self) {
        self.restart(ProgressState::Probe);
        self.probe_sent = true;
    }

    /// Records a sent append. `last` is `next - 1` for an empty one.
    pub fn sent_append(&mut self, last: Index, bytes: usize) {
        self.resend = false;
        match self.state {
            ProgressState::Probe => self.probe_sent = true,
            ProgressState::Replicate if last >= self.next => {
                self.next = last + 1;
                self.inflight.add(last, bytes);
            }
            _ => {}
        }
    }

    pub fn sent_snapshot(&mut self, index: Index) {
        self.reset(ProgressState::Snapshot { index });
    }

    /// Records an acknowledgement; returns whether `matched` rose. `first_index` is the leader's.
    #[must_use]
    pub fn accepted(&mut self, matched: Index, first_index: Index) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched + 1);
        match self.state {
            ProgressState::Probe => self.restart(ProgressState::Replicate),
            ProgressState::Replicate => self.inflight.free_up_to(matched),
            // The log has all that the peer still needs.
            ProgressState::Snapshot { .. } if self.matched + 1 >= first_index => {
                self.restart(ProgressState::Replicate)
            }
            ProgressState::Snapshot { .. } => {}
        }
        news
    }

    /// Records a rejection: the logs cannot match beyond `agree_max`. Returns false if it is stale.
    #[must_use]
    pub fn refused(&mut self, rejected: Index, agree_max: Index) -> bool {
        match self.state {
            ProgressState::Snapshot { .. } => false,
            // Certainly stale. Any other stale rejection costs only a probe.
            ProgressState::Replicate if rejected <= self.matched && agree_max >= self.matched => {
                false
            }
            ProgressState::Replicate => {
                self.restart(ProgressState::Probe);
                true
            }
            // Only one probe is in flight, so any other response is stale.
            ProgressState::Probe if rejected + 1 != self.next => false,
            ProgressState::Probe => {
                // `matched` falls if the peer lost entries. After a stale duplicate, the next
                // acknowledgement restores it. The commit index never falls.
                self.matched = self.matched.min(agree_max);
                self.next = rejected.min(agree_max + 1).max(self.matched + 1);
                self.probe_sent = false;
                true
            }
        }
    }

    /// Records a heartbeat response: earlier appends have arrived or are lost.
    pub fn heartbeat_acknowledged(&mut self, last_index: Index) {
        self.recent_active = true;
        self.probe_sent = false;
        if self.inflight.is_full() {
            // Otherwise lost acknowledgements would close the window forever.
            self.inflight.free_first();
        }
        if self.matched < last_index {
            self.resend = true;
        }
    }

    pub fn unreachable(&mut self) {
        if self.state == ProgressState::Replicate {
            self.restart(ProgressState::Probe);
        }
    }

    /// Stays paused until the peer's next response: an immediate probe could overtake the
    /// installation and cause a second snapshot.
    pub fn snapshot_ended(&mut self, ok: bool) {
        if let ProgressState::Snapshot { index } = self.state {
            self.reset(ProgressState::Probe);
            self.next = if ok { self.next.max(index + 1) } else { self.matched + 1 };
            self.probe_sent = true;
        }
    }

    /// Continues after `matched`.
    fn restart(&mut self, state: ProgressState) {
        self.reset(state);
        self.next = self.matched + 1;
    }

    fn reset(&mut self, state: ProgressState) {
        self.state = state;
        self.probe_sent = false;
        self.resend = false;
        self.fetching = None;
        self.commit_sent = 0;
        self.inflight.clear();
    }
}

/// The window of unacknowledged appends, in messages and bytes.
#[derive(Debug, Clone, Default)]
struct Inflight {
    /// The last index and the bytes of each message, oldest first.
    sent: VecDeque<(Index, usize)>,
    bytes: usize,
    messages_max: usize,
    bytes_max: usize,
}

impl Inflight {
    fn is_full(&self) -> bool {
        self.sent.len() >= self.messages_max || self.bytes >= self.bytes_max
    }

    fn add(&mut self, last: Index, bytes: usize) {
        self.sent.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free_up_to(&mut self, index: Index) {
        while self.sent.front().is_some_and(|&(last, _)| last <= index) {
            self.free_first();
        }
    }

    fn free_first(&mut self) {
        if let Some((_, bytes)) = self.sent.pop_front() {
            self.bytes -= bytes;
        }
    }

    fn clear(&mut self) {
        self.sent.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_waits_for_its_answer_or_a_heartbeat() {
        let mut peer = Progress::new(5, 2, 100);
        peer.sent_append(9, 10);
        assert!(peer.is_paused());
        assert_eq!(peer.next, 5);
        peer.heartbeat_acknowledged(9);
        assert!(!peer.is_paused());
        assert!(peer.resend);
    }

    #[test]
    fn the_window_closes_on_messages_and_on_bytes_and_opens_with_acknowledgements() {
        let mut peer = Progress::new(1, 2, 100);
        assert!(!peer.accepted(0, 1));
        peer.sent_append(1, 1);
        assert!(!peer.is_paused());
        peer.sent_append(2, 1);
        assert!(peer.is_paused());
        assert!(peer.accepted(1, 1));
        assert!(!peer.is_paused());
        peer.sent_append(3, 100);
        assert!(peer.is_paused());
        assert!(peer.accepted(3, 1));
        assert!(!peer.is_paused());
    }

    #[test]
    fn a_window_whose_acknowledgements_were_lost_reopens_by_heartbeats() {
        let mut peer = Progress::new(1, 1, 100);
        assert!(!peer.accepted(0, 1));
        peer.sent_append(1, 1);
        assert!(peer.is_paused());
        peer.heartbeat_acknowledged(1);
        assert!(!peer.is_paused());
    }

    #[test]
    fn a_stale_refusal_changes_nothing() {
        let mut peer = Progress::new(10, 2, 100);
        assert!(!peer.refused(3, 0));
        assert!(peer.refused(9, 4));
        assert_eq!(peer.next, 5);
        assert!(peer.accepted(4, 1));
        assert!(!peer.refused(3, 4), "replicating, and 4 is known to match");
        assert!(peer.refused(7, 0));
        assert_eq!((peer.state, peer.next), (ProgressState::Probe, 5));
    }

    #[test]
    fn matched_falls_when_a_peer_loses_entries() {
        let mut peer = Progress::new(10, 2, 100);
        assert!(peer.accepted(9, 1));
        assert!(peer.refused(9, 0));
        assert_eq!((peer.state, peer.matched, peer.next), (ProgressState::Probe, 9, 10));
        assert!(peer.refused(9, 0));
        assert_eq!((peer.matched, peer.next), (0, 1));
    }

    #[test]
    fn a_snapshot_pauses_until_it_ended_or_the_peer_caught_up() {
        let mut peer = Progress::new(3, 2, 100);
        peer.sent_snapshot(20);
        peer.heartbeat_acknowledged(30);
        assert!(peer.is_paused());
        assert!(!peer.refused(2, 0));
        peer.snapshot_ended(false);
        assert_eq!((peer.state, peer.next), (ProgressState::Probe, 1));

        peer.sent_snapshot(20);
        peer.snapshot_ended(true);
        assert_eq!(peer.next, 21);
        assert!(peer.is_paused());
        assert!(peer.accepted(20, 15));
        assert_eq!((peer.state, peer.next), (ProgressState::Replicate, 21));

        peer.sent_snapshot(40);
        assert!(peer.accepted(25, 30), "news, but the log starts at 30");
        assert_eq!(peer.state, ProgressState::Snapshot { index: 40 });
    }
}
