//! Mutexes and spin locks. All private kinds work on a worker: each fiber has its own thread id.

use super::table::{self, Next, OTHER};
use super::{AbsTimeout, NEEDS_THREAD, Request, Scope, thread, with_limit};
use crate::real;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicU32, Ordering};
use libc::{pthread_mutex_t, pthread_spinlock_t};
use squall_fiber::Current;
use std::time::{Duration, Instant};

/// Attempts on a lock that a thread holds before the fiber suspends: a few microseconds.
const SPINS: u32 = 40;
/// The spin time for an adaptive mutex, which is meant to be held briefly. Allocators use them, and
/// must not switch to other fibers, which allocate too.
const SPIN_ADAPTIVE: Duration = Duration::from_millis(10);
/// Lower ids belong to threads.
const FIBER_ID_MIN: u32 = 1 << 23;

/// The start of glibc's mutex. Static initialisers fix this layout for all versions.
#[repr(C)]
struct Words {
    lock: AtomicU32,
    count: AtomicU32,
    owner: AtomicU32,
    users: AtomicU32,
    kind: AtomicU32,
}

const KIND_RECURSIVE: u32 = libc::PTHREAD_MUTEX_RECURSIVE as u32;
const KIND_ERRORCHECK: u32 = libc::PTHREAD_MUTEX_ERRORCHECK as u32;
const KIND_ADAPTIVE: u32 = 3;
const KIND_MASK: u32 = 3;
/// Robust, priority inheritance, priority ceiling.
const KIND_KERNEL: u32 = 0x10 | 0x20 | 0x40;
const KIND_SHARED: u32 = 0x80;

/// A live mutex.
#[derive(Clone, Copy)]
pub(crate) struct Mutex(*mut pthread_mutex_t);

impl Mutex {
    /// # Safety
    /// The mutex is valid while the value is used, and only its owner unlocks it.
    #[inline(always)]
    pub(crate) unsafe fn new(mutex: *mut pthread_mutex_t) -> Self {
        Self(mutex)
    }

    #[inline(always)]
    fn words<'a>(self) -> &'a Words {
        // SAFETY: a mutex begins with these words.
        unsafe { &*self.0.cast::<Words>() }
    }

    #[inline(always)]
    fn attempt(self) -> c_int {
        // SAFETY: by the contract of `new`.
        unsafe { real::pthread_mutex_trylock(self.0) }
    }

    #[inline(always)]
    pub(crate) fn try_lock(self) -> c_int {
        if self.scope() == Scope::Owned
            && let Some(result) = thread::take_ownership(&|| self.attempt())
        {
            return result;
        }
        self.attempt()
    }

    #[inline(always)]
    pub(crate) fn unlock(self) -> c_int {
        // SAFETY: by the contract of `new`.
        let unlock = move || unsafe { real::pthread_mutex_unlock(self.0) };
        let result = match self.scope() {
            Scope::Owned => thread::give_up_ownership(&unlock).unwrap_or_else(unlock),
            _ => unlock(),
        };
        table::released(self.0 as usize, Next::One);
        result
    }

    /// Unlocks for a condition wait, which has chosen the thread and the id. As in glibc, the
    /// waiter counts as a user until [`Mutex::end_wait`], so that the mutex cannot be destroyed.
    pub(super) fn unlock_for_wait(self) -> c_int {
        self.words().users.fetch_add(1, Ordering::Relaxed);
        // SAFETY: by the contract of `new`.
        let result = unsafe { real::pthread_mutex_unlock(self.0) };
        match result {
            0 => table::released(self.0 as usize, Next::One),
            _ => self.end_wait(),
        }
        result
    }

    /// Call it with the mutex held again: glibc changes the count without atomics.
    pub(super) fn end_wait(self) {
        self.words().users.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the first result other than EBUSY of a few attempts.
    fn spin(self, kind: u32, owner: u32) -> Option<c_int> {
        let attempt_after = |spins| {
            (0..spins).for_each(|_| core::hint::spin_loop());
            Some(self.attempt()).filter(|result| *result != libc::EBUSY)
        };
        // Under fiberize the holder is often a fiber that waits for this worker.
        if kind == KIND_ADAPTIVE && !cfg!(fiberize) {
            let end = Instant::now() + SPIN_ADAPTIVE;
            (0..).take_while(|_: &u64| Instant::now() < end).find_map(|_| attempt_after(SPINS))
        } else if owner < FIBER_ID_MIN {
            (0..SPINS).find_map(|_| attempt_after(1))
        } else {
            None
        }
    }
}

impl Request for Mutex {
    #[inline(always)]
    fn scope(self) -> Scope {
        match self.words().kind.load(Ordering::Relaxed) {
            kind if (kind & (KIND_KERNEL | KIND_SHARED)) == 0 => Scope::Private,
            kind if (kind & KIND_KERNEL) != 0 => Scope::Owned,
            kind if matches!(kind & KIND_MASK, KIND_RECURSIVE | KIND_ERRORCHECK) => Scope::Owned,
            _ => Scope::Shared,
        }
    }

    #[inline(always)]
    fn in_glibc(self, limit: AbsTimeout) -> c_int {
        // SAFETY: by the contracts of `new` and `AbsTimeout::at`.
        unsafe {
            with_limit!(pthread_mutex_lock pthread_mutex_timedlock pthread_mutex_clocklock(
                self.0, limit
            ))
        }
    }

    fn on_worker(self, current: Current<'_>, limit: AbsTimeout, may_leave: bool) -> c_int {
        let result = self.attempt();
        if result != libc::EBUSY {
            return result;
        }
        let kind = self.words().kind.load(Ordering::Relaxed) & KIND_MASK;
        let owner = self.words().owner.load(Ordering::Relaxed);
        // Without private thread-locals all fibers of a worker have the same id.
        if kind == KIND_ERRORCHECK && current.has_private_tls() && owner == own_id() {
            return libc::EDEADLK;
        }
        self.spin(kind, owner).unwrap_or_else(|| match self.scope() {
            Scope::Shared if may_leave => NEEDS_THREAD,
            scope => {
                let polls = scope != Scope::Private;
                table::wait(current, self.0 as usize, OTHER, polls, limit, || self.attempt())
            }
        })
    }

    fn makes_owner(self) -> bool {
        true
    }
}

/// Returns the owner id that glibc records for the calling thread or fiber.
pub(super) fn own_id() -> u32 {
    let mut memory = MaybeUninit::<pthread_mutex_t>::zeroed();
    // Zeroes with a kind are a valid static initialiser.
    let mutex = Mutex(memory.as_mut_ptr());
    mutex.words().kind.store(KIND_ERRORCHECK, Ordering::Relaxed);
    mutex.attempt();
    mutex.words().owner.load(Ordering::Relaxed)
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
        if cfg!(fiberize) && current.interruption().is_some() {
            return libc::ECANCELED;
        }
        current.yield_now();
    }
}
