//! A fiber's wait state: one atomic word and two cancellation flags.
//!
//! The word packs a generation, the reason of the last wake-up, and a phase:
//!
//! ```text
//!   Running --begin--> Waiting --park (worker, after the switch)--> Parked
//!      ^                  |                                            |
//!      +------ wake ------+------------------ wake, and queue ---------+
//! ```
//!
//! 1. Only the fiber leaves `Running`. Only its worker turns `Waiting` into `Parked`. Any thread
//!    that knows the generation may end the wait.
//! 2. Each wait has its own generation, so a late timer or event cannot end a later wait.
//! 3. The thread that turns `Parked` into `Running` gains exclusive access and queues the fiber.
//! 4. During a wait, the reason's bits are the [`Causes`] of cancellation that may end it.
//!
//! Nothing here allocates or blocks. Loom models are at the end of the file.

use crate::asymmetric_fence;
use crate::fiber::Wake;
#[cfg(not(loom))]
use core::sync::atomic::{AtomicU8, AtomicU64, Ordering};
#[cfg(loom)]
use loom::sync::atomic::{AtomicU8, AtomicU64, Ordering};

const PHASE_MASK: u64 = 0b11;
const RUNNING: u64 = 0;
const WAITING: u64 = 1;
const PARKED: u64 = 2;
const REASON_SHIFT: u32 = 2;
const REASON_MASK: u64 = 0b11 << REASON_SHIFT;
const GENERATION_SHIFT: u32 = 4;

/// A set of the two ways to be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Causes(u8);

impl Causes {
    pub(crate) const NONE: Self = Self(0);
    /// `Fiber::cancel`. Its flag is never cleared.
    pub(crate) const FIBER: Self = Self(1);
    /// The token of the innermost region. The fiber clears the flag when it changes regions.
    pub(crate) const REGION: Self = Self(2);
    pub(crate) const ALL: Self = Self::FIBER.with(Self::REGION);

    pub(crate) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether it has at least one of `others`.
    #[inline]
    pub(crate) fn includes(self, others: Self) -> bool {
        (self.0 & others.0) != 0
    }

    /// See rule 4.
    #[inline]
    fn bits(self) -> u64 {
        u64::from(self.0) << REASON_SHIFT
    }
}

fn reason_bits(reason: Wake) -> u64 {
    match reason {
        Wake::Ready => 0,
        // The waiter knows which deadline was the earlier one.
        Wake::TimedOut | Wake::Expired => 1,
        Wake::Closed => 2,
        Wake::Cancelled => 3,
    }
}

fn reason_of(word: u64) -> Wake {
    match (word & REASON_MASK) >> REASON_SHIFT {
        0 => Wake::Ready,
        1 => Wake::TimedOut,
        2 => Wake::Closed,
        _ => Wake::Cancelled,
    }
}

/// Loom weakens `SeqCst` accesses to acquire and release, but models `SeqCst` fences.
#[inline(always)]
pub(crate) fn sequentially_consistent_for_loom() {
    #[cfg(loom)]
    loom::sync::atomic::fence(Ordering::SeqCst);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum WakeResult {
    /// The wait was already over.
    Stale,
    /// The wait ended before the fiber was parked, so its worker keeps it.
    NotParked,
    /// The caller has exclusive access and must queue the fiber.
    Schedule,
}

pub(crate) struct State {
    word: AtomicU64,
    /// The [`Causes`] that have happened.
    cancelled: AtomicU8,
}

impl State {
    pub(crate) const WORD_OFFSET: usize = core::mem::offset_of!(State, word);

    pub(crate) fn new() -> Self {
        Self { word: AtomicU64::new(1 << GENERATION_SHIFT), cancelled: AtomicU8::new(0) }
    }

    /// Returns the generation of the current or last wait.
    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.word.load(Ordering::Relaxed) >> GENERATION_SHIFT
    }

    pub(crate) fn is_running(&self) -> bool {
        (self.word.load(Ordering::Relaxed) & PHASE_MASK) == RUNNING
    }

    #[inline]
    pub(crate) fn is_cancelled(&self, causes: Causes) -> bool {
        Causes(self.cancelled.load(Ordering::Acquire)).includes(causes)
    }

    /// Begins a wait and returns its generation. Called by the fiber.
    #[inline]
    pub(crate) fn begin(&self) -> u64 {
        // By rule 1 no other thread writes the word now.
        let generation = self.generation() + 1;
        // Publishing the waker orders this store before any wake-up.
        self.word.store((generation << GENERATION_SHIFT) | WAITING, Ordering::Release);
        generation
    }

    /// Begins a wait with cancellation enabled. The fiber then checks [`State::is_cancel_pending`].
    #[inline]
    pub(crate) fn begin_interruptible(&self, causes: Causes) -> u64 {
        let generation = self.generation() + 1;
        self.word
            .store((generation << GENERATION_SHIFT) | causes.bits() | WAITING, Ordering::Release);
        generation
    }

    /// No cancellation is lost: the fiber writes the word and reads the flag, `cancel` does the
    /// reverse, and an asymmetric fence separates both pairs. So one side sees the other's write.
    #[inline]
    pub(crate) fn is_cancel_pending(&self, causes: Causes) -> bool {
        asymmetric_fence::light();
        self.is_cancelled(causes)
    }

    /// Lets cancellation end the current wait. Returns the reason if it is over. Called by the
    /// fiber.
    ///
    /// The fiber writes the word and reads the flag, `cancel` does the reverse, all `SeqCst`. If
    /// the fiber misses the flag, `cancel` sees this wait or a later state, and the argument
    /// repeats for the next wait. If both see each other, the compare-exchange picks one.
    #[inline]
    pub(crate) fn enable_cancel(&self, generation: u64, causes: Causes) -> Option<Wake> {
        let waiting = (generation << GENERATION_SHIFT) | WAITING;
        let enabled = self.word.compare_exchange(
            waiting,
            waiting | causes.bits(),
            Ordering::SeqCst,
            Ordering::Acquire,
        );
        sequentially_consistent_for_loom();
        match enabled {
            Err(word) => Some(reason_of(word)),
            Ok(_) if !Causes(self.cancelled.load(Ordering::SeqCst)).includes(causes) => None,
            Ok(_) => Some(self.end(generation, Wake::Cancelled)),
        }
    }

    /// Ends the fiber's own wait. Returns `reason`, or that of an earlier wake-up.
    pub(crate) fn end(&self, generation: u64, reason: Wake) -> Wake {
        match self.wake(generation, reason) {
            WakeResult::Stale => self.outcome().expect("a wait that is over has a reason"),
            WakeResult::NotParked | WakeResult::Schedule => reason,
        }
    }

    /// Sets a flag. Unless the caller is the fiber, it continues as [`State::cancel`] does.
    pub(crate) fn mark(&self, cause: Causes) {
        self.cancelled.fetch_or(cause.0, Ordering::SeqCst);
        // See `enable_cancel`.
        sequentially_consistent_for_loom();
    }

    /// Called by the fiber, between two waits.
    pub(crate) fn unmark_region(&self) {
        self.cancelled.fetch_and(!Causes::REGION.0, Ordering::SeqCst);
    }

    /// Sets the fiber's flag and ends an interruptible wait.
    pub(crate) fn cancel(&self) -> WakeResult {
        self.mark(Causes::FIBER);
        // Ending a visible wait needs no heavy fence.
        match self.cancel_current_wait() {
            WakeResult::Stale => {}
            woken => return woken,
        }
        // See `is_cancel_pending`. A wait that begins after the fence sees the flag.
        asymmetric_fence::heavy();
        self.cancel_current_wait()
    }

    /// Ends the current wait if one of its causes has happened. The flags are read after the word,
    /// so a late call cannot end a wait that began after the fiber left the cancelled region.
    pub(crate) fn cancel_current_wait(&self) -> WakeResult {
        let word = self.word.load(Ordering::SeqCst);
        let happened = Causes(self.cancelled.load(Ordering::SeqCst));
        if (word & PHASE_MASK) != RUNNING && (word & happened.bits()) != 0 {
            self.wake(word >> GENERATION_SHIFT, Wake::Cancelled)
        } else {
            WakeResult::Stale
        }
    }

    #[inline]
    pub(crate) fn wake(&self, generation: u64, reason: Wake) -> WakeResult {
        let mut word = self.word.load(Ordering::Acquire);
        loop {
            let phase = word & PHASE_MASK;
            if (word >> GENERATION_SHIFT) != generation || phase == RUNNING {
                return WakeResult::Stale;
            }
            let woken =
                (generation << GENERATION_SHIFT) | (reason_bits(reason) << REASON_SHIFT) | RUNNING;
            match self.word.compare_exchange_weak(word, woken, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) if phase == PARKED => return WakeResult::Schedule,
                Ok(_) => return WakeResult::NotParked,
                Err(current) => word = current,
            }
        }
    }

    /// Returns why the wait has ended, if it has. Called by the fiber.
    #[inline]
    pub(crate) fn outcome(&self) -> Option<Wake> {
        let word = self.word.load(Ordering::Acquire);
        ((word & PHASE_MASK) == RUNNING).then(|| reason_of(word))
    }

    /// Gives up the worker's exclusive access after the switch. False if the wait has already
    /// ended.
    #[inline]
    pub(crate) fn park(&self) -> bool {
        let mut word = self.word.load(Ordering::Relaxed);
        // By rule 1 only the end of the wait can come in between.
        while (word & PHASE_MASK) == WAITING {
            let parked = (word & !PHASE_MASK) | PARKED;
            match self.word.compare_exchange_weak(word, parked, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return true,
                Err(current) => word = current,
            }
        }
        false
    }

    /// Ends the fiber's own wait. Returns true if a wake-up came first.
    #[inline]
    pub(crate) fn abandon(&self, generation: u64) -> bool {
        let before = self.word.swap((generation << GENERATION_SHIFT) | RUNNING, Ordering::AcqRel);
        (before & PHASE_MASK) == RUNNING
    }

    /// Invalidates all wakers. The caller has exclusive access.
    pub(crate) fn invalidate_wakers(&self) {
        self.word.store(((self.generation() + 1) << GENERATION_SHIFT) | RUNNING, Ordering::Release);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::sync::Arc;
    use loom::sync::atomic::AtomicUsize;
    use loom::thread;

    /// A fiber and its worker on one thread. Counts how often a waker gained exclusive access.
    struct Model {
        state: State,
        scheduled: AtomicUsize,
    }

    impl Model {
        fn new() -> Arc<Self> {
            Arc::new(Self { state: State::new(), scheduled: AtomicUsize::new(0) })
        }

        fn note(&self, woken: WakeResult) {
            if woken == WakeResult::Schedule {
                self.scheduled.fetch_add(1, Ordering::SeqCst);
            }
        }

        /// Waits as `Wait::block_interruptible` and the worker do. True if the fiber is left
        /// parked.
        fn wait(&self, generation: u64) -> bool {
            self.state.enable_cancel(generation, Causes::ALL).is_none()
                && self.state.outcome().is_none()
                && self.state.park()
        }
    }

    #[test]
    fn loom_no_wait_sleeps_through_a_cancel() {
        loom::model(|| {
            let model = Model::new();
            let canceller = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.note(model.state.cancel()))
            };
            let parked = model.wait(model.state.begin());
            canceller.join().unwrap();
            assert_eq!(model.state.outcome(), Some(Wake::Cancelled));
            assert_eq!(model.scheduled.load(Ordering::SeqCst), usize::from(parked));
        });
    }

    #[test]
    fn loom_begin_interruptible_loses_no_cancel() {
        loom::model(|| {
            let model = Model::new();
            let canceller = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.note(model.state.cancel()))
            };
            // One wait ends immediately; only the canceller can end the second.
            let first = model.state.begin_interruptible(Causes::ALL);
            let _ = model.state.is_cancel_pending(Causes::ALL);
            model.state.abandon(first);
            model.state.begin_interruptible(Causes::ALL);
            let parked = !model.state.is_cancel_pending(Causes::ALL)
                && model.state.outcome().is_none()
                && model.state.park();
            canceller.join().unwrap();
            if parked {
                assert_eq!(model.state.outcome(), Some(Wake::Cancelled));
            }
            assert_eq!(model.scheduled.load(Ordering::SeqCst), usize::from(parked));
        });
    }

    #[test]
    fn loom_a_wait_without_errors_is_not_cancelled() {
        loom::model(|| {
            let model = Model::new();
            let canceller = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.note(model.state.cancel()))
            };
            let generation = model.state.begin();
            assert!(model.state.park());
            canceller.join().unwrap();
            assert_eq!(model.state.outcome(), None);
            assert_eq!(model.state.wake(generation, Wake::Ready), WakeResult::Schedule);
            // The next interruptible wait is cancelled.
            assert!(!model.wait(model.state.begin()));
            assert_eq!(model.state.outcome(), Some(Wake::Cancelled));
        });
    }

    #[test]
    fn loom_a_region_does_not_cancel_a_wait_after_its_end() {
        loom::model(|| {
            let model = Model::new();
            model.state.mark(Causes::REGION);
            let canceller = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.note(model.state.cancel_current_wait()))
            };
            model.state.unmark_region();
            assert!(model.wait(model.state.begin()));
            canceller.join().unwrap();
            assert_eq!(model.state.outcome(), None);
        });
    }

    /// A waker races with a canceller. Exactly one ends the wait.
    #[test]
    fn loom_one_of_waker_and_canceller_ends_the_wait() {
        let mut model = loom::model::Builder::new();
        // In full, three threads take minutes.
        model.preemption_bound = Some(3);
        model.check(|| {
            let model = Model::new();
            let generation = model.state.begin();
            let waker = {
                let model = Arc::clone(&model);
                thread::spawn(move || {
                    let woken = model.state.wake(generation, Wake::Ready);
                    model.note(woken);
                    woken != WakeResult::Stale
                })
            };
            let canceller = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.note(model.state.cancel()))
            };
            let parked = model.wait(generation);
            let was_woken = waker.join().unwrap();
            canceller.join().unwrap();
            let outcome = model.state.outcome();
            assert_eq!(outcome, Some(if was_woken { Wake::Ready } else { Wake::Cancelled }));
            assert_eq!(model.scheduled.load(Ordering::SeqCst), usize::from(parked));
        });
    }

    /// A stale waker races with the next wait.
    #[test]
    fn loom_a_late_wake_up_does_nothing_to_the_next_wait() {
        loom::model(|| {
            let model = Model::new();
            let first = model.state.begin();
            let late = {
                let model = Arc::clone(&model);
                thread::spawn(move || model.state.wake(first, Wake::Closed))
            };
            let was_woken = model.state.abandon(first);
            let second = model.state.begin();
            assert!(model.wait(second));
            assert_eq!(late.join().unwrap() != WakeResult::Stale, was_woken);
            assert_eq!(model.state.wake(second, Wake::Ready), WakeResult::Schedule);
            assert_eq!(model.state.outcome(), Some(Wake::Ready));
        });
    }
}
