//! The log clock: the time that a leader stamps into entries, and that keys expire by.
//!
//! It runs on the host's monotonic clock, so a wall clock that is set moves nothing. Followers
//! copy it from the leader, so remaining lifetimes survive a change of leaders. Wall clocks count
//! only where a quorum of them agrees:
//!
//! - They set the log clock when a leader has never copied one, as after a restart of all nodes.
//! - The leader slews the log clock towards them by at most 0.8 %.
//! - If they differ from it by more than a second, the leader proposes another *skew*: log time
//!   minus Unix time. That changes the meaning of `EXPIREAT`, and no remaining lifetime.
//!
//! Used by the node's executor, transport, service and upkeep. Proposes nothing itself.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use squall_raft::core::Membership;
use squall_raft::core::types::{NodeId, Term};

use crate::lock;

/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: i64 = 1000;
/// The largest correction in one round of upkeep.
const SLEW_MS: i64 = 2;
/// A leader's time that is further behind than this comes from a delayed message.
const DELAY_MS_MAX: i64 = 100;
/// A peer's wall clock counts for this long after its message.
const SAMPLE_AGE_MS_MAX: i64 = 30_000;
/// Rounds of disagreement before the skew grows (10 s), and before it shrinks or is first set.
const ROUNDS_TO_LEAVE: u32 = 40;
const ROUNDS_TO_RETURN: u32 = 2;
/// Keeps sums of times that peers send within `i64`.
const TIME_MS_MAX: i64 = 1 << 60;

pub(super) struct Clock {
    id: NodeId,
    state: Mutex<State>,
}

/// Each clock is kept as its offset from the monotonic clock, in milliseconds.
#[derive(Default)]
struct State {
    log: Option<i64>,
    /// The term of the leader that the log clock was copied from.
    term: Term,
    wall: i64,
    /// The peers' wall clocks, each with the monotonic time of its arrival.
    peers: BTreeMap<NodeId, (i64, i64)>,
    /// Rounds since the log clock agreed with the quorum.
    rounds_off: u32,
    has_agreed: bool,
    jumps: u64,
}

fn monotonic_ms() -> i64 {
    squall_hook::uptime().as_millis() as i64
}

fn wall_ms() -> i64 {
    signed(UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64))
}

fn signed(time_ms: u64) -> i64 {
    time_ms.min(TIME_MS_MAX as u64) as i64
}

/// Whether an operator should know of a clock that is off by this much.
pub(super) fn is_off(offset_ms: i64) -> bool {
    offset_ms.unsigned_abs() > TOLERANCE_MS as u64
}

impl Clock {
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            state: Mutex::new(State { wall: wall_ms() - monotonic_ms(), ..State::default() }),
        }
    }

    /// Returns log time in milliseconds; `None` before the clock is set.
    pub fn now_ms(&self) -> Option<u64> {
        let now = monotonic_ms();
        lock(&self.state).log.map(|log| (now + log).max(0) as u64)
    }

    /// Returns the wall clock and the log clock as a message carries them.
    pub fn readings(&self) -> (u64, u64) {
        let (state, now) = self.read_wall();
        ((now + state.wall).max(1) as u64, state.log.map_or(0, |log| (now + log).max(0) as u64))
    }

    /// Notes the readings in a peer's message. `leads` is the peer's term if it is the leader.
    pub fn receive(&self, from: NodeId, wall_ms: u64, log_time_ms: u64, leads: Option<Term>) {
        let now = monotonic_ms();
        let mut state = lock(&self.state);
        if wall_ms != 0 {
            state.peers.insert(from, (signed(wall_ms) - now, now));
        }
        if let Some(term) = leads.filter(|_| log_time_ms != 0) {
            state.follow(term, signed(log_time_ms) - now);
        }
    }

    /// Sets the clock of a leader that has applied all earlier entries, and returns log time.
    pub fn start(&self, members: &Membership, log_time_ms: u64, skew_ms: i64) -> u64 {
        let (mut state, now) = self.read_wall();
        // Without a quorum the earliest clock is the safe one: it expires no key early.
        let earliest = state.peers.values().map(|(wall, _)| *wall).fold(state.wall, i64::min);
        let wall = state.agreed(self.id, members).unwrap_or(earliest);
        let log = wall.saturating_add(skew_ms).min(TIME_MS_MAX).max(signed(log_time_ms) - now);
        (now + *state.log.get_or_insert(log)).max(0) as u64
    }

    /// Runs one round of the leader's corrections. Returns the skew to propose, if any.
    pub fn correct(&self, members: &Membership, log_time_ms: u64, skew_ms: i64) -> Option<i64> {
        let (mut state, now) = self.read_wall();
        let log = state.log?.max(signed(log_time_ms) - now);
        state.log = Some(log);
        let skew_wanted = log - state.agreed(self.id, members)?;
        let error = skew_wanted.saturating_sub(skew_ms);
        if !is_off(error) {
            state.log = Some(log - (error / 2).clamp(-SLEW_MS, SLEW_MS));
            (state.rounds_off, state.has_agreed) = (0, true);
            return None;
        }
        state.rounds_off = state.rounds_off.saturating_add(1);
        let leaves = state.has_agreed && skew_wanted.unsigned_abs() > skew_ms.unsigned_abs();
        let rounds = if leaves { ROUNDS_TO_LEAVE } else { ROUNDS_TO_RETURN };
        (state.rounds_off >= rounds).then_some(if is_off(skew_wanted) { skew_wanted } else { 0 })
    }

    /// Returns by how many milliseconds this host's wall clock is ahead of the cluster's time.
    pub fn offset_ms(&self, skew_ms: i64) -> i64 {
        let (state, _) = self.read_wall();
        state.log.map_or(0, |log| (state.wall - log).saturating_add(skew_ms))
    }

    /// Returns whether a peer's clock reading is at most `age` old. Its messages carry one.
    pub fn has_sample_within(&self, peer: NodeId, age: Duration) -> bool {
        let oldest = monotonic_ms() - age.as_millis() as i64;
        lock(&self.state).peers.get(&peer).is_some_and(|(_, at)| *at >= oldest)
    }

    /// Returns how often this host's wall clock has jumped.
    pub fn jumps(&self) -> u64 {
        lock(&self.state).jumps
    }

    /// Updates the state from the wall clock, and returns it with the monotonic time.
    fn read_wall(&self) -> (MutexGuard<'_, State>, i64) {
        let mut state = lock(&self.state);
        let now = monotonic_ms();
        let wall = wall_ms() - now;
        let jump_ms = wall - std::mem::replace(&mut state.wall, wall);
        if is_off(jump_ms) {
            state.jumps += 1;
            log::warn!(
                "node {}: the wall clock jumped by {jump_ms:+} ms; keys keep their lifetimes",
                self.id
            );
        }
        state.peers.retain(|_, (_, at)| now - *at <= SAMPLE_AGE_MS_MAX);
        (state, now)
    }
}

impl State {
    fn follow(&mut self, term: Term, leader: i64) {
        self.log = Some(match self.log {
            // Still step back by 1 ms: this host's clock may be the faster one.
            Some(log) if term == self.term && leader < log - DELAY_MS_MAX => log - 1,
            _ => leader,
        });
        self.term = term;
    }

    /// Returns a wall clock that a quorum agrees with. Prefers the local one, which has no delay.
    fn agreed(&self, own: NodeId, members: &Membership) -> Option<i64> {
        let wall_of = |id| {
            if id == own { Some(self.wall) } else { self.peers.get(&id).map(|(wall, _)| *wall) }
        };
        let mut walls = std::iter::once(own).chain(members.ids()).filter_map(wall_of);
        walls.find(|wall| {
            members.has_quorum(|id| wall_of(id).is_some_and(|other| !is_off(other - wall)))
        })
    }
}
