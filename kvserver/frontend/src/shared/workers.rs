//! Which workers serve clients, and how a task gets to one of them.
//!
//! A node places all its tasks on [`MAIN_WORKER`]. Two kinds need no order with the others, and may
//! leave it: connections, and the appliers of partitions. Each calls [`Workers::follow`] before a
//! piece of work, so an idle task stays where it is. The node's `upkeep/workers/` decides how many
//! workers are in use. Without such a node, nothing here moves a task.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};

/// It has the ordered work: the Raft loops, the logs, the root's applier, and the peers.
pub const MAIN_WORKER: usize = 0;
/// With this many workers in use, the main one has no clients.
const DEDICATED_FROM: usize = 4;

/// All accesses are relaxed: a task that sees an old value moves one round later.
#[derive(Default)]
pub struct Workers {
    /// The workers `0..in_use` have tasks; 0 before the first round.
    in_use: AtomicUsize,
    /// Counts the calls of [`Self::begin_round`].
    round: AtomicU32,
    /// Replaces `in_use`.
    fixed: OnceLock<FixedWorkers>,
    counts: Box<Counts>,
}

/// A number of workers that does not follow the load, for benchmarks and tests. It may exceed the
/// scheduler's: each number still has its own bundles and sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FixedWorkers {
    /// A task moves once.
    Steady(NonZeroUsize),
    /// A task moves before each piece of its work.
    Restless(NonZeroUsize),
}

impl FixedWorkers {
    pub fn count(self) -> usize {
        let (Self::Steady(count) | Self::Restless(count)) = self;
        count.get()
    }
}

/// What a task writes once in a round, apart from the cache line that it reads each time.
#[derive(Default)]
#[repr(align(128))]
struct Counts {
    /// The tasks that have had work in this round, by [`TaskKind`].
    active_tasks: [AtomicUsize; 2],
    /// The moves so far, by [`TaskKind`]. The tasks of each kind take the workers in turn.
    moves: [AtomicUsize; 2],
}

#[derive(Clone, Copy)]
pub enum TaskKind {
    Connection,
    Applier,
}

/// What a task knows of the [`Workers`].
pub struct MovableTask {
    kind: TaskKind,
    /// The round in which it last had work.
    round: u32,
    /// The number of workers for which it has moved.
    in_use: usize,
}

impl MovableTask {
    pub fn new(kind: TaskKind) -> Self {
        Self { kind, round: 0, in_use: 0 }
    }
}

/// Returns the workers that take the movable tasks if `in_use` have any.
pub fn serving_workers(in_use: usize) -> Range<usize> {
    if in_use < DEDICATED_FROM { MAIN_WORKER..in_use } else { MAIN_WORKER + 1..in_use }
}

impl Workers {
    pub fn in_use(&self) -> usize {
        self.fixed.get().map_or(self.in_use.load(Relaxed).max(1), |fixed| fixed.count())
    }

    /// Counts the tasks that have had work in this round.
    pub fn active_tasks(&self) -> usize {
        self.counts.active_tasks.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Counts the appliers among [`Self::active_tasks`].
    pub fn active_appliers(&self) -> usize {
        self.counts.active_tasks[TaskKind::Applier as usize].load(Relaxed)
    }

    /// Sets the number of workers, which is at least 1.
    pub fn begin_round(&self, in_use: usize) {
        debug_assert!(in_use > 0);
        self.in_use.store(in_use, Relaxed);
        self.counts.active_tasks.iter().for_each(|count| count.store(0, Relaxed));
        self.round.fetch_add(1, Relaxed);
    }

    /// Only the first call has an effect.
    pub fn fix(&self, workers: FixedWorkers) {
        self.begin_round(self.fixed.get_or_init(|| workers).count());
    }

    pub fn is_fixed(&self) -> bool {
        self.fixed.get().is_some()
    }

    /// Moves the caller, whose state is `task`, if the number of workers has changed.
    #[inline]
    pub fn follow(&self, task: &mut MovableTask) {
        if task.round != self.round.load(Relaxed) {
            self.join_round(task);
        }
    }

    /// For work that gains nothing from another worker: moves the caller to the main one, if the
    /// number of workers has changed since [`Self::follow`] has moved it.
    pub fn leave_if_unused(&self, task: &mut MovableTask) {
        if task.in_use != 0 && task.in_use != self.in_use() {
            *task = MovableTask::new(task.kind);
            move_to(MAIN_WORKER);
        }
    }

    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn join_round(&self, task: &mut MovableTask) {
        let in_use = self.in_use();
        if let Some(FixedWorkers::Restless(_)) = self.fixed.get() {
            return self.move_among(0..in_use, task.kind);
        }
        task.round = self.round.load(Relaxed);
        self.counts.active_tasks[task.kind as usize].fetch_add(1, Relaxed);
        if std::mem::replace(&mut task.in_use, in_use) != in_use {
            self.move_among(serving_workers(in_use), task.kind);
        }
    }

    fn move_among(&self, workers: Range<usize>, kind: TaskKind) {
        let turn = self.counts.moves[kind as usize].fetch_add(1, Relaxed);
        move_to(workers.start + turn % workers.len());
    }
}

/// Moves a task that outlives the request which has started it, so that it wakes no unused worker.
pub fn return_to_main_worker() {
    if squall_fiber::placement().is_some() {
        move_to(MAIN_WORKER);
    }
}

fn move_to(worker: usize) {
    // Only the speed depends on it.
    if let Err(error) = squall_fiber::move_to_worker(worker) {
        log::debug!("a task stays away from worker {worker}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns where each of the tasks is after it has followed. One fiber stands for all.
    fn places(workers: &Workers, tasks: &mut [(MovableTask, Option<usize>)]) -> Vec<usize> {
        let follow = |(task, place): &mut (MovableTask, Option<usize>)| {
            move_to(place.unwrap_or(MAIN_WORKER));
            workers.follow(task);
            *place.insert(squall_fiber::placement().unwrap())
        };
        let mut places = Vec::from_iter(tasks.iter_mut().map(follow));
        places.sort_unstable();
        places
    }

    #[test]
    fn active_tasks_take_the_serving_workers_in_turn() {
        let test = || {
            let workers = Workers::default();
            let mut tasks = [(); 6].map(|()| (MovableTask::new(TaskKind::Connection), None));
            for (in_use, expected) in [
                (1, [0, 0, 0, 0, 0, 0]),
                (3, [0, 0, 1, 1, 2, 2]),
                (4, [1, 1, 2, 2, 3, 3]),
                (2, [0, 0, 0, 1, 1, 1]),
            ] {
                workers.begin_round(in_use);
                assert_eq!(places(&workers, &mut tasks), expected);
                let before = tasks.each_ref().map(|(_, place)| *place);
                workers.begin_round(in_use);
                (0..2).for_each(|_| drop(places(&workers, &mut tasks[1..])));
                assert_eq!(tasks.each_ref().map(|(_, place)| *place), before);
                assert_eq!((workers.active_tasks(), workers.active_appliers()), (5, 0));
            }
        };
        squall_hook::spawn(test).join().unwrap();
    }

    #[test]
    fn connection_of_a_front_end_without_a_node_is_not_placed() {
        let test = || {
            Workers::default().follow(&mut MovableTask::new(TaskKind::Connection));
            squall_fiber::placement()
        };
        assert_eq!(squall_hook::spawn(test).join().unwrap(), None);
    }
}
