//! The requests that wait at a leader because they have met a lock. It is not replicated, and only
//! gives each request its turn: the state machine still decides whether that runs.
//!
//! A new lock does not overtake a waiting request that it would delay. So every request gets its
//! turn, however many transactions use its keys.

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
    /// An earlier request was served since this one has begun its latest wait.
    has_advanced: bool,
    /// The name of the key that it has first waited for.
    key: Option<String>,
    /// Present while it waits.
    wake: Option<oneshot::Sender<()>>,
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
        self.waiting.lock().values().any(|waiter| waiter.demand.is_delayed_by(lock))
    }

    pub fn join(self: &Arc<Self>, demand: Demand) -> Place {
        let mut waiting = self.waiting.lock();
        let number = waiting.last_key_value().map_or(0, |(last, _)| last + 1);
        waiting.insert(
            number,
            Waiter { demand, is_free: false, has_advanced: false, key: None, wake: None },
        );
        self.is_used.store(true, Relaxed);
        Place { queue: self.clone(), number, is_served: false }
    }

    /// Follows each change of the locks, in the applier.
    pub fn update(&self, participant: &Participant) {
        let waiting = &mut *self.waiting.lock();
        for waiter in waiting.values_mut() {
            waiter.is_free = waiter.demand.is_met_by(participant);
        }
        wake_all_in_turn(waiting);
    }

    fn update_one(&self, number: u64, participant: &Participant) {
        let waiting = &mut *self.waiting.lock();
        if let Some(waiter) = waiting.get_mut(&number) {
            waiter.is_free = waiter.demand.is_met_by(participant);
            if let (None, Demand::Use(claim) | Demand::Lock(claim)) = (&waiter.key, &waiter.demand)
            {
                waiter.key = participant.locks().name_conflict(claim);
            }
            wake_in_turn(waiting, number);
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
    let overtakes = |lock| waiting.range(..number).any(|(_, it)| it.demand.is_delayed_by(lock));
    if *is_free
        && !matches!(demand, Demand::Lock(lock) if overtakes(lock))
        && let Some(wake) = waiting.get_mut(&number).and_then(|waiter| waiter.wake.take())
    {
        wake.send(());
    }
}

/// Compares one request with the present locks.
pub(crate) type Inspection = Box<dyn FnOnce(&Participant) + Send + Sync>;

impl Place {
    /// Waits for the request's turn. `inspect` must have the applier run its argument.
    pub fn wait(&self, timeout: Duration, inspect: impl FnOnce(Inspection)) -> Waited {
        let (wake, woken) = oneshot::pair();
        self.with_waiter(|it| (it.wake, it.is_free, it.has_advanced) = (Some(wake), false, false));
        let (queue, number) = (self.queue.clone(), self.number);
        inspect(Box::new(move |participant| queue.update_one(number, participant)));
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
    use squall_kvserver_core::cross::{KeySet, Mode};

    use super::*;

    fn write_of(key: &'static str) -> Claim {
        let keys = KeySet { keys: [(0, key.into())].into(), ..KeySet::default() };
        Claim { mode: Mode::Write, keys }
    }

    fn poll(place: &Place) -> Waited {
        place.wait(Duration::ZERO, |inspection| inspection(&Participant::default()))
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
}
