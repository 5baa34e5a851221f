//! Read-write locks.
//!
//! glibc passes a released lock on to the threads that wait inside it, and can hold readers back
//! for a waiting writer. A fiber in the table gets neither, and could starve. So a writer whose
//! lock prefers writers waits on a kernel thread, as does any fiber that has waited too long.

use super::mutex::own_id;
use super::table::{self, Next, OTHER, READER};
use super::{AbsTimeout, NEEDS_THREAD, Request, Scope, thread, with_limit};
use crate::real;
use core::ffi::c_int;
use core::sync::atomic::{AtomicU32, Ordering};
use libc::pthread_rwlock_t;
use squall_fiber::Current;
use std::time::{Duration, Instant};

/// How long a fiber loses races before it takes a thread.
const STARVATION_TIME: Duration = Duration::from_millis(10);

/// glibc's lock, from version 2.25. Static initialisers fix the place of `kind`.
#[repr(C)]
struct Words {
    readers: AtomicU32,
    futexes: [AtomicU32; 5],
    writer: AtomicU32,
    shared: AtomicU32,
    unused: [AtomicU32; 4],
    kind: AtomicU32,
}

/// In `readers`: a writer holds the lock or is next.
const HAS_WRITER: u32 = 2;
/// In `readers`: the count of readers that hold the lock or wait for it.
const READER_COUNT: u32 = !7;
const KIND_PREFER_READERS: u32 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Read,
    Write,
}

/// A live lock, and how the caller wants it.
#[derive(Clone, Copy)]
pub(crate) struct RwLock(*mut pthread_rwlock_t, Mode);

impl RwLock {
    /// # Safety
    /// The lock is valid while the value is used.
    #[inline(always)]
    pub(crate) unsafe fn new(rwlock: *mut pthread_rwlock_t, mode: Mode) -> Self {
        Self(rwlock, mode)
    }

    #[inline(always)]
    fn words<'a>(self) -> &'a Words {
        // SAFETY: a lock begins with these words.
        unsafe { &*self.0.cast::<Words>() }
    }

    #[inline(always)]
    fn is_shared(self) -> bool {
        self.words().shared.load(Ordering::Relaxed) != 0
    }

    #[inline(always)]
    fn attempt(self) -> c_int {
        // SAFETY: by the contract of `new`.
        unsafe {
            match self.1 {
                Mode::Read => real::pthread_rwlock_tryrdlock(self.0),
                Mode::Write => real::pthread_rwlock_trywrlock(self.0),
            }
        }
    }

    #[inline(always)]
    pub(crate) fn try_lock(self) -> c_int {
        if self.is_shared()
            && self.makes_owner()
            && let Some(result) = thread::take_ownership(&|| self.attempt())
        {
            return result;
        }
        self.attempt()
    }

    /// Whether glibc knows of another waiter of this mode. One thread per mode is enough.
    fn has_peer_in_glibc(self) -> bool {
        let peers = if self.1 == Mode::Read { READER_COUNT } else { HAS_WRITER };
        (self.words().readers.load(Ordering::Relaxed) & peers) != 0
    }

    fn is_preferred(self) -> bool {
        self.1 == Mode::Write && self.words().kind.load(Ordering::Relaxed) != KIND_PREFER_READERS
    }
}

impl Request for RwLock {
    /// A reader needs its id only to find that it is the writer too.
    #[inline(always)]
    fn scope(self) -> Scope {
        match self.is_shared() {
            false => Scope::Private,
            true if self.makes_owner() || thread::is_owner() => Scope::Owned,
            true => Scope::Shared,
        }
    }

    #[inline(always)]
    fn in_glibc(self, limit: AbsTimeout) -> c_int {
        // SAFETY: by the contracts of `new` and `AbsTimeout::at`.
        let result = unsafe {
            match self.1 {
                Mode::Read => with_limit!(
                    pthread_rwlock_rdlock pthread_rwlock_timedrdlock pthread_rwlock_clockrdlock(
                        self.0, limit
                    )
                ),
                Mode::Write => with_limit!(
                    pthread_rwlock_wrlock pthread_rwlock_timedwrlock pthread_rwlock_clockwrlock(
                        self.0, limit
                    )
                ),
            }
        };
        if result == libc::ETIMEDOUT {
            // A writer has held the readers back.
            table::released(self.0 as usize, Next::All);
        }
        result
    }

    fn on_worker(self, current: Current<'_>, limit: AbsTimeout, may_leave: bool) -> c_int {
        if !limit.is_valid() {
            return libc::EINVAL;
        }
        let result = self.attempt();
        if result != libc::EBUSY {
            return result;
        }
        if current.has_private_tls() && self.words().writer.load(Ordering::Relaxed) == own_id() {
            return libc::EDEADLK;
        }
        if may_leave && (self.is_shared() || self.is_preferred()) {
            return NEEDS_THREAD;
        }
        let start = may_leave.then(Instant::now);
        let starves = || {
            !self.has_peer_in_glibc()
                && start.is_some_and(|start| start.elapsed() >= STARVATION_TIME)
        };
        let attempt = || match self.attempt() {
            libc::EBUSY if starves() => NEEDS_THREAD,
            result => result,
        };
        let bits = if self.1 == Mode::Read { READER } else { OTHER };
        table::wait(current, self.0 as usize, bits, self.is_shared(), limit, attempt)
    }

    #[inline(always)]
    fn makes_owner(self) -> bool {
        self.1 == Mode::Write
    }

    fn adopt(self) {
        if self.makes_owner() {
            self.words().writer.store(own_id(), Ordering::Relaxed);
        }
    }
}

/// # Safety
/// As for the function.
#[inline(always)]
pub(crate) unsafe fn unlock(rwlock: *mut pthread_rwlock_t) -> c_int {
    // SAFETY: by the contract.
    let unlock = move || unsafe { real::pthread_rwlock_unlock(rwlock) };
    let lock = RwLock(rwlock, Mode::Write);
    // The caller holds the lock, so any writer is the caller.
    let result = if lock.is_shared() && lock.words().writer.load(Ordering::Relaxed) != 0 {
        thread::give_up_ownership(&unlock).unwrap_or_else(unlock)
    } else {
        unlock()
    };
    table::released(rwlock as usize, Next::OneOrReaders);
    result
}
