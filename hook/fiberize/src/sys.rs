//! System calls, past the exported functions. For the whole library.
//!
//! All of it is async-signal-safe.

use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicU32, Ordering};

/// glibc's signal for `pthread_cancel`.
pub(crate) const SIGCANCEL: c_int = 32;
/// glibc's signal for `setuid`. A program can neither block nor handle it.
pub(crate) const SIGSETXID: c_int = 33;

/// A set of signals, as the kernel takes it.
pub(crate) type Signals = u64;
/// The size that system calls take along with a set.
pub(crate) const SIGNALS_BYTES: usize = size_of::<Signals>();
pub(crate) const SIGNAL_MAX: c_int = 64;
/// All signals but the one that glibc and sysmon need.
pub(crate) const BLOCKABLE: Signals = !bit(SIGSETXID);

pub(crate) const fn bit(signal: c_int) -> Signals {
    1 << (signal - 1)
}

pub(crate) fn each(signals: Signals) -> impl Iterator<Item = c_int> {
    (1..=SIGNAL_MAX).filter(move |signal| (signals & bit(*signal)) != 0)
}

/// Makes a system call, and returns `-errno` on failure.
macro_rules! kernel {
    ($number:ident $(, $argument:expr)*) => {
        squall_fiber::sys::raw_syscall(libc::$number, crate::sys::padded(&[$($argument as _),*]))
    };
}
pub(crate) use kernel;

/// Fills up with zeroes, or drops the words beyond `N`.
pub(crate) fn padded<const N: usize>(words: &[c_long]) -> [c_long; N] {
    core::array::from_fn(|index| words.get(index).copied().unwrap_or(0))
}

pub(crate) fn errno() -> c_int {
    // SAFETY: the caller's own errno.
    unsafe { *libc::__errno_location() }
}

pub(crate) fn set_errno(errno: c_int) {
    // SAFETY: the caller's own errno.
    unsafe { *libc::__errno_location() = errno };
}

/// Returns the kernel thread's id, also in a fiber.
pub(crate) fn thread_id() -> c_int {
    // SAFETY: takes no arguments.
    unsafe { kernel!(SYS_gettid) as c_int }
}

pub(crate) fn page_bytes() -> usize {
    // SAFETY: only reads a constant.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

pub(crate) fn pthread_self() -> libc::pthread_t {
    // SAFETY: only reads the thread pointer.
    unsafe { libc::pthread_self() }
}

/// Changes the kernel thread's mask, and returns the previous one.
pub(crate) fn mask(how: c_int, signals: Signals) -> Signals {
    let mut old = 0;
    // SAFETY: both sets have the given size.
    unsafe { kernel!(SYS_rt_sigprocmask, how, &raw const signals, &raw mut old, SIGNALS_BYTES) };
    old
}

/// Returns the blocked signals that wait for the kernel thread or the process.
pub(crate) fn pending() -> Signals {
    let mut signals = 0;
    // SAFETY: the set has the given size.
    unsafe { kernel!(SYS_rt_sigpending, &raw mut signals, SIGNALS_BYTES) };
    signals
}

/// Whether a kernel thread of this process has the id.
pub(crate) fn is_own_thread(thread_id: c_int) -> bool {
    // SAFETY: signal 0 only checks the ids.
    unsafe { kernel!(SYS_tgkill, std::process::id(), thread_id, 0) == 0 }
}

pub(crate) fn kill(thread_id: c_int, signal: c_int) {
    // SAFETY: takes no memory.
    unsafe { kernel!(SYS_tgkill, std::process::id(), thread_id, signal) };
}

/// The kernel's `struct sigaction`.
#[derive(Default, Clone, Copy)]
#[repr(C)]
pub(crate) struct Action {
    pub(crate) handler: usize,
    pub(crate) flags: u64,
    restorer: usize,
    pub(crate) mask: Signals,
}

impl Action {
    pub(crate) fn of(signal: c_int) -> Self {
        let mut action = Self::default();
        // SAFETY: fills the struct.
        unsafe { kernel!(SYS_rt_sigaction, signal, 0, &raw mut action, SIGNALS_BYTES) };
        action
    }

    /// # Safety
    /// The handler is async-signal-safe and fits the flags.
    pub(crate) unsafe fn install(self, signal: c_int) {
        // SAFETY: by the contract.
        unsafe { kernel!(SYS_rt_sigaction, signal, &raw const self, 0, SIGNALS_BYTES) };
    }
}

/// Blocks the kernel thread while `*word == expected`. May return early.
pub(crate) fn futex_wait(word: &AtomicU32, expected: u32) {
    let wait = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the word is live.
    unsafe { kernel!(SYS_futex, word.as_ptr(), wait, expected) };
}

/// Changes the word and wakes its waiters.
pub(crate) fn futex_notify(word: &AtomicU32) {
    word.fetch_add(1, Ordering::SeqCst);
    let wake = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the address is only a key.
    unsafe { kernel!(SYS_futex, word.as_ptr(), wake, c_int::MAX) };
}
