//! A node's background tasks: they expire and evict keys, raise the feature level, monitor the
//! clocks, announce the node's address, report a missing majority and free memory and disks.

use std::time::{Duration, Instant};

use squall_kvserver_core::state_machine::Proposal;

use super::clock;
use super::executor::Executor;
use super::leader_wait::LeaderWait;
use super::presence::Presence;
use crate::features;

const INTERVAL: Duration = Duration::from_millis(250);
/// Ticks in one round while expired keys wait. Each removes 64.
const TICKS_MAX: usize = 256;
/// An ordinary election must not disconnect subscribers, even if requests do not wait for it.
const ELECTION_GRACE: Duration = Duration::from_secs(2);
const SPACE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the group stops.
pub(super) fn run(executor: &Executor) {
    let (group, gauges) = (&executor.group, &executor.gauges);
    let (id, mut was_off) = (group.id(), false);
    let mut presence = Presence::default();
    let mut leader_wait = LeaderWait::default();
    let mut led_at = Instant::now();
    loop {
        std::thread::sleep(INTERVAL);
        let Some(status) = group.status() else { return };
        leader_wait.check(executor, &status.raft);
        if status.raft.leader.is_none() {
            executor.frontend.access.expire_confirmation();
            if led_at.elapsed() >= executor.leader_wait_timeout.max(ELECTION_GRACE) {
                executor.frontend.expel_unconfirmed_listeners();
            }
        } else {
            led_at = Instant::now();
        }
        match status.raft.leader {
            // A refusal means that another node leads, and does the same.
            Some(leader) if leader == id => {
                presence.check(executor, status.raft.term);
                lead(executor);
            }
            Some(_) => {}
            // A learner that has moved would never send a message of its own.
            None => executor.peers.announce(&status.raft.membership),
        }
        let offset_ms = executor.clock.offset_ms(gauges.skew_ms());
        match (was_off, clock::is_off(offset_ms)) {
            (false, true) => {
                log::warn!(
                    "node {id}: the wall clock is {offset_ms:+} ms off the cluster's time; check \
                     NTP"
                )
            }
            (true, false) => {
                log::info!("node {id}: the wall clock agrees with the cluster's time again")
            }
            _ => {}
        }
        was_off = clock::is_off(offset_ms);
    }
}

fn lead(executor: &Executor) -> Option<()> {
    let (group, gauges) = (&executor.group, &executor.gauges);
    let now_ms = executor.now_ms().ok()?;
    if let Some(level) = executor.level_to_raise() {
        group.propose(Proposal::raise(level, now_ms).encode()).ok()?;
    }
    let skew_ms = executor.clock.correct(
        &executor.disk_admission.members(),
        gauges.stats().log_time_ms,
        gauges.skew_ms(),
    );
    if let Some(skew_ms) = skew_ms.filter(|_| gauges.level() >= features::CLOCK_SKEW) {
        let moved_ms = gauges.skew_ms().saturating_sub(skew_ms);
        log::warn!(
            "the cluster's time moves by {moved_ms:+} ms to that of most clocks; keys keep their \
             lifetimes"
        );
        group.propose(Proposal::set_skew(skew_ms, now_ms).encode()).ok()?;
    }
    // Without writes log time would stand still, and expired keys would stay in memory.
    for _ in (0..TICKS_MAX).take_while(|_| gauges.is_tick_due(now_ms)) {
        group.propose(Proposal::tick(now_ms).encode()).ok()?;
    }
    if executor.excess_bytes() > 0 {
        executor.evict().ok()?;
    }
    Some(())
}

/// Takes a snapshot when a disk is full and the data have shrunk: the log may never grow enough to
/// cause one. Also returns the memory of deleted data to the system. Runs until the group stops.
pub(super) fn free_space(executor: &Executor) {
    let group = &executor.group;
    loop {
        std::thread::sleep(SPACE_INTERVAL);
        let Some(status) = group.status() else { return };
        if executor.gauges.take_shrinkage() {
            squall_hook::release_free_memory();
        }
        let has_shrunk = || {
            2 * executor.gauges.store_bytes() < status.log_disk_bytes + group.snapshot_disk_bytes()
        };
        if executor.disk_admission.is_any_short()
            && status.raft.applied > status.raft.snapshot.index
            && has_shrunk()
        {
            // The group logs a failure.
            let _ = group.take_snapshot();
        }
    }
}
