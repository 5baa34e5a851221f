//! The task that runs a round of upkeep four times a second.
//!
//! The leader raises the feature level, corrects log time, and expires and evicts keys. A
//! partition's leader adds the shared state that the partition has missed. A node
//! without a leader announces its address, and logs why it waits. Every node watches its clock.
//!
//! Each replica has one. The level, the clock and the explanations are the root's concern.

use std::sync::Arc;
use std::time::Duration;

use squall_api::features;
use squall_kvserver_core::state_machine::Proposal;
use squall_raft::core::Status;
use squall_raft::group::ProposeError;

use super::leader_wait::LeaderWait;
use super::overdue::Settlers;
use super::presence::OwnerWatch;
use crate::node::cluster::{Purpose, is_clock_off};
use crate::node::request::Replica;
use crate::node::routing::{RoutingTable, share_from_own_root};
use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(250);
/// Ticks in one round while expired keys wait. Each removes 64.
const TICKS_MAX: usize = 256;

struct Upkeep<'a> {
    shared: &'a Shared,
    replica: &'a Replica,
    table: &'a Arc<RoutingTable>,
    settlers: Settlers,
    owner_watch: OwnerWatch,
    leader_wait: LeaderWait,
    /// Whether the wall clock was off in the previous round.
    was_clock_off: bool,
}

pub(crate) fn run_rounds(replica: &Arc<Replica>, table: &Arc<RoutingTable>) {
    let shared = &replica.shared;
    let mut upkeep = Upkeep {
        shared,
        replica,
        table,
        settlers: Settlers::default(),
        owner_watch: OwnerWatch::new(replica.clone()),
        leader_wait: LeaderWait::default(),
        was_clock_off: false,
    };
    loop {
        std::thread::sleep(INTERVAL);
        let Some(status) = shared.group.status() else { return };
        upkeep.run_round(&status.raft);
    }
}

impl Upkeep<'_> {
    fn run_round(&mut self, raft: &Status) {
        let is_root = self.shared.partition.group.is_root();
        if is_root {
            self.leader_wait.check(self.shared, raft);
            self.watch_wall_clock();
            self.replica.leader.evictor.record_revisions(self.shared);
        } else {
            self.shared.backlog.expire();
        }
        self.shared.transport.leader_watch.record_round(INTERVAL, raft.leader);
        if self.shared.unless_lost(raft.leader).is_none() {
            self.wait_for_leader(raft);
        }
        if raft.leader == Some(raft.id) {
            self.owner_watch.check(raft.term);
            // After a failure the next round tries again, or another node leads and does the same.
            let _ = self.lead();
        }
    }

    fn wait_for_leader(&self, raft: &Status) {
        if self.shared.serves_keys() {
            self.shared.node.front_state.access.expire_confirmation();
        }
        // A learner that has moved would never send a message of its own.
        self.shared.transport.announce(&raft.membership);
    }

    fn lead(&self) -> Result<(), ProposeError> {
        let Shared { group, gauges, .. } = self.shared;
        let Ok(now_ms) = self.shared.log_time_ms(Purpose::Observe) else { return Ok(()) };
        if let Some(level) = self.shared.level_to_raise() {
            group.propose(Proposal::raise(level, now_ms).encode())?;
        }
        if self.shared.partition.group.is_root() {
            self.correct_log_time(now_ms)?;
        }
        self.settlers.start(self.table, self.shared, now_ms);
        // Without writes log time would stand still, and expired keys would stay in memory.
        for _ in 0..TICKS_MAX {
            if !gauges.is_tick_due(now_ms) {
                break;
            }
            group.propose(Proposal::tick(now_ms).encode())?;
        }
        let leader = &self.replica.leader;
        if self.shared.serves_keys() && leader.memory.excess_bytes() > 0 {
            let _ = leader.evict();
        }
        // Last, because it waits for the root's applier.
        if !self.shared.partition.group.is_root() && !self.shared.has_children() {
            share_from_own_root(self.table.root(), self.replica);
        }
        Ok(())
    }

    fn correct_log_time(&self, now_ms: u64) -> Result<(), ProposeError> {
        let Shared { node, group, gauges, .. } = self.shared;
        let clock = &node.clock;
        let applied_ms = node.latest_log_time_ms();
        if let Some(skew_ms) =
            clock.correct(&self.shared.clock_hosts(), applied_ms, gauges.skew_ms())
            && gauges.level() >= features::CLOCK_SKEW
        {
            let moved_ms = gauges.skew_ms().saturating_sub(skew_ms);
            log::warn!(
                "the cluster's time moves by {moved_ms:+} ms to match the majority of the nodes' \
                 clocks; keys keep their remaining TTLs"
            );
            group.propose(Proposal::set_skew(skew_ms, now_ms).encode())?;
        }
        Ok(())
    }

    /// Logs when the wall clock leaves the cluster's time, and when it returns.
    fn watch_wall_clock(&mut self) {
        let id = self.shared.id;
        let offset_ms = self.shared.clock_offset_ms();
        let is_off = is_clock_off(offset_ms);
        if is_off && !self.was_clock_off {
            log::warn!(
                "node {id}: the wall clock is {offset_ms:+} ms off the cluster's time; check NTP"
            );
        } else if !is_off && self.was_clock_off {
            log::info!("node {id}: the wall clock agrees with the cluster's time again");
        }
        self.was_clock_off = is_off;
    }
}
