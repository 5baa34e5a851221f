//! The requests that wait at a leader because they have met a lock. It is not replicated, and only
//! gives each request its turn: the state machine still decides whether that runs.
//!
//! A new lock does not overtake a waiting request that it would delay. So every request gets its
//! turn, however many transactions use its keys. While a lock is overdue, the turn may be far
//! off, and a request that is not free holds back no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::Demand;
use squall_kvserver_core::cross::{Claim, Participant};
use squall_kvserver_frontend::sync::StdMutex;

use crate::node::oneshot;

#[derive(Default)]
pub(crate) struct LockQueue {
    /// In the order of arrival. The holder compares sets of keys, which can take long.
    waiting: StdMutex<BTreeMap<u64, Waiter>>,
    /// `waiting` is not empty. Set under its lock.
    is_used: AtomicBool,
}

impl std::fmt::Debug for LockQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LockQueue").finish_non_exhaustive()
    }
}

struct Waiter {
    demand: Demand,
    /// No lock is in its way, as of the applier's latest [`LockQueue::update`].
    is_free: bool,
    /// It is not free, and some lock is overdue.
    is_stranded: bool,
    /// An earlier request was served since this one has begun its latest wait.
    has_advanced: bool,
    /// The name of the key that it has first waited for.
    key: Option<String>,
    /// Present while it waits.
    wake: Option<oneshot::Sender<()>>,
}

impl Waiter {
    fn follow(&mut self, participant: &Participant, has_overdue_lock: bool) {
        self.is_free = self.demand.is_met_by(participant);
        self.is_stranded = !self.is_free && has_overdue_lock;
    }

    fn holds_back(&self, lock: &Claim) -> bool {
        !self.is_stranded && self.demand.is_delayed_by(lock)
    }
}

/// A request's place in the queue, until it is dropped.
pub(crate) struct Place {
    queue: Arc<LockQueue>,
    number: u64,
    pub is_served: bool,
}

/// How a wait has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Waited {
    Turn,
    /// The queue moves, but the turn has not come yet.
    Advanced,
    Stuck,
}

impl LockQueue {
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Whether a new lock would overtake a request.
    pub fn is_overtaken_by(&self, lock: &Claim) -> bool {
        self.waiting.lock().values().any(|waiter| waiter.holds_back(lock))
    }

    pub fn join(self: &Arc<Self>, demand: Demand) -> Place {
        let mut waiting = self.waiting.lock();
        let number = waiting.last_key_value().map_or(0, |(last, _)| last + 1);
        waiting.insert(
            number,
            Waiter {
                demand,
                is_free: false,
                is_stranded: false,
                has_advanced: false,
                key: None,
                wake: None,
            },
        );
        self.is_used.store(true, Relaxed);
        Place { queue: self.clone(), number, is_served: false }
    }

    /// Follows each change of the locks, in the applier.
    pub fn update(&self, participant: &Participant, now_ms: u64) {
        let waiting = &mut *self.waiting.lock();
        let has_overdue_lock = participant.has_overdue_lock(now_ms);
        for waiter in waiting.values_mut() {
            waiter.follow(participant, has_overdue_lock);
        }
        wake_all_in_turn(waiting);
    }

    fn update_one(&self, number: u64, participant: &Participant, now_ms: u64) {
        let waiting = &mut *self.waiting.lock();
        if let Some(waiter) = waiting.get_mut(&number) {
            waiter.follow(participant, participant.has_overdue_lock(now_ms));
            if let (None, Demand::Use(claim) | Demand::Lock(claim)) = (&waiter.key, &waiter.demand)
            {
                waiter.key = participant.locks().name_conflict(claim);
            }
            if waiter.is_stranded {
                wake_all_in_turn(waiting)
            } else {
                wake_in_turn(waiting, number)
            }
        }
    }
}

fn wake_all_in_turn(waiting: &mut BTreeMap<u64, Waiter>) {
    let free = waiting.iter().filter(|(_, it)| it.is_free && it.wake.is_some());
    for number in Vec::from_iter(free.map(|(number, _)| *number)) {
        wake_in_turn(waiting, number);
    }
}

fn wake_in_turn(waiting: &mut BTreeMap<u64, Waiter>, number: u64) {
    let Waiter { demand, is_free, .. } = &waiting[&number];
    let overtakes = |lock| waiting.range(..number).any(|(_, it)| it.holds_back(lock));
    if *is_free
        && !matches!(demand, Demand::Lock(lock) if overtakes(lock))
        && let Some(wake) = waiting.get_mut(&number).and_then(|waiter| waiter.wake.take())
    {
        wake.send(());
    }
}

/// Compares one request with the locks at a log time.
pub(crate) type Inspection = Box<dyn FnOnce(&Participant, u64) + Send + Sync>;

impl Place {
    /// Waits for the request's turn. `inspect` must have the applier run its argument.
    pub fn wait(&self, timeout: Duration, inspect: impl FnOnce(Inspection)) -> Waited {
        let (wake, woken) = oneshot::pair();
        self.with_waiter(|it| (it.wake, it.is_free, it.has_advanced) = (Some(wake), false, false));
        let (queue, number) = (self.queue.clone(), self.number);
        inspect(Box::new(move |participant, now_ms| queue.update_one(number, participant, now_ms)));
        match woken.wait_until(Instant::now() + timeout) {
            Some(()) => Waited::Turn,
            None if self.with_waiter(|it| it.has_advanced) => Waited::Advanced,
            None => Waited::Stuck,
        }
    }

    /// Leaves the queue, and returns the name of the key that the request has waited for.
    pub fn leave(self) -> Option<String> {
        self.with_waiter(|waiter| waiter.key.take())
    }

    fn with_waiter<R>(&self, access: impl FnOnce(&mut Waiter) -> R) -> R {
        access(self.queue.waiting.lock().get_mut(&self.number).expect("only the drop removes it"))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let waiting = &mut *self.queue.waiting.lock();
        waiting.remove(&self.number);
        self.queue.is_used.store(!waiting.is_empty(), Relaxed);
        for (_, later) in waiting.range_mut(self.number..) {
            later.has_advanced |= self.is_served;
        }
        wake_all_in_turn(waiting);
    }
}

#[cfg(test)]
mod tests {
    use squall_api::partitions::GroupId;
    use squall_kvserver_core::cross::{AttemptId, IfLocked, KeySet, Mode, Position, Step};

    use super::*;

    fn write_of(key: &'static str) -> Claim {
        let keys = KeySet { keys: [(0, key.into())].into(), ..KeySet::default() };
        Claim { mode: Mode::Write, keys }
    }

    fn poll(place: &Place) -> Waited {
        place.wait(Duration::ZERO, |inspection| inspection(&Participant::default(), 0))
    }

    #[test]
    fn lock_waits_only_for_the_earlier_requests_that_it_would_delay() {
        let queue = Arc::<LockQueue>::default();
        let first = queue.join(Demand::Use(write_of("a")));
        let [same, other] = ["a", "b"].map(|key| queue.join(Demand::Lock(write_of(key))));
        assert_eq!([&first, &same, &other].map(poll), [Waited::Turn, Waited::Stuck, Waited::Turn]);
        assert!(queue.is_overtaken_by(&write_of("b")) && !queue.is_overtaken_by(&write_of("c")));
        drop(first);
        assert_eq!(poll(&same), Waited::Turn);
        drop((same, other));
        assert!(!queue.is_used());
    }

    #[test]
    fn turn_comes_with_the_end_of_the_lock_and_of_the_earlier_request() {
        let (queue, mut locked) = (Arc::<LockQueue>::default(), Participant::default());
        let lock = Step::Lock {
            attempt: AttemptId { nonce: 1, home: GroupId::ROOT, epoch: 0 },
            claim: write_of("a"),
            lease_ms: 500,
            if_locked: IfLocked::Fail,
            added_bytes: 0,
            uses_values: false,
        };
        locked.step(lock, Position { group: GroupId::ROOT, term: 1, index: 1 }, 0);
        let wait = |place: &Place, meanwhile: Box<dyn FnOnce()>| {
            place.wait(Duration::ZERO, |inspection| {
                inspection(&locked, 0);
                meanwhile();
            })
        };
        let [mut first, second] = [(); 2].map(|()| queue.join(Demand::Lock(write_of("a"))));
        let third = queue.join(Demand::Lock(write_of("a")));
        let unlock = || queue.update(&Participant::default(), 0);
        assert_eq!(wait(&first, Box::new(|| {})), Waited::Stuck);
        assert_eq!(wait(&first, Box::new(unlock)), Waited::Turn);
        first.is_served = true;
        assert_eq!(wait(&third, Box::new(|| drop(first))), Waited::Advanced);
        assert_eq!(
            wait(
                &third,
                Box::new(|| {
                    unlock();
                    drop(second);
                })
            ),
            Waited::Turn
        );

        for (now_ms, holds_back) in [(499, true), (500, false)] {
            queue.update(&locked, now_ms);
            assert_eq!(queue.is_overtaken_by(&write_of("a")), holds_back);
        }
    }
}
