//! pthread locks, condition variables and semaphores for fibers. Called by `symbols/pthread.rs`.
//!
//! glibc waits with raw system calls that no hook sees. A fiber would block its worker, and
//! deadlock if the holder runs on the same worker. So a fiber calls the `try` function and, if that
//! fails, waits in the futex table under the object's address. The release hook wakes it after the
//! real release. glibc still owns the object's state: threads wait as usual, and all mutex kinds
//! work because each fiber has its own thread id.
//!
//! No wake-up is lost. The waiter announces itself and then tries again. The releaser releases and
//! then checks for announcements. Both write the object, so one sees the other.
//!
//! `pthread_cond_wait` releases its mutex without passing a hook. So once any fiber has waited,
//! threads too wait for condition variables in a queue here. A signal takes the oldest entry, or
//! goes to glibc if there is none. A broadcast goes to both. A waiter enqueues before it releases
//! the mutex, so a signal sent under the mutex finds it.
//!
//! Some releases pass no hook: those of a library bound to libc, or of a thread that entered
//! `pthread_cond_wait` before the first fiber waited. So at least one waiter polls the object: the
//! first, and any that was woken but lost the race. A poller that times out wakes a successor.
//!
//! Other processes cannot reach the table. A process-shared object is polled at a fixed interval,
//! and a waiter also wakes a successor when it acquires the object.

use crate::errno::{Errno, Result, check_int};
use crate::futex::{self, ANY_BIT, deadline_on};
use crate::real;
use core::ffi::{c_int, c_void};
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use libc::{
    clockid_t, pthread_cond_t, pthread_mutex_t, pthread_once_t, pthread_rwlock_t,
    pthread_spinlock_t, sem_t, timespec,
};
use squall_fiber::heap::{self, Queue};
use squall_fiber::lock::Lock;
use squall_fiber::{Current, WaitKind, Wake, Waker, is_forked_child};
use std::time::{Duration, Instant};

/// The first polling interval. It doubles, because a missed release becomes less likely.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The polling interval for process-shared objects.
const POLL_INTERVAL_SHARED: Duration = Duration::from_millis(1);
/// Attempts on a lock that a thread holds before the fiber suspends: a few microseconds.
const SPINS: u32 = 40;
/// The spin time for an adaptive mutex, which is meant to be held briefly. Allocators use them, and
/// must not switch to other fibers, which allocate too.
const SPIN_ADAPTIVE: Duration = Duration::from_millis(10);

/// Counts fibers that wait or are about to, and threads in the queues of condition variables.
static WAITING: AtomicUsize = AtomicUsize::new(0);
/// Whether a fiber has ever waited for an object.
static FIBERS_WAIT: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy)]
pub(crate) struct AbsTimeout(Option<(clockid_t, *const timespec)>);

impl AbsTimeout {
    pub(crate) const NONE: AbsTimeout = AbsTimeout(None);

    /// # Safety
    /// `time` points to a timespec for as long as the value is used.
    pub(crate) unsafe fn at(clock: clockid_t, time: *const timespec) -> Self {
        AbsTimeout(Some((clock, time)))
    }

    /// Some functions reject an invalid time even if they need not wait.
    fn is_valid(self) -> bool {
        // SAFETY: by the contract of `at`.
        self.0.is_none_or(|(_, time)| (0..1_000_000_000).contains(&unsafe { &*time }.tv_nsec))
    }

    fn deadline(self) -> core::result::Result<Option<Instant>, c_int> {
        let Some((clock, time)) = self.0 else { return Ok(None) };
        if !self.is_valid() {
            return Err(libc::EINVAL);
        }
        // SAFETY: by the contract of `at`.
        Ok(deadline_on(clock, unsafe { &*time }))
    }
}

/// The waiters that a release wakes.
#[derive(Clone, Copy)]
pub(crate) enum Next {
    One,
    /// The oldest waiter, or all readers if that is a reader.
    OneOrReaders,
    All,
}

/// Futex bits: readers of a read-write lock, and all other waiters.
const READER: u32 = 1;
const OTHER: u32 = 2;

/// Wakes the fibers that wait for an object. Call it after the release.
#[inline(always)]
pub(crate) fn released(address: usize, next: Next) {
    // On x86 the release, an atomic read-modify-write, is already a full barrier.
    #[cfg(not(target_arch = "x86_64"))]
    core::sync::atomic::fence(Ordering::SeqCst);
    if WAITING.load(Ordering::SeqCst) != 0 {
        wake_waiters(address, next);
    }
}

#[cold]
fn wake_waiters(address: usize, next: Next) {
    // A forked child has no waiters, and a thread of the parent may have held the table's lock.
    if is_forked_child() {
        return;
    }
    match next {
        Next::One => drop(futex::wake_fibers(address, 1, ANY_BIT)),
        Next::OneOrReaders => futex::wake_first_or_group(address, READER),
        Next::All => drop(futex::wake_fibers(address, usize::MAX, ANY_BIT)),
    }
}

/// Spends from the budget before a lock is taken, so that a loop that polls under a lock lets the
/// others run. Not on shared thread-locals: an allocator may be in the middle of using them.
#[inline(always)]
pub(crate) fn spend_budget(current: Current<'_>) {
    if current.has_private_tls() {
        current.spend_budget();
    }
}

/// Counts the caller in `WAITING` until dropped.
pub(crate) struct WaitCount;

impl WaitCount {
    pub(crate) fn new() -> Self {
        FIBERS_WAIT.store(true, Ordering::Relaxed);
        WAITING.fetch_add(1, Ordering::SeqCst);
        Self
    }
}

impl Drop for WaitCount {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until `attempt` returns anything but `EBUSY`.
fn acquire(
    current: Current<'_>,
    address: usize,
    bits: u32,
    is_shared: bool,
    limit: AbsTimeout,
    mut attempt: impl FnMut() -> c_int,
) -> c_int {
    let deadline = match limit.deadline() {
        Ok(deadline) => deadline,
        Err(error) => return error,
    };
    let _count = WaitCount::new();
    let mut interval = if is_shared { POLL_INTERVAL_SHARED } else { POLL_INTERVAL };
    let mut is_poller = false;
    loop {
        let mut result = libc::EBUSY;
        let is_over = || {
            result = attempt();
            result != libc::EBUSY
        };
        let until = |others_wait: bool| {
            is_poller |= !others_wait;
            if !is_poller {
                return deadline;
            }
            let next_poll = Instant::now() + interval;
            Some(deadline.map_or(next_poll, |deadline| deadline.min(next_poll)))
        };
        let wake = futex::wait_unless(current, address, bits, is_over, until);
        if wake.is_some_and(futex::is_interrupt) {
            wake_waiters(address, Next::OneOrReaders);
            return libc::ECANCELED;
        }
        if wake == Some(Wake::Ready) {
            is_poller = true;
            continue;
        }
        if wake == Some(Wake::TimedOut) {
            if deadline.is_none_or(|deadline| Instant::now() < deadline) {
                if !is_shared {
                    interval = (interval * 2).min(POLL_INTERVAL_MAX);
                }
                continue;
            }
            result = attempt();
        }
        let gave_up = result == libc::EBUSY;
        if is_shared || (is_poller && gave_up) {
            wake_waiters(address, Next::OneOrReaders);
        }
        return if gave_up { libc::ETIMEDOUT } else { result };
    }
}

/// The start of glibc's mutex. Static initialisers fix this layout for all versions.
#[repr(C)]
struct MutexWords {
    lock: u32,
    count: u32,
    owner: AtomicU32,
    users: u32,
    kind: AtomicU32,
}

const KIND_ERRORCHECK: u32 = libc::PTHREAD_MUTEX_ERRORCHECK as u32;
const KIND_ADAPTIVE: u32 = 3;
const KIND_MASK: u32 = 3;
/// Robust, priority inheritance, priority ceiling, process-shared.
const KIND_SPECIAL: u32 = 0x10 | 0x20 | 0x40 | 0x80;

/// # Safety
/// `mutex` is a mutex.
unsafe fn words<'a>(mutex: *mut pthread_mutex_t) -> &'a MutexWords {
    // SAFETY: a mutex begins with these words, and only the atomic ones are read.
    unsafe { &*mutex.cast::<MutexWords>() }
}

/// Returns the owner id that glibc records for the calling thread or fiber.
fn own_id() -> u32 {
    let mut mutex = MaybeUninit::<pthread_mutex_t>::zeroed();
    // SAFETY: the mutex is local, and zeroes with a kind are a valid static initialiser.
    unsafe {
        words(mutex.as_mut_ptr()).kind.store(KIND_ERRORCHECK, Ordering::Relaxed);
        real::pthread_mutex_trylock(mutex.as_mut_ptr());
        words(mutex.as_mut_ptr()).owner.load(Ordering::Relaxed)
    }
}

/// Lower ids belong to threads.
const FIBER_ID_MIN: u32 = 1 << 23;

/// # Safety
/// As for the function.
pub(crate) unsafe fn mutex_lock(
    current: Current<'_>,
    mutex: *mut pthread_mutex_t,
    limit: AbsTimeout,
) -> c_int {
    // SAFETY: by the contract.
    let attempt = || unsafe { real::pthread_mutex_trylock(mutex) };
    let result = attempt();
    if result != libc::EBUSY {
        return result;
    }
    // SAFETY: by the contract.
    let words = unsafe { words(mutex) };
    let kind = words.kind.load(Ordering::Relaxed);
    let owner = words.owner.load(Ordering::Relaxed);
    // Without private thread-locals all fibers of a worker have the same id.
    if (kind & KIND_MASK) == KIND_ERRORCHECK && current.has_private_tls() && owner == own_id() {
        return libc::EDEADLK;
    }
    // Under fiberize the holder is often a fiber that waits for this worker.
    if (kind & KIND_MASK) == KIND_ADAPTIVE && !cfg!(fiberize) {
        let end = Instant::now() + SPIN_ADAPTIVE;
        while Instant::now() < end {
            for _ in 0..SPINS {
                core::hint::spin_loop();
            }
            let result = attempt();
            if result != libc::EBUSY {
                return result;
            }
        }
    } else if owner < FIBER_ID_MIN {
        for _ in 0..SPINS {
            core::hint::spin_loop();
            let result = attempt();
            if result != libc::EBUSY {
                return result;
            }
        }
    }
    acquire(current, mutex as usize, OTHER, (kind & KIND_SPECIAL) != 0, limit, attempt)
}

/// Unlocks from a fiber or a thread.
///
/// # Safety
/// As for the function.
#[inline(always)]
pub(crate) unsafe fn mutex_unlock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: by the contract.
    let result = unsafe { real::pthread_mutex_unlock(mutex) };
    released(mutex as usize, Next::One);
    result
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Read,
    Write,
}

/// # Safety
/// As for the functions.
pub(crate) unsafe fn rwlock_lock(
    current: Current<'_>,
    rwlock: *mut pthread_rwlock_t,
    hold: LockMode,
    limit: AbsTimeout,
) -> c_int {
    if !limit.is_valid() {
        return libc::EINVAL;
    }
    // SAFETY: by the contract.
    let attempt = || unsafe {
        match hold {
            LockMode::Read => real::pthread_rwlock_tryrdlock(rwlock),
            LockMode::Write => real::pthread_rwlock_trywrlock(rwlock),
        }
    };
    let result = attempt();
    if result != libc::EBUSY {
        return result;
    }
    #[repr(C)]
    struct Words {
        counts_and_futexes: [u32; 6],
        writer: AtomicU32,
        shared: u32,
    }
    // SAFETY: a lock begins with these words in all versions of glibc.
    let words = unsafe { &*rwlock.cast::<Words>() };
    if current.has_private_tls() && words.writer.load(Ordering::Relaxed) == own_id() {
        return libc::EDEADLK;
    }
    let bits = if hold == LockMode::Read { READER } else { OTHER };
    acquire(current, rwlock as usize, bits, words.shared != 0, limit, attempt)
}

/// # Safety
/// As for the functions.
pub(crate) unsafe fn semaphore_wait(
    current: Current<'_>,
    semaphore: *mut sem_t,
    limit: AbsTimeout,
) -> Result<c_int> {
    if !limit.is_valid() {
        return Err(Errno::INVAL);
    }
    let attempt = || {
        // SAFETY: by the contract.
        match check_int(unsafe { real::sem_trywait(semaphore) }) {
            Ok(_) => 0,
            Err(Errno::AGAIN) => libc::EBUSY,
            Err(errno) => errno.0,
        }
    };
    let mut result = attempt();
    if result == libc::EBUSY {
        // SAFETY: by the contract.
        let is_shared = unsafe { has(semaphore.cast(), &SEMAPHORE_SHARED) };
        result = acquire(current, semaphore as usize, OTHER, is_shared, limit, attempt);
    }
    if result == 0 { Ok(0) } else { Err(Errno(result)) }
}

/// Yields between spins, because the holder may be a fiber that needs this worker.
///
/// # Safety
/// As for the function.
pub(crate) unsafe fn spin_lock(current: Current<'_>, lock: *mut pthread_spinlock_t) -> c_int {
    loop {
        for _ in 0..SPINS {
            // SAFETY: by the contract.
            let result = unsafe { real::pthread_spin_trylock(lock) };
            if result != libc::EBUSY {
                return result;
            }
            core::hint::spin_loop();
        }
        current.yield_now();
    }
}

/// Where this glibc stores an attribute: `byte offset << 8 | bit mask`, or 0 if not found.
static COND_MONOTONIC: AtomicUsize = AtomicUsize::new(0);
static COND_SHARED: AtomicUsize = AtomicUsize::new(0);
static SEMAPHORE_SHARED: AtomicUsize = AtomicUsize::new(0);

/// Call once, before `main`.
pub(crate) fn find_attributes() {
    const PRIVATE: c_int = libc::PTHREAD_PROCESS_PRIVATE;
    const SHARED: c_int = libc::PTHREAD_PROCESS_SHARED;
    let condition = |clock, shared| {
        let mut attributes = MaybeUninit::<libc::pthread_condattr_t>::uninit();
        let mut condition = MaybeUninit::<pthread_cond_t>::zeroed();
        // SAFETY: all memory is local. An unused condition variable need not be destroyed.
        unsafe {
            libc::pthread_condattr_init(attributes.as_mut_ptr());
            libc::pthread_condattr_setclock(attributes.as_mut_ptr(), clock);
            libc::pthread_condattr_setpshared(attributes.as_mut_ptr(), shared);
            libc::pthread_cond_init(condition.as_mut_ptr(), attributes.as_ptr());
            core::mem::transmute::<pthread_cond_t, [u8; size_of::<pthread_cond_t>()]>(
                condition.assume_init(),
            )
        }
    };
    let semaphore = |shared| {
        let mut semaphore = MaybeUninit::<sem_t>::zeroed();
        // SAFETY: as above.
        unsafe {
            libc::sem_init(semaphore.as_mut_ptr(), shared, 0);
            core::mem::transmute::<sem_t, [u8; size_of::<sem_t>()]>(semaphore.assume_init())
        }
    };
    fn difference(one: &[u8], other: &[u8]) -> usize {
        let place = one.iter().zip(other).position(|(a, b)| a != b);
        place.map_or(0, |place| (place << 8) | usize::from(one[place] ^ other[place]))
    }
    let plain = condition(libc::CLOCK_REALTIME, PRIVATE);
    let monotonic = difference(&plain, &condition(libc::CLOCK_MONOTONIC, PRIVATE));
    COND_MONOTONIC.store(monotonic, Ordering::Relaxed);
    COND_SHARED
        .store(difference(&plain, &condition(libc::CLOCK_REALTIME, SHARED)), Ordering::Relaxed);
    SEMAPHORE_SHARED.store(difference(&semaphore(0), &semaphore(1)), Ordering::Relaxed);
}

/// # Safety
/// `object` is of the type that the attribute was found in.
unsafe fn has(object: *mut c_void, attribute: &AtomicUsize) -> bool {
    let attribute = attribute.load(Ordering::Relaxed);
    // SAFETY: by the contract; the place was found in such an object.
    let byte = unsafe { object.cast::<u8>().add(attribute >> 8).read_volatile() };
    (byte & attribute as u8) != 0
}

/// Returns the clock of a condition variable's timeouts.
///
/// # Safety
/// `condition` is a condition variable.
pub(crate) unsafe fn clock_of(condition: *mut pthread_cond_t) -> clockid_t {
    // SAFETY: by the contract.
    if unsafe { has(condition.cast(), &COND_MONOTONIC) } {
        libc::CLOCK_MONOTONIC
    } else {
        libc::CLOCK_REALTIME
    }
}

/// A waiter of a condition variable.
enum Sleeper {
    Fiber(Waker),
    /// A thread that sleeps until the word is 1.
    Thread(*const AtomicU32),
}

// SAFETY: the word is on the stack of a thread that returns only after its entry is removed. A
// signaller that removes the entry uses the word only while it holds the queue's lock.
unsafe impl Send for Sleeper {}

struct Entry {
    condition: usize,
    sleeper: Sleeper,
}

const QUEUES: usize = 64;
static SLEEPERS: [Lock<Queue<Entry>>; QUEUES] = [const { Lock::new(Queue::new()) }; QUEUES];

fn queue(condition: usize) -> &'static Lock<Queue<Entry>> {
    let hash = (condition >> 3).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    &SLEEPERS[hash >> (usize::BITS - QUEUES.trailing_zeros())]
}

/// Whether threads have to wait for condition variables here.
#[inline]
pub(crate) fn fibers_wait() -> bool {
    FIBERS_WAIT.load(Ordering::Relaxed)
}

/// Wakes up to `count` waiters of the queue, oldest first. Returns how many.
#[inline]
pub(crate) fn signal(condition: *mut pthread_cond_t, count: usize) -> usize {
    if WAITING.load(Ordering::SeqCst) == 0 { 0 } else { signal_queue(condition as usize, count) }
}

#[cold]
fn signal_queue(condition: usize, count: usize) -> usize {
    if is_forked_child() {
        return 0;
    }
    let mut woken = 0;
    let mut queue = queue(condition).lock();
    while woken < count
        && let Some(entry) = queue.remove_first(|entry| entry.condition == condition)
    {
        woken += match entry.sleeper {
            // A waiter that has timed out does not consume the signal.
            Sleeper::Fiber(waker) => {
                #[cfg(fiberize)]
                let _signals = crate::fiberize::NoHandlers::enter();
                usize::from(waker.wake(Wake::Ready))
            }
            Sleeper::Thread(word) => {
                // SAFETY: the thread waits at least until the queue is unlocked; see `Sleeper`.
                let word = unsafe { &*word };
                word.store(1, Ordering::Release);
                futex::wake_thread(word);
                1
            }
        };
    }
    woken
}

/// # Safety
/// As for the functions.
pub(crate) unsafe fn condition_wait(
    current: Current<'_>,
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    limit: AbsTimeout,
) -> c_int {
    let deadline = match limit.deadline() {
        Ok(deadline) => deadline,
        Err(error) => return error,
    };
    let _count = WaitCount::new();
    // SAFETY: by the contract.
    let is_shared = unsafe { has(condition.cast(), &COND_SHARED) };
    let wait = current.begin_wait(WaitKind::Futex, condition as u64);
    let waker = wait.waker();
    if !is_shared {
        let sleeper = Sleeper::Fiber(waker.clone());
        queue(condition as usize)
            .lock()
            .push_back(Entry { condition: condition as usize, sleeper });
    }
    let leave = || {
        queue(condition as usize).lock().retain(
            |entry| !matches!(&entry.sleeper, Sleeper::Fiber(other) if other.is_same(&waker)),
        );
    };
    // SAFETY: by the contract.
    let error = unsafe { mutex_unlock(mutex) };
    if error != 0 {
        wait.abandon();
        leave();
        return error;
    }
    // Another process cannot wake a fiber, so use spurious wake-ups, which POSIX allows.
    let until = match deadline {
        deadline if !is_shared => deadline,
        deadline => {
            let next_poll = Instant::now() + POLL_INTERVAL_SHARED;
            Some(deadline.map_or(next_poll, |deadline| deadline.min(next_poll)))
        }
    };
    let wake = futex::block(wait, until);
    if wake == Wake::TimedOut || futex::is_interrupt(wake) {
        leave();
    }
    // SAFETY: by the contract.
    let relocked = unsafe { mutex_lock(current, mutex, AbsTimeout::NONE) };
    match wake {
        _ if relocked != 0 => relocked,
        Wake::TimedOut if until == deadline => libc::ETIMEDOUT,
        _ => 0,
    }
}

/// Waits in the queue of this file. Returns `None` if the thread must wait in glibc instead.
///
/// # Safety
/// As for the functions.
#[cold]
pub(crate) unsafe fn condition_wait_in_thread(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    limit: AbsTimeout,
) -> Option<c_int> {
    // SAFETY: by the contract.
    if is_forked_child() || unsafe { has(condition.cast(), &COND_SHARED) } {
        return None;
    }
    let deadline = match limit.deadline() {
        Ok(deadline) => deadline,
        Err(error) => return Some(error),
    };
    let _count = WaitCount::new();
    #[cfg(not(fiberize))]
    let word = &AtomicU32::new(0);
    #[cfg(fiberize)]
    // SAFETY: a thread-local of the caller.
    let word = unsafe { &*crate::fiberize::condition_word() };
    let here = core::ptr::from_ref(word);
    let queue = queue(condition as usize);
    queue.lock().push_back(Entry { condition: condition as usize, sleeper: Sleeper::Thread(here) });
    let leave = || {
        let mut queue = queue.lock();
        let entries = queue.len();
        queue.retain(|entry| !matches!(entry.sleeper, Sleeper::Thread(other) if other == here));
        queue.len() < entries
    };
    // SAFETY: by the contract.
    let error = unsafe { mutex_unlock(mutex) };
    if error != 0 {
        leave();
        return Some(error);
    }
    let mut timed_out = false;
    while word.load(Ordering::Acquire) == 0 {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if left == Some(Duration::ZERO) {
            // If the entry is gone, a signal came just in time.
            timed_out = leave();
            break;
        }
        futex::sleep_thread(word, 0, left);
    }
    if cfg!(fiberize) {
        // After `pthread_cancel` the entry is still there.
        leave();
        word.swap(0, Ordering::AcqRel);
    }
    // The signaller may use the word until it releases the lock.
    drop(queue.lock());
    // SAFETY: by the contract.
    let relocked = unsafe { real::pthread_mutex_lock(mutex) };
    Some(match (relocked, timed_out) {
        (0, true) => libc::ETIMEDOUT,
        (relocked, _) => relocked,
    })
}

/// The state bits of glibc's `pthread_once_t`.
const ONCE_RUNNING: u32 = 1;
const ONCE_DONE: u32 = 2;

/// The initialisations that fibers run now.
static INITIALISING: Lock<heap::Vec<usize>> = Lock::new(heap::vec());

/// Runs `pthread_once` in a fiber. The initialiser may suspend, so other callers must suspend too.
///
/// # Safety
/// As for the function.
pub(crate) unsafe fn once(
    current: Current<'_>,
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) -> c_int {
    /// Wakes the waiters even if a C++ initialiser throws.
    struct OnceGuard(usize);
    impl Drop for OnceGuard {
        fn drop(&mut self) {
            INITIALISING.lock().retain(|other| *other != self.0);
            released(self.0, Next::All);
        }
    }
    let address = control as usize;
    // SAFETY: by the contract; glibc changes the word atomically.
    let word = unsafe { AtomicU32::from_ptr(control.cast()) };
    let mut is_claimed = false;
    let mut claim = || {
        let state = word.load(Ordering::Acquire);
        if (state & ONCE_DONE) != 0 {
            return 0;
        }
        let mut initialising = INITIALISING.lock();
        if initialising.contains(&address) || (state & ONCE_RUNNING) != 0 {
            return libc::EBUSY;
        }
        initialising.push(address);
        is_claimed = true;
        0
    };
    if claim() == libc::EBUSY {
        // An initialiser on a plain thread wakes no fiber, so poll as for a shared object.
        acquire(current, address, OTHER, true, AbsTimeout::NONE, claim);
    }
    let _guard = is_claimed.then(|| OnceGuard(address));
    // SAFETY: by the contract.
    unsafe { real::pthread_once(control, initialise) }
}
