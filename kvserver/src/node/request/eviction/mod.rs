//! Evicts keys when the store is full. A leader starts it before a write, and in its upkeep.
//!
//! A node has one evictor for all groups. It samples candidates from each partition that shares the
//! limit, in proportion to its keys, and so chooses as one group with all keys would. Use of keys
//! is not replicated, so it collects that from all nodes. Then it has the partitions' leaders
//! propose the deletion of the coldest, and every replica deletes the same keys.
//!
//! A partition that has no leader or does not respond is *missing*. It may have the coldest keys,
//! so the others then evict only what is beyond the tolerance of the limit.

mod candidate;
mod revisions;
mod turn;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_hook::spawn_named;
use squall_kvserver_core::command::{Call, Internal, Random};
use squall_kvserver_core::store::{Eviction as Policy, EvictionOrder};
use squall_kvserver_frontend::BroadcastRequest;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame::{self, Integer};

use self::candidate::{Candidate, items};
use self::revisions::RevisionTimes;
use self::turn::Turns;
use super::memory::MemoryLimits;
use super::{NO_LEADER, failure};
use crate::node::cluster::Broadcast;
use crate::node::request::types::{Attempt, Request};
use crate::node::shared::Shared;

const CANDIDATES_PER_VICTIM: usize = 5;
/// The bounds of the keys that one round plans to evict.
const VICTIMS_MIN: u64 = 16;
const VICTIMS_MAX: u64 = 512;
/// A round takes a read and a write, so it frees this fraction of the store beyond the excess.
const HEADROOM_DIVISOR: u64 = 128;
/// After a limit was lowered a lot, a write does not wait for all of the eviction. A round waits no
/// longer for another partition.
const DURATION_MAX: Duration = Duration::from_millis(500);
/// How long a partition counts as missing after a call has failed or was late.
const MISSING_FOR: Duration = Duration::from_secs(5);

/// The evictor's way to the groups, wherever their leaders are.
pub(crate) trait Groups: Send + Sync {
    fn has_leader(&self, group: GroupId) -> bool;

    /// Makes one attempt. After a write, the group's gauges on this node show its effect.
    fn attempt(&self, group: GroupId, request: &Request) -> Attempt;

    /// Waits until the group's gauges on this node show all that was committed before the call.
    /// Returns whether they do.
    fn refresh(&self, group: GroupId, deadline: Instant) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The store is within its limits, or on its way there.
    MadeRoom,
    /// The policy lets no key go.
    NoVictims,
}

#[derive(Default)]
pub(crate) struct Evictor {
    /// Set once the node has its routes.
    links: OnceLock<Links>,
    turns: Turns,
    missing_until: Mutex<BTreeMap<GroupId, Instant>>,
    revision_times: Mutex<BTreeMap<GroupId, RevisionTimes>>,
}

struct Links {
    groups: Weak<dyn Groups>,
    broadcast: Broadcast,
}

impl Evictor {
    pub fn connect(&self, groups: Weak<dyn Groups>, broadcast: Broadcast) {
        self.links.get_or_init(|| Links { groups, broadcast });
    }

    /// Notes which revision each partition has now. The root's upkeep calls it.
    pub fn record_revisions(&self, root: &Shared) {
        let now_ms = root.cluster_time_ms();
        let all = &mut *self.revision_times.lock();
        let mut earlier = std::mem::take(all);
        for (group, gauges) in root.node.gauges.except(GroupId::ROOT) {
            let mut times = earlier.remove(&group).unwrap_or_default();
            times.record(gauges.revision(), now_ms);
            all.insert(group, times);
        }
    }

    /// Brings this node's figures of the partitions that share a limit up to date. It waits for no
    /// missing partition, and one that is late becomes missing.
    pub fn refresh_sizes(&self, memory: &MemoryLimits) {
        let Some(groups) = self.links.get().and_then(|links| links.groups.upgrade()) else {
            return;
        };
        let deadline = Instant::now() + DURATION_MAX;
        let refresh = |group| {
            let groups = groups.clone();
            (group, spawn_named("refresh-size", move || groups.refresh(group, deadline)))
        };
        let present = memory.rivals().filter(|group| !self.is_missing(*group, &*groups));
        for (group, task) in Vec::from_iter(present.map(refresh)) {
            if !matches!(task.join(), Ok(true)) && Instant::now() >= deadline {
                self.missing_until.lock().insert(group, Instant::now() + MISSING_FOR);
            }
        }
    }

    fn is_missing(&self, group: GroupId, groups: &dyn Groups) -> bool {
        let until = self.missing_until.lock().get(&group).copied();
        until.is_some_and(|until| Instant::now() < until) || !groups.has_leader(group)
    }

    /// Makes room for the group of `own`, whose limits are `memory`.
    pub fn evict(&self, own: &Shared, memory: &MemoryLimits) -> Result<Eviction, ExecuteFailure> {
        let Some(policy) = memory.eviction_policy() else { return Ok(Eviction::NoVictims) };
        let Links { groups, broadcast } = self.links.get().ok_or(NO_LEADER)?;
        let groups = groups.upgrade().ok_or(ExecuteFailure::Stopped)?;
        let round = Round { evictor: self, own, memory, policy, groups, broadcast };
        let _turn = self.turns.take(DURATION_MAX);
        let started = Instant::now();
        while let Some(stock) = round.take_stock() {
            if round.run(&stock)? == Eviction::NoVictims {
                return Ok(Eviction::NoVictims);
            }
            if started.elapsed() >= DURATION_MAX {
                break;
            }
        }
        Ok(Eviction::MadeRoom)
    }
}

struct Round<'a> {
    evictor: &'a Evictor,
    own: &'a Shared,
    memory: &'a MemoryLimits,
    policy: Policy,
    groups: Arc<dyn Groups>,
    broadcast: &'a Broadcast,
}

/// What the partitions that share the limit have, without the missing ones.
#[derive(Default)]
struct Stock {
    /// What they must free.
    excess_bytes: u64,
    /// The number of keys that the policy lets go, for each that has any.
    evictable: Vec<(GroupId, u64)>,
    keys: u64,
    bytes: u64,
}

impl Round<'_> {
    fn run(&self, stock: &Stock) -> Result<Eviction, ExecuteFailure> {
        // Each node that leads a partition may be evicting, too.
        let evictors = stock.evictable.len().min(self.own.node.members.get().ids().count());
        let wanted_bytes =
            (stock.excess_bytes + stock.bytes / HEADROOM_DIVISOR).div_ceil(evictors.max(1) as u64);
        let mut random = Random(self.own.gauges.log_time_ms() ^ stock.bytes);
        let candidates = self.sample(stock, wanted_bytes, &mut random)?;
        if stock.evictable.iter().any(|(group, _)| self.is_missing(*group)) {
            // The samples may lack the coldest keys. The next round does without that partition.
            return Ok(Eviction::MadeRoom);
        }
        let mut by_group = BTreeMap::<GroupId, Vec<_>>::new();
        for victim in self.choose_victims(candidates, wanted_bytes, &mut random) {
            by_group.entry(victim.group).or_default().extend(victim.into_arguments());
        }
        if by_group.is_empty() {
            return Ok(Eviction::NoVictims);
        }
        let evict = |(group, arguments)| (group, Call::internal(Internal::Evict, arguments));
        self.execute(by_group.into_iter().map(evict).collect())?;
        Ok(Eviction::MadeRoom)
    }

    /// Returns `None` if nothing needs to be evicted.
    fn take_stock(&self) -> Option<Stock> {
        let (mut stock, mut lacks_candidates) = (Stock::default(), false);
        for (group, stats) in self.memory.sharers().map(|(group, it)| (group, it.stats())) {
            let evictable = if self.policy.is_volatile { stats.expiring_keys } else { stats.keys };
            if self.is_missing(group) {
                lacks_candidates |= evictable > 0;
                continue;
            }
            stock.keys += stats.keys;
            stock.bytes += stats.store_bytes;
            if evictable > 0 && (self.is_own(group) || !planted(Bug::EvictionInEachPartition)) {
                stock.evictable.push((group, evictable));
            }
        }
        stock.excess_bytes = self.memory.excess_bytes();
        if lacks_candidates {
            let own_part = stock.excess_bytes.min(stock.bytes);
            stock.excess_bytes = own_part.saturating_sub(self.memory.tolerance_bytes());
        }
        (stock.excess_bytes > 0).then_some(stock)
    }

    fn is_own(&self, group: GroupId) -> bool {
        group == self.own.partition.group
    }

    fn is_missing(&self, group: GroupId) -> bool {
        !self.is_own(group) && self.evictor.is_missing(group, &*self.groups)
    }

    /// Draws enough candidates to free `wanted_bytes` with keys of the mean size.
    fn sample(
        &self,
        stock: &Stock,
        wanted_bytes: u64,
        random: &mut Random,
    ) -> Result<Vec<Candidate>, ExecuteFailure> {
        let mean_key_bytes = (stock.bytes / stock.keys.max(1)).max(1);
        let victims = (wanted_bytes / mean_key_bytes).clamp(VICTIMS_MIN, VICTIMS_MAX);
        let wanted = victims * CANDIDATES_PER_VICTIM as u64;
        let total = stock.evictable.iter().map(|(_, keys)| keys).sum();
        let mut calls = Vec::new();
        for (group, keys) in &stock.evictable {
            let count = match self.policy.order {
                // One partition may have all the keys that expire soonest.
                EvictionOrder::Ttl => victims,
                _ => random.share_of(wanted, *keys, total),
            };
            if count > 0 {
                calls.push((*group, Call::internal(Internal::Sample, [count.to_string().into()])));
            }
        }
        let mut candidates = Vec::new();
        for (group, replies) in self.execute(calls)? {
            let sampled = replies.iter().flat_map(items);
            candidates.extend(sampled.filter_map(|item| Candidate::parse(group, item)));
        }
        if self.policy.order == EvictionOrder::Ttl {
            candidates.sort_by_key(|candidate| candidate.expiry_ms);
            candidates.truncate(victims as usize);
        }
        Ok(candidates)
    }

    /// Returns the coldest candidates, as far as they are needed to free `wanted_bytes`.
    fn choose_victims(
        &self,
        mut candidates: Vec<Candidate>,
        wanted_bytes: u64,
        random: &mut Random,
    ) -> Vec<Candidate> {
        let order = self.policy.order;
        match order {
            EvictionOrder::Lru | EvictionOrder::Lfu => self.collect_use(&mut candidates),
            EvictionOrder::Lrm => self.date_changes(&mut candidates),
            EvictionOrder::Ttl | EvictionOrder::Random => {}
        }
        // Those by expiry are the soonest of all keys already.
        if order != EvictionOrder::Ttl {
            candidates.sort_by_cached_key(|it| (it.priority(order), random.next_u64()));
            candidates.truncate(candidates.len().div_ceil(CANDIDATES_PER_VICTIM));
        }
        let mut freed_bytes = 0;
        let is_needed = |candidate: &Candidate| {
            let before = freed_bytes;
            freed_bytes += candidate.bytes;
            before < wanted_bytes
        };
        candidates.into_iter().take_while(is_needed).collect()
    }

    /// A key is as warm as on the node that uses it most.
    fn collect_use(&self, candidates: &mut [Candidate]) {
        let request = Frame::array(
            candidates.iter().map(|candidate| BroadcastRequest::KeyUsage(&candidate.key).encode()),
        );
        let mut responses = self.broadcast.call(&request);
        responses.push(self.own.node.front_state.respond(&request));
        for response in &responses {
            for (candidate, usage) in candidates.iter_mut().zip(items(response)) {
                if let [Integer(idle_ms), Integer(frequency)] = *items(usage) {
                    candidate.idle_ms = candidate.idle_ms.min(idle_ms);
                    candidate.frequency = candidate.frequency.max(frequency);
                }
            }
        }
    }

    /// Each partition counts its own revisions, so only their times can be compared.
    fn date_changes(&self, candidates: &mut [Candidate]) {
        let (all, now_ms) = (self.evictor.revision_times.lock(), self.own.cluster_time_ms());
        for candidate in candidates {
            let time_ms = all.get(&candidate.group).and_then(|it| it.time_of(candidate.version));
            candidate.changed_ms = time_ms.unwrap_or(now_ms);
        }
    }

    /// Runs a call in each of some groups, and returns their replies. Another group that fails or
    /// is late becomes missing.
    ///
    /// # Errors
    /// The own group has failed.
    fn execute(
        &self,
        mut calls: Vec<(GroupId, Call)>,
    ) -> Result<BTreeMap<GroupId, Vec<Frame>>, ExecuteFailure> {
        let own = calls.iter().position(|(group, _)| self.is_own(*group));
        let own = own.map(|at| calls.swap_remove(at));
        let others = Vec::from_iter(calls.iter().map(|(group, _)| *group));
        let (sender, results) = mpsc::channel();
        for (group, call) in calls {
            let (groups, sender) = (Arc::clone(&self.groups), sender.clone());
            // The round may have ended.
            spawn_named("eviction", move || _ = sender.send(execute_call(&*groups, group, call)));
        }
        drop(sender);
        let deadline = Instant::now() + DURATION_MAX;
        let own = own.map(|(group, call)| execute_call(&*self.groups, group, call)).transpose()?;
        let next = || results.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        let replies = BTreeMap::from_iter(std::iter::from_fn(next).flatten().chain(own));
        let failed = others.into_iter().filter(|group| !replies.contains_key(group));
        let until = Instant::now() + MISSING_FOR;
        self.evictor.missing_until.lock().extend(failed.map(|group| (group, until)));
        Ok(replies)
    }
}

fn execute_call(
    groups: &dyn Groups,
    group: GroupId,
    call: Call,
) -> Result<(GroupId, Vec<Frame>), ExecuteFailure> {
    let request = if call.is_query() { Request::read(call) } else { Request::write(call) };
    match groups.attempt(group, &request) {
        // The group has no keys to evict. The next round finds its children.
        Attempt::StaleRoute => Ok((group, Vec::new())),
        other => Ok((group, other.into_result().map_err(failure::without_doubt)?.outcome.replies)),
    }
}
