//! The log clock: the time that a leader stamps into entries, and that keys expire by.
//!
//! It runs on the host's monotonic clock, so a wall clock that is set moves nothing. A node has one
//! for all its groups, and copies it from the root's leader, so remaining lifetimes survive a
//! change of leaders.
//!
//! **Apart from the monotonic clock, only a majority of all nodes moves log time forward.** The
//! voters of one group do not: they may be a minority of the nodes. A leader whose node has no log
//! clock yet takes the first of these:
//!
//! 1. The log clock of another node.
//! 2. The time that a majority of the wall clocks has reached, as after a restart of all nodes.
//! 3. After [`START_WAIT_MS`], the time of the latest entry, so that keys expire late. This is an
//!    *estimate*, which the first two still replace, until a client's write is stamped with it.
//!
//! While a majority of the wall clocks agrees, the root's leader slews the log clock towards them
//! by at most 0.8 %. If they differ from it by more than a second, it proposes another *skew*: log
//! time minus Unix time. That changes the meaning of `EXPIREAT`, and no remaining lifetime.
//!
//! The request path, the transport and the upkeep use it. It proposes nothing itself.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use squall_kvserver_frontend::sync::{StdMutex, StdMutexGuard};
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
/// How long a leader waits for the clocks of the other nodes, which may be starting, too.
const START_WAIT_MS: i64 = 2000;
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

/// The nodes whose wall clocks count.
pub(crate) struct Hosts {
    pub active: Vec<NodeId>,
    /// These count only while they send their clocks: the active site must not depend on them.
    pub standby: Vec<NodeId>,
}

/// What a leader needs log time for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Only to see what has expired. Log time may jump forward afterwards.
    Observe,
    /// Also to give keys a lifetime, which a later jump would shorten.
    Stamp,
}

/// Each clock is kept as its offset from the monotonic clock, in milliseconds.
#[derive(Default)]
struct State {
    /// `None` until this node has led, or has received a leader's time.
    log: Option<i64>,
    /// When a leader on this node first lacked the log clock, in monotonic time.
    needed_at: Option<i64>,
    /// Stands in for `log` while that is `None`. No other node copies it.
    estimate: Option<i64>,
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

/// A peer's clocks.
struct Sample {
    wall: i64,
    log: Option<i64>,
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
        let log = (readings.log_time_ms != 0).then(|| signed(readings.log_time_ms) - now);
        if readings.wall_ms != 0 {
            let sample = Sample { wall: signed(readings.wall_ms) - now, log, received_ms: now };
            state.peers.insert(from, sample);
        }
        if let Some((term, log)) = leader_term.zip(log) {
            let log = state.following(term, log);
            state.term = term;
            self.set_log(&mut state, log);
        }
    }

    /// Sets the clock of a leader that has applied all earlier entries, and returns log time;
    /// `None` while it should wait for the other nodes. `applied_ms` is the log time of the last
    /// entry, behind which the clock must not fall.
    pub fn start(
        &self,
        hosts: &Hosts,
        applied_ms: u64,
        skew_ms: i64,
        purpose: Purpose,
    ) -> Option<u64> {
        let (mut state, now) = self.read_wall();
        let applied = signed(applied_ms) - now;
        let walls = state.walls(self.id, hosts);
        // A cluster without entries has no lifetime to protect.
        let wall = walls.agreed().or(walls.reached()).or((applied_ms == 0).then_some(state.wall));
        let of_peers = state.peers.values().filter_map(|sample| sample.log).max();
        let by_wall = wall.map(|wall| wall.saturating_add(skew_ms).min(TIME_MS_MAX));
        if let Some(log) = state.log.or(of_peers).or(by_wall) {
            let log = log.max(applied).max(state.estimate.unwrap_or(applied));
            self.set_log(&mut state, log);
            return Some(unsigned(now + log));
        }
        if now - *state.needed_at.get_or_insert(now) < START_WAIT_MS {
            return None;
        }
        if state.estimate.is_none() {
            log::warn!(
                "node {} reaches no majority of the nodes' clocks; its time continues from the \
                 latest log entry, so keys expire late",
                self.id
            );
        }
        let estimate = state.estimate.map_or(applied, |estimate| estimate.max(applied));
        state.estimate = Some(estimate);
        if purpose == Purpose::Stamp {
            self.set_log(&mut state, estimate);
        }
        Some(unsigned(now + estimate))
    }

    /// Runs one round of the leader's corrections. Returns the skew to propose, if any.
    pub fn correct(&self, hosts: &Hosts, applied_ms: u64, skew_ms: i64) -> Option<i64> {
        let (mut state, now) = self.read_wall();
        let log = state.log?.max(signed(applied_ms) - now);
        self.set_log(&mut state, log);
        let skew_wanted = log - state.walls(self.id, hosts).agreed()?;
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

    fn walls(&self, own: NodeId, hosts: &Hosts) -> Walls {
        let wall_of = |id: &NodeId| match *id == own {
            true => Some(self.wall),
            false => self.peers.get(id).map(|sample| sample.wall),
        };
        let mut known = Vec::from_iter(hosts.standby.iter().filter_map(wall_of));
        let hosts_count = hosts.active.len() + known.len();
        known.extend(hosts.active.iter().filter_map(wall_of));
        known.sort_unstable();
        Walls { own: self.wall, known, hosts_count }
    }
}

/// The wall clocks of the [`Hosts`], of which at most half are wrong.
struct Walls {
    own: i64,
    /// They ascend.
    known: Vec<i64>,
    hosts_count: usize,
}

impl Walls {
    fn majority(&self) -> usize {
        self.hosts_count / 2 + 1
    }

    /// Returns a clock that a majority agrees with. Prefers the local one, which has no delay.
    fn agreed(&self) -> Option<i64> {
        let has_majority = |wall: &i64| {
            let agreeing = self.known.iter().filter(|other| !is_clock_off(*other - wall));
            agreeing.count() >= self.majority()
        };
        std::iter::once(self.own).chain(self.known.iter().copied()).find(has_majority)
    }

    /// Returns the latest time that a majority has reached. Half would not do: while a member is
    /// replaced, a minority of the nodes can be half of the members.
    fn reached(&self) -> Option<i64> {
        Some(self.known[self.known.len().checked_sub(self.majority())?])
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

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn walls(hosts_count: usize, hours: &[i64]) -> Walls {
        let mut known = Vec::from_iter(hours.iter().map(|hours| hours * HOUR_MS));
        let own = known[0];
        known.sort_unstable();
        Walls { own, known, hosts_count }
    }

    #[test]
    fn minority_of_the_hosts_never_moves_the_time_forward() {
        for (hosts_count, hours, agreed, reached) in [
            (1, &[9][..], Some(9), Some(9)),
            (2, &[9, 0], None, Some(0)),
            (3, &[9], None, None),
            (3, &[9, 0], None, Some(0)),
            (3, &[9, 0, 0], Some(0), Some(0)),
            (3, &[9, -9, 0], None, Some(0)),
            (4, &[9, 9], None, None),
            (4, &[9, 9, 0], None, Some(0)),
            (5, &[9, 9], None, None),
            (5, &[9, 9, 0], None, Some(0)),
            (9, &[9, 9, 9, 9, 0, 0, 0, 0, 0], Some(0), Some(0)),
        ] {
            let walls = walls(hosts_count, hours);
            let found = [walls.agreed(), walls.reached()].map(|wall| Some(wall? / HOUR_MS));
            assert_eq!(found, [agreed, reached], "{hours:?} of {hosts_count}");
        }
    }

    #[test]
    fn estimate_yields_to_the_other_nodes_until_a_write_depends_on_it() {
        let hosts = Hosts { active: vec![1, 2, 3], standby: vec![4] };
        let applied_ms = unsigned(wall_ms() - 2 * HOUR_MS);
        for (purpose, hours_passed) in [(Purpose::Observe, 2), (Purpose::Stamp, 0)] {
            let clock = Clock::new(1);
            let start = |purpose| {
                let now_ms = clock.start(&hosts, applied_ms, 0, purpose)?;
                Some((now_ms - applied_ms + HOUR_MS as u64 / 2) / HOUR_MS as u64)
            };
            assert_eq!(start(purpose), None);
            clock.state.lock().needed_at = Some(monotonic_ms() - START_WAIT_MS);
            assert_eq!(start(purpose), Some(0));
            clock.receive(2, Readings { wall_ms: unsigned(wall_ms()), log_time_ms: 0 }, None);
            assert_eq!(start(Purpose::Observe), Some(hours_passed));
        }
    }
}
