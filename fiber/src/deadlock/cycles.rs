//! Reports fibers that wait for each other's locks or ends, whatever the rest of the process does.
//!
//! The finder looks at most once a second. A wait without a timeout that lasts for three looks is
//! *long*. Only when such a wait is new does the finder search the long waits for a cycle.

use super::COST_FACTOR;
use super::holders::{self, Awaited, Evidence, Waiter};
use crate::backtrace::Backtrace;
use crate::fiber::{Inner, WaitKind};
use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::{dump, heap, metrics, sys, watchdog};
use core::fmt::Write;
use core::sync::atomic::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);
const LOOKS_UNTIL_LONG: u8 = 3;
/// The search takes the square of this many steps, and reads as many stacks.
const LOCKS_MAX: usize = 64;

/// A fiber's id, and the run in which it began to wait.
type WaitId = (u64, u64);

pub(crate) struct CycleFinder {
    due: Instant,
    /// The sum of the workers' switches at the last look.
    switches: u64,
    /// How many looks have seen each wait, up to [`LOOKS_UNTIL_LONG`].
    looks: HashMap<WaitId, u8>,
    /// A later look may find one of them long.
    has_short_waits: bool,
    /// The long waits for a lock or a fiber, that are in no report.
    suspects: HashMap<WaitId, Awaited>,
    /// The fibers of new reports, from the threads that write those.
    reported: Arc<Lock<heap::Vec<u64>>>,
}

/// The waiter with the index `holder` holds what another one waits for.
#[derive(Clone, Copy)]
struct Edge {
    holder: usize,
    evidence: Evidence,
}

fn wait_id(fiber: &Inner) -> Option<WaitId> {
    let may_be_lock =
        matches!(fiber.waits_for().0, WaitKind::Lock | WaitKind::Futex | WaitKind::Join);
    (may_be_lock && fiber.trace.is_suspended()).then(|| (fiber.id, fiber.waits_since_run()))
}

impl CycleFinder {
    pub(crate) fn new() -> Self {
        let (looks, suspects) = (HashMap::new(), HashMap::new());
        let reported = Arc::new(Lock::new(heap::vec()));
        Self {
            due: Instant::now() + PERIOD,
            switches: 0,
            looks,
            has_short_waits: false,
            suspects,
            reported,
        }
    }

    /// Looks if that is due. Returns the time until the next look, if one is needed even while no
    /// fiber runs.
    pub(crate) fn check(&mut self, now: Instant, switches: u64) -> Option<Duration> {
        if switches == self.switches && !self.has_short_waits {
            return None;
        }
        if self.due <= now {
            let cpu_time = || watchdog::thread_cpu_time(sys::thread_id());
            let before = cpu_time();
            self.switches = switches;
            self.look(&metrics::schedulers());
            self.due = now + PERIOD.max(cpu_time().saturating_sub(before) * COST_FACTOR);
            return self.check(now, switches);
        }
        Some(self.due - now)
    }

    fn look(&mut self, schedulers: &[Arc<Shared>]) {
        let mut waits = heap::vec();
        for shared in schedulers {
            shared.registry.any(|fiber| {
                waits.extend(wait_id(fiber));
                false
            });
        }
        let earlier = core::mem::take(&mut self.looks);
        let looks_at = |id: &WaitId| earlier.get(id).copied().unwrap_or(0);
        self.looks = waits.iter().map(|id| (*id, LOOKS_UNTIL_LONG.min(looks_at(id) + 1))).collect();
        self.has_short_waits = self.looks.values().any(|looks| *looks < LOOKS_UNTIL_LONG);
        let reported = core::mem::replace(&mut *self.reported.lock(), heap::vec());
        self.suspects.retain(|id, _| self.looks.contains_key(id) && !reported.contains(&id.0));
        let is_new = |id: &WaitId| looks_at(id) == LOOKS_UNTIL_LONG - 1;
        if waits.iter().any(is_new) {
            self.examine(schedulers, is_new);
        }
    }

    fn examine(&mut self, schedulers: &[Arc<Shared>], is_new: impl Fn(&WaitId) -> bool) {
        let (mut waiters, mut others, mut has_new) = (Vec::new(), Vec::new(), false);
        for shared in schedulers {
            let timers = dump::deadlines(shared);
            for fiber in shared.registry.all() {
                let id = wait_id(&fiber);
                let is_endless = fiber.is_polling() || !timers.contains_key(&fiber.id);
                let new = id.filter(|id| is_endless && is_new(id));
                if let Some((id, awaited)) = new.zip(new.and_then(|_| Awaited::by(&fiber))) {
                    has_new = true;
                    self.suspects.insert(id, awaited);
                }
                match id.and_then(|id| self.suspects.get(&id)) {
                    Some(awaited) => waiters.push(Waiter { fiber, awaited: *awaited }),
                    None => others.push(fiber),
                }
            }
        }
        if !has_new {
            return;
        }
        waiters.sort_by_key(|waiter| waiter.fiber.id);
        let is_plausible = |(index, edge): &(usize, Edge)| {
            // A fiber outside the long waits may be the real holder.
            let is_used = |lock| others.iter().any(|other| holders::uses_lock(other, lock));
            edge.evidence == Evidence::Record
                || !waiters[*index].awaited.lock().is_some_and(is_used)
        };
        let mut cycles = cycles(&edges(&waiters));
        cycles.retain(|cycle| cycle.iter().all(is_plausible));
        if cycles.is_empty() {
            return;
        }
        let (waiters, reported) = (Arc::new(waiters), Arc::clone(&self.reported));
        watchdog::aside(move || {
            for cycle in cycles.iter().filter(|cycle| report(&waiters, cycle)) {
                reported.lock().extend(cycle.iter().map(|(index, _)| waiters[*index].fiber.id));
            }
        });
    }
}

/// Returns the edges from each waiter. Those that wait for one lock share them.
fn edges(waiters: &[Waiter]) -> Vec<Arc<[Edge]>> {
    let find = |awaited: Awaited| -> Arc<[Edge]> {
        let (holders, evidence) = awaited.holders(waiters);
        holders.into_iter().map(|holder| Edge { holder, evidence }).collect()
    };
    let mut of_locks = HashMap::new();
    let of_waiter = |waiter: &Waiter| match waiter.awaited.lock() {
        None => find(waiter.awaited),
        Some(lock) if of_locks.len() < LOCKS_MAX || of_locks.contains_key(&lock) => {
            Arc::clone(of_locks.entry(lock).or_insert_with(|| find(waiter.awaited)))
        }
        Some(_) => Arc::default(),
    };
    waiters.iter().map(of_waiter).collect()
}

/// Returns cycles that share no waiter, each as its waiters with their edges to the next.
fn cycles(edges: &[Arc<[Edge]>]) -> Vec<Vec<(usize, Edge)>> {
    #[derive(Clone, Copy)]
    enum Visit {
        New,
        OnPath(usize),
        Done,
    }
    let (mut visits, mut cycles) = (vec![Visit::New; edges.len()], Vec::new());
    for start in 0..edges.len() {
        // Each waiter on the path, with the number of its edges that were followed.
        let mut path = Vec::from_iter(matches!(visits[start], Visit::New).then_some((start, 0)));
        while let Some(&(waiter, followed)) = path.last() {
            let depth = path.len() - 1;
            visits[waiter] = Visit::OnPath(depth);
            path[depth].1 += 1;
            let end = match edges[waiter].get(followed).map(|it| (it.holder, visits[it.holder])) {
                None => depth,
                Some((_, Visit::Done)) => continue,
                Some((holder, Visit::New)) => {
                    path.push((holder, 0));
                    continue;
                }
                Some((_, Visit::OnPath(first))) => {
                    let step = |&(waiter, followed): &(usize, usize)| {
                        (waiter, edges[waiter][followed - 1])
                    };
                    cycles.push(path[first..].iter().map(step).collect());
                    first
                }
            };
            path.drain(end..).for_each(|(waiter, _)| visits[waiter] = Visit::Done);
        }
    }
    cycles
}

/// Returns false, and writes nothing, if a wait has ended or is not one for a lock.
fn report(waiters: &[Waiter], cycle: &[(usize, Edge)]) -> bool {
    let mut text = String::new();
    for (index, Edge { holder, evidence }) in cycle {
        let Waiter { fiber, awaited } = &waiters[*index];
        let chain = fiber.trace.capture(fiber.guard_end.load(Ordering::Relaxed));
        let backtrace = chain.map(|chain| Backtrace::new(&chain, false));
        let Some(backtrace) = backtrace.filter(|it| waiters[*index].is_confirmed(it)) else {
            return false;
        };
        let (own, holder) = (fiber.description(), waiters[*holder].fiber.description());
        let holds = if *evidence == Evidence::Record { "holds" } else { "probably holds" };
        let wait = match awaited.lock() {
            Some(lock) => format!("the lock at {lock:#x}, which {holder} {holds}"),
            None => format!("{holder} to end"),
        };
        write!(text, "\n{own} waits for {wait}\n{}", backtrace.to_string().trim_end())
            .expect("a string takes any text");
    }
    let is_certain = cycle.iter().all(|(_, edge)| edge.evidence == Evidence::Record);
    crate::warning!(
        "deadlock: these fibers {}wait for each other in a cycle. Take locks in one order, and \
         hold none during a join{text}",
        if is_certain { "" } else { "probably " }
    );
    true
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn cycles_leave_out_the_waiters_that_only_lead_to_them() {
        let edge = |holder: &usize| Edge { holder: *holder, evidence: Evidence::Record };
        let holders: [&[usize]; 7] = [&[1], &[6, 2], &[3], &[1], &[4], &[0], &[]];
        let edges = holders.map(|holders| holders.iter().map(edge).collect());
        let steps =
            |cycle: Vec<(usize, Edge)>| cycle.iter().map(|(it, edge)| (*it, edge.holder)).collect();
        let found: Vec<Vec<_>> = cycles(&edges).into_iter().map(steps).collect();
        assert_eq!(found, [vec![(1, 2), (2, 3), (3, 1)], vec![(4, 4)]]);
    }
}
