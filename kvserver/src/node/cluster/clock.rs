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
//! A node has one for all its groups, which follows the root's leader.
//! The request path, the transport and the upkeep use it. It proposes nothing itself.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use squall_kvserver_frontend::sync::{StdMutex, StdMutexGuard};
use squall_raft::core::Membership;
use squall_raft::core::types::{NodeId, Term};

/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: u64 = 1000;
/// The largest correction in one round of upkeep.
const SLEW_MS: i64 = 2;
/// A leader's time that is further behind than this comes from a delayed message.
const DELAY_MS_MAX: i64 = 100;
/// A peer's wall clock counts for this long after its message.
const SAMPLE_AGE_MS_MAX: i64 = 30_000;
/// Rounds of disagreement before the skew grows (10 s).
const ROUNDS_TO_LEAVE: u32 = 40;
/// Rounds of disagreement before the skew shrinks, or is first set.
const ROUNDS_TO_RETURN: u32 = 2;
/// Keeps sums of times that peers send within `i64`.
const TIME_MS_MAX: i64 = 1 << 60;
const UNSET: i64 = i64::MIN;

pub(crate) struct Clock {
    id: NodeId,
    /// The holder may log a jump.
    state: StdMutex<State>,
    /// A copy of [`State::log`], or [`UNSET`], so that requests take no lock.
    log: AtomicI64,
}

/// The clocks as a message carries them. 0 stands for no reading.
#[derive(Default)]
pub(crate) struct Readings {
    pub wall_ms: u64,
    pub log_time_ms: u64,
}

/// Each clock is kept as its offset from the monotonic clock, in milliseconds.
#[derive(Default)]
struct State {
    /// `None` until this node has led, or has received a leader's time.
    log: Option<i64>,
    /// The term of the leader that the log clock was copied from.
    term: Term,
    wall: i64,
    peers: BTreeMap<NodeId, Sample>,
    /// Rounds since the log clock agreed with the quorum.
    rounds_off: u32,
    /// Whether it ever has.
    has_agreed: bool,
    /// The number of times that this host's wall clock has jumped.
    jumps: u64,
}

/// A peer's wall clock.
struct Sample {
    wall: i64,
    /// The monotonic time of its arrival.
    received_ms: i64,
}

/// Whether an operator should know of a clock that is off by this much.
pub(crate) fn is_clock_off(offset_ms: i64) -> bool {
    offset_ms.unsigned_abs() > TOLERANCE_MS
}

impl Clock {
    pub fn new(id: NodeId) -> Self {
        let wall = wall_ms() - monotonic_ms();
        Self { id, state: StdMutex::new(State { wall, ..State::default() }), log: UNSET.into() }
    }

    /// Returns log time in milliseconds; `None` before the clock is set.
    pub fn now_ms(&self) -> Option<u64> {
        let log = self.log.load(Relaxed);
        (log != UNSET).then(|| unsigned(monotonic_ms() + log))
    }

    fn set_log(&self, state: &mut State, log: i64) {
        state.log = Some(log);
        self.log.store(log, Relaxed);
    }

    pub fn readings(&self) -> Readings {
        let (state, now) = self.read_wall();
        Readings {
            wall_ms: unsigned(now + state.wall).max(1),
            log_time_ms: state.log.map_or(0, |log| unsigned(now + log)),
        }
    }

    /// Records the readings in a peer's message. `leader_term` is set if the peer is the leader.
    pub(super) fn receive(&self, from: NodeId, readings: Readings, leader_term: Option<Term>) {
        let now = monotonic_ms();
        let mut state = self.state.lock();
        if readings.wall_ms != 0 {
            let sample = Sample { wall: signed(readings.wall_ms) - now, received_ms: now };
            state.peers.insert(from, sample);
        }
        if let Some(term) = leader_term
            && readings.log_time_ms != 0
        {
            let log = state.following(term, signed(readings.log_time_ms) - now);
            state.term = term;
            self.set_log(&mut state, log);
        }
    }

    /// Sets the clock of a leader that has applied all earlier entries, and returns log time.
    /// `applied_ms` is the log time of the last of them, behind which the clock must not fall.
    pub fn start(&self, members: &Membership, applied_ms: u64, skew_ms: i64) -> u64 {
        let (mut state, now) = self.read_wall();
        // Without a quorum the earliest clock is the safe one: it expires no key early.
        let earliest = state.peers.values().map(|sample| sample.wall).fold(state.wall, i64::min);
        let wall = state.agreed_wall(self.id, members).unwrap_or(earliest);
        let log = wall.saturating_add(skew_ms).min(TIME_MS_MAX).max(signed(applied_ms) - now);
        let log = state.log.unwrap_or(log);
        self.set_log(&mut state, log);
        unsigned(now + log)
    }

    /// Runs one round of the leader's corrections. Returns the skew to propose, if any.
    pub fn correct(&self, members: &Membership, applied_ms: u64, skew_ms: i64) -> Option<i64> {
        let (mut state, now) = self.read_wall();
        let log = state.log?.max(signed(applied_ms) - now);
        self.set_log(&mut state, log);
        let skew_wanted = log - state.agreed_wall(self.id, members)?;
        let error_ms = skew_wanted.saturating_sub(skew_ms);
        if !is_clock_off(error_ms) {
            self.set_log(&mut state, log - (error_ms / 2).clamp(-SLEW_MS, SLEW_MS));
            state.rounds_off = 0;
            state.has_agreed = true;
            return None;
        }
        state.rounds_off = state.rounds_off.saturating_add(1);
        let skew_grows = state.has_agreed && skew_wanted.unsigned_abs() > skew_ms.unsigned_abs();
        let rounds_needed = if skew_grows { ROUNDS_TO_LEAVE } else { ROUNDS_TO_RETURN };
        if state.rounds_off < rounds_needed {
            return None;
        }
        // Slewing removes a small rest.
        Some(if is_clock_off(skew_wanted) { skew_wanted } else { 0 })
    }

    /// Returns by how many milliseconds this host's wall clock is ahead of the cluster's time.
    pub fn offset_ms(&self, skew_ms: i64) -> i64 {
        let (state, _) = self.read_wall();
        state.log.map_or(0, |log| (state.wall - log).saturating_add(skew_ms))
    }

    /// Returns whether a peer's clock reading is at most `age` old. Its messages carry one.
    pub fn has_sample_within(&self, peer: NodeId, age: Duration) -> bool {
        let oldest_ms = monotonic_ms() - age.as_millis() as i64;
        self.state.lock().peers.get(&peer).is_some_and(|sample| sample.received_ms >= oldest_ms)
    }

    /// Returns how often this host's wall clock has jumped.
    pub fn jumps(&self) -> u64 {
        self.state.lock().jumps
    }

    /// Updates the state from the wall clock, and returns it with the monotonic time.
    fn read_wall(&self) -> (StdMutexGuard<'_, State>, i64) {
        let mut state = self.state.lock();
        let now = monotonic_ms();
        let wall = wall_ms() - now;
        let jump_ms = wall - state.wall;
        state.wall = wall;
        if is_clock_off(jump_ms) {
            state.jumps += 1;
            log::warn!(
                "node {}: the wall clock jumped by {jump_ms:+} ms; keys keep their remaining TTLs",
                self.id
            );
        }
        state.peers.retain(|_, sample| now - sample.received_ms <= SAMPLE_AGE_MS_MAX);
        (state, now)
    }
}

impl State {
    /// Returns the log clock after a message of the leader.
    fn following(&self, term: Term, of_leader: i64) -> i64 {
        match self.log {
            // The message was delayed. Still step back by 1 ms: this host's clock may be faster.
            Some(log) if term == self.term && of_leader < log - DELAY_MS_MAX => log - 1,
            _ => of_leader,
        }
    }

    /// Returns a wall clock that a quorum agrees with. Prefers the local one, which has no delay.
    fn agreed_wall(&self, own: NodeId, members: &Membership) -> Option<i64> {
        let wall_of = |id| {
            if id == own { Some(self.wall) } else { self.peers.get(&id).map(|sample| sample.wall) }
        };
        let has_quorum = |wall: &i64| {
            members.has_quorum(|id| wall_of(id).is_some_and(|other| !is_clock_off(other - wall)))
        };
        std::iter::once(own).chain(members.ids()).filter_map(wall_of).find(has_quorum)
    }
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

fn unsigned(time_ms: i64) -> u64 {
    time_ms.max(0) as u64
}
