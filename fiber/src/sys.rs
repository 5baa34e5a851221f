//! The runtime's own system calls, which bypass libc and the hooks.
//!
//! No allocation, logging or thread-locals: hooks call this before anything is initialised.

use crate::arch;
use core::ffi::{CStr, c_void};
use core::ptr::NonNull;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Makes a system call. Returns `-errno` on failure and leaves `errno` unchanged.
///
/// # Safety
/// As for the system call.
///
/// # Blocking
/// Blocks the thread if the call does.
#[inline(always)]
pub unsafe fn raw_syscall(number: libc::c_long, args: [libc::c_long; 6]) -> libc::c_long {
    // SAFETY: passed through to the caller's contract.
    unsafe { arch::raw_syscall(number, args) }
}

/// Blocks the thread while `*word == expected`, at most for `timeout`. May return spuriously.
pub(crate) fn futex_wait(word: &AtomicU32, expected: u32, timeout: Option<Duration>) {
    let timespec = timeout.map(|t| libc::timespec {
        tv_sec: t.as_secs().min(i64::MAX as u64) as libc::time_t,
        tv_nsec: t.subsec_nanos() as libc::c_long,
    });
    let timespec = timespec.as_ref().map_or(0, |timespec| core::ptr::from_ref(timespec) as i64);
    let (word, wait) = (word.as_ptr() as i64, libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG);
    // SAFETY: `word` is a live, aligned u32 and `timespec` is null or points to a live timespec.
    unsafe { raw_syscall(libc::SYS_futex, [word, wait.into(), expected.into(), timespec, 0, 0]) };
}

/// Wakes up to `count` threads in [`futex_wait`]. `word` may dangle.
pub(crate) fn futex_wake(word: *const AtomicU32, count: u32) {
    let wake = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: waking touches no memory; the address is only a key.
    unsafe { raw_syscall(libc::SYS_futex, [word as i64, wake.into(), count.into(), 0, 0, 0]) };
}

pub(crate) fn thread_id() -> i32 {
    // SAFETY: gettid has no arguments and no effect.
    unsafe { raw_syscall(libc::SYS_gettid, [0; 6]) as i32 }
}

/// Returns the clock that measures the CPU time of a thread of this process.
pub(crate) fn cpu_clock(thread_id: i32) -> libc::clockid_t {
    // The kernel's encoding of "the CPU clock (2) of one thread (4)", see clock_getcpuclockid(3).
    ((!thread_id) << 3) | 2 | 4
}

/// Sets the name that `top` and `perf` show for the calling thread. The kernel keeps 15 bytes.
pub(crate) fn name_thread(name: &str) {
    let mut text = [0u8; 16];
    text[..15].iter_mut().zip(name.bytes()).for_each(|(place, byte)| *place = byte);
    let arguments = [libc::PR_SET_NAME.into(), text.as_ptr() as i64, 0, 0, 0, 0];
    // SAFETY: the text ends with NUL.
    unsafe { raw_syscall(libc::SYS_prctl, arguments) };
}

pub(crate) fn yield_thread() {
    // SAFETY: the call takes nothing.
    unsafe { raw_syscall(libc::SYS_sched_yield, [0; 6]) };
}

/// Maps zeroed private memory. Not by libc's `mmap`, which allocators such as tcmalloc interpose.
pub(crate) fn map(bytes: usize) -> Option<NonNull<u8>> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: a new anonymous mapping aliases nothing.
    let address = unsafe {
        raw_syscall(libc::SYS_mmap, [0, bytes as i64, access.into(), flags.into(), -1, 0])
    };
    NonNull::new(usize::try_from(address).ok()? as *mut u8)
}

/// # Safety
/// The memory came from [`map`] and is not in use.
pub(crate) unsafe fn unmap(memory: NonNull<u8>, bytes: usize) {
    // SAFETY: by the contract.
    unsafe { raw_syscall(libc::SYS_munmap, [memory.as_ptr() as i64, bytes as i64, 0, 0, 0, 0]) };
}

/// Looks up a symbol that not every glibc has. For start-up only: `dlsym` may allocate.
pub(crate) fn symbol(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: `name` is a C string; dlsym only looks it up.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    (!address.is_null()).then_some(address)
}

static UNBLOCKED: AtomicU64 = AtomicU64::new(0);

/// Keeps the runtime from blocking a signal. In a simulation, atomic instructions raise one.
#[doc(hidden)]
pub fn never_block(signal: libc::c_int) {
    UNBLOCKED.fetch_or(1 << (signal - 1), Ordering::Relaxed);
}

/// Removes the signals of [`never_block`] from a mask.
pub(crate) fn blockable(mask: u64) -> u64 {
    mask & !UNBLOCKED.load(Ordering::Relaxed)
}

/// Replaces the calling thread's signal mask if one is given. Returns the previous mask.
pub(crate) fn set_signal_mask(mask: Option<u64>) -> u64 {
    let (mask, mut previous) = (mask.map(blockable), 0u64);
    let mask = mask.as_ref().map_or(0, |mask| core::ptr::from_ref(mask) as i64);
    let args = [libc::SIG_SETMASK.into(), mask, &raw mut previous as i64, 8, 0, 0];
    // SAFETY: the kernel's signal set has 8 bytes.
    unsafe { raw_syscall(libc::SYS_rt_sigprocmask, args) };
    previous
}

/// Leaves the process's signals to the threads that run the program. Returns the previous mask.
pub(crate) fn block_program_signals() -> u64 {
    // glibc's `setuid` waits until every thread has handled this signal.
    const SIGSETXID: u32 = 33;
    set_signal_mask(Some(!(1 << (SIGSETXID - 1))))
}
