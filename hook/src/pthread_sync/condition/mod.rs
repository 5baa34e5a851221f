//! Condition variables.
//!
//! `pthread_cond_wait` releases its mutex without passing a hook. So once any fiber has waited,
//! threads too wait for condition variables in a queue here. A signal takes the oldest entry, or
//! goes to glibc if there is none. A broadcast goes to both. A waiter enqueues before it releases
//! the mutex, so a signal sent under the mutex finds it.
//!
//! Other processes cannot reach the queues, so all wait in glibc for a process-shared variable.

#[cfg(fiberize)]
pub(crate) mod moves;

use super::layout::{COND_MONOTONIC, COND_SHARED, has};
use super::mutex::Mutex;
use super::table::{self, POLL_INTERVAL_SHARED};
use super::{AbsTimeout, NEEDS_THREAD, Request, Scope, thread};
use crate::futex;
use crate::os::{in_fiber, takes_fiber_path};
use core::ffi::c_int;
use core::ptr;
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use libc::{clockid_t, pthread_cond_t};
use squall_fiber::heap::Queue;
use squall_fiber::lock::Lock;
use squall_fiber::{Current, WaitKind, Wake, Waker, is_forked_child};
use std::time::{Duration, Instant};

/// In a thread's word: a signaller has removed the entry. `pthread_cancel` counts in the low bits.
const SIGNALLED: u32 = 1 << 31;

enum Sleeper {
    Fiber(Waker),
    /// A thread that sleeps while the word is 0.
    Thread(*const AtomicU32),
}

// SAFETY: the word's thread returns only after it has removed its entry or has seen `SIGNALLED`.
unsafe impl Send for Sleeper {}

struct Entry {
    condition: usize,
    sleeper: Sleeper,
}

#[repr(align(64))]
struct Bucket {
    /// The queue's length, for signallers without the lock.
    waiters: AtomicUsize,
    queue: Lock<Queue<Entry>>,
}

const BUCKETS: usize = 64;
static TABLE: [Bucket; BUCKETS] =
    [const { Bucket { waiters: AtomicUsize::new(0), queue: Lock::new(Queue::new()) } }; BUCKETS];

impl Bucket {
    fn change<R>(&self, f: impl FnOnce(&mut Queue<Entry>) -> R) -> R {
        let mut queue = self.queue.lock();
        let result = f(&mut queue);
        self.waiters.store(queue.len(), Ordering::SeqCst);
        result
    }

    /// Returns false if a signaller has removed the entry.
    fn remove(&self, is_own: impl Fn(&Sleeper) -> bool) -> bool {
        self.change(|queue| queue.remove_first(|entry| is_own(&entry.sleeper))).is_some()
    }
}

impl Sleeper {
    /// Returns false if the wait has timed out, and so does not consume the signal.
    fn wake(self) -> bool {
        match self {
            Self::Fiber(waker) => waker.wake(Wake::Ready),
            Self::Thread(word) => {
                // SAFETY: see `Sleeper`.
                unsafe { &*word }.fetch_or(SIGNALLED, Ordering::Release);
                futex::wake_thread(word);
                true
            }
        }
    }
}

/// A live condition variable.
#[derive(Clone, Copy)]
pub(crate) struct Condition(*mut pthread_cond_t);

impl Condition {
    /// # Safety
    /// The condition variable is valid at the start of each call.
    #[inline(always)]
    pub(crate) unsafe fn new(condition: *mut pthread_cond_t) -> Self {
        Self(condition)
    }

    /// Returns the clock of its timeouts.
    pub(crate) fn clock(self) -> clockid_t {
        // SAFETY: by the contract of `new`.
        if unsafe { has(self.0.cast(), &COND_MONOTONIC) } {
            libc::CLOCK_MONOTONIC
        } else {
            libc::CLOCK_REALTIME
        }
    }

    fn is_shared(self) -> bool {
        // SAFETY: by the contract of `new`.
        unsafe { has(self.0.cast(), &COND_SHARED) }
    }

    #[inline(always)]
    fn bucket(self) -> &'static Bucket {
        let hash = (self.0 as usize >> 3).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        &TABLE[hash >> (usize::BITS - BUCKETS.trailing_zeros())]
    }

    fn enqueue(self, sleeper: Sleeper) {
        let entry = Entry { condition: self.0 as usize, sleeper };
        self.bucket().change(|queue| queue.push_back(entry));
    }

    /// Wakes up to `count` waiters of the queue, oldest first. Returns how many.
    #[inline]
    pub(crate) fn signal(self, count: usize) -> usize {
        if self.bucket().waiters.load(Ordering::SeqCst) == 0 { 0 } else { self.signal_queue(count) }
    }

    #[cold]
    fn signal_queue(self, count: usize) -> usize {
        if is_forked_child() {
            return 0;
        }
        self.bucket().change(|queue| {
            let mut woken = 0;
            while woken < count
                && let Some(entry) = queue.remove_first(|entry| entry.condition == self.0 as usize)
            {
                woken += usize::from(entry.sleeper.wake());
            }
            woken
        })
    }

    /// Waits as a fiber, as a thread in the fibers' queue, or else with `in_glibc`.
    ///
    /// Under fiberize there are three more results. With [`NEEDS_THREAD`] the caller repeats the
    /// call on a carrier, with ECANCELED it resumes the wait there, and with EINTR it acts on
    /// `pthread_cancel`.
    pub(crate) fn wait(
        self,
        mutex: Mutex,
        limit: AbsTimeout,
        in_glibc: &dyn Fn() -> c_int,
    ) -> c_int {
        let is_shared = self.is_shared();
        let begin = |serve: &dyn Fn(Wait) -> c_int| match limit.deadline() {
            Ok(deadline) => serve(Wait { condition: self, mutex, deadline }),
            Err(error) => error,
        };
        let as_thread = || {
            if is_shared || !table::fibers_wait() || is_forked_child() {
                return in_glibc();
            }
            begin(&Wait::in_thread)
        };
        let elsewhere = match mutex.scope() {
            Scope::Owned => thread::as_owner(&as_thread),
            _ if !is_shared => None,
            _ if cfg!(fiberize) => takes_fiber_path().then_some(NEEDS_THREAD),
            _ => thread::wait(&as_thread),
        };
        let on_worker = || in_fiber(|current, _| begin(&|wait| wait.on_worker(current)));
        match elsewhere.or_else(|| takes_fiber_path().then(on_worker)?) {
            None => as_thread(),
            Some(result) => result,
        }
    }
}

/// One call of `pthread_cond_wait`.
#[derive(Clone, Copy)]
struct Wait {
    condition: Condition,
    mutex: Mutex,
    deadline: Option<Instant>,
}

impl Wait {
    fn on_worker(self, current: Current<'_>) -> c_int {
        table::expect_fibers();
        let (bucket, is_shared) = (self.condition.bucket(), self.condition.is_shared());
        let wait = current.begin_wait(WaitKind::Futex, self.condition.0 as u64);
        let waker = wait.waker();
        if !is_shared {
            self.condition.enqueue(Sleeper::Fiber(waker.clone()));
        }
        let is_own = |other: &Sleeper| matches!(other, Sleeper::Fiber(own) if own.is_same(&waker));
        if let error @ 1.. = self.mutex.unlock_for_wait() {
            wait.abandon();
            bucket.remove(is_own);
            return error;
        }
        // The fiber has got no thread, so it uses spurious wake-ups, which POSIX allows.
        let next_poll = is_shared.then(|| Instant::now() + POLL_INTERVAL_SHARED);
        let until = self.deadline.into_iter().chain(next_poll).min();
        let wake = futex::block(wait, until);
        #[cfg(fiberize)]
        if futex::is_interrupt(wake) && self.become_thread(is_own) {
            return moves::suspend(self, None);
        }
        if wake == Wake::TimedOut {
            bucket.remove(is_own);
        }
        let is_late = wake == Wake::TimedOut && until == self.deadline;
        let result = if is_late { libc::ETIMEDOUT } else { 0 };
        let may_leave = crate::in_world_or(|_, _| false, || true);
        let relocked = match self.mutex.on_worker(current, AbsTimeout::NONE, may_leave) {
            #[cfg(fiberize)]
            NEEDS_THREAD | libc::ECANCELED => return moves::suspend(self, Some(result)),
            #[cfg(not(fiberize))]
            NEEDS_THREAD => super::acquire_elsewhere(self.mutex, AbsTimeout::NONE),
            relocked => relocked,
        };
        self.end(relocked, result)
    }

    fn in_thread(self) -> c_int {
        #[cfg(not(fiberize))]
        let word = &AtomicU32::new(0);
        #[cfg(fiberize)]
        let word = moves::own_word();
        self.condition.enqueue(Sleeper::Thread(word));
        if let error @ 1.. = self.mutex.unlock_for_wait() {
            self.leave(word);
            return error;
        }
        self.end_in_thread(self.sleep(word))
    }

    /// Returns 0 after a signal, ETIMEDOUT, or EINTR for `pthread_cancel`.
    fn sleep(self, word: &AtomicU32) -> c_int {
        let reason = loop {
            let left = self.deadline.map(|end| end.saturating_duration_since(Instant::now()));
            match word.load(Ordering::Acquire) {
                0 if left == Some(Duration::ZERO) => break libc::ETIMEDOUT,
                0 => futex::sleep_thread(word, 0, left),
                SIGNALLED.. => break 0,
                _ if is_cancel_enabled() => break libc::EINTR,
                _ => _ = word.fetch_and(SIGNALLED, Ordering::Relaxed),
            }
        };
        // A waiter that has consumed a signal must act on it.
        if self.leave(word) { reason } else { 0 }
    }

    /// Removes a thread's entry and resets its word. Returns false if a signaller came first.
    fn leave(self, word: &AtomicU32) -> bool {
        let is_own = |other: &Sleeper| matches!(other, Sleeper::Thread(at) if ptr::eq(*at, word));
        let was_queued =
            word.load(Ordering::Acquire) < SIGNALLED && self.condition.bucket().remove(is_own);
        word.swap(0, Ordering::AcqRel);
        was_queued
    }

    fn end_in_thread(self, result: c_int) -> c_int {
        self.end(self.mutex.in_glibc(AbsTimeout::NONE), result)
    }

    fn end(self, relocked: c_int, result: c_int) -> c_int {
        self.mutex.end_wait();
        if relocked == 0 { result } else { relocked }
    }
}

fn is_cancel_enabled() -> bool {
    unsafe extern "C" {
        fn pthread_setcancelstate(state: c_int, old: *mut c_int) -> c_int;
    }
    const ENABLE: c_int = 0;
    const DISABLE: c_int = 1;
    let mut state = ENABLE;
    // SAFETY: restores the state that it has read.
    unsafe {
        pthread_setcancelstate(DISABLE, &mut state);
        pthread_setcancelstate(state, &mut 0);
    }
    state == ENABLE
}
