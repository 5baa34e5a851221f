//! The library's constructor, the start of the workers at the first `pthread_create`, and their
//! loss in a forked child. For `calls/`.
//!
//! A process without threads never starts them, so it can fork and change users as usual.

use core::sync::atomic::{AtomicBool, Ordering};
use std::os::fd::RawFd;
use std::sync::OnceLock;
use std::time::Duration;

use squall_fiber::{Scheduler, SchedulerConfig, foreign};

use crate::glibc::{self, Glibc};
use crate::place::{self, Place};
use crate::report::{self, Reason};
use crate::sys::{self, Signals, bit, kernel};
use crate::{calls, limits, memory, settings, sysmon, variables};

/// The signals that a fiber causes itself. Workers block all others.
const SYNCHRONOUS: Signals = bit(libc::SIGSEGV)
    | bit(libc::SIGBUS)
    | bit(libc::SIGFPE)
    | bit(libc::SIGILL)
    | bit(libc::SIGTRAP)
    | bit(libc::SIGSYS)
    | bit(libc::SIGPIPE)
    | bit(libc::SIGXFSZ);

/// An epoll instance, its duplicate, an eventfd and a timerfd.
const DESCRIPTORS_PER_WORKER: usize = 4;
/// Numbers that stay free for other threads while the workers start.
const DESCRIPTORS_SPARE: RawFd = 8;

pub(crate) struct Runtime {
    pub(crate) scheduler: Scheduler,
    /// The descriptors of the workers, in ascending order.
    descriptors: Vec<RawFd>,
    /// As of the start.
    pub(crate) cgroup_threads_max: Option<u64>,
}

static RUNTIME: OnceLock<Result<Runtime, Reason>> = OnceLock::new();
/// False while the constructors of libraries before this one run.
static IS_CONSTRUCTED: AtomicBool = AtomicBool::new(false);

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = {
    extern "C" fn construct() {
        Glibc::get();
        // SAFETY: both functions last as long as the process. The child's runs before those that
        // the program registers.
        unsafe {
            if settings::get().reports {
                libc::atexit(report::print_summary);
            }
            libc::pthread_atfork(None, None, Some(in_forked_child));
        }
        place::NAMES_WORKERS.store(settings::is_on(variables::NAME_WORKERS), Ordering::Relaxed);
        IS_CONSTRUCTED.store(true, Ordering::Release);
    }
    construct
};

/// Returns the runtime if it has started, in this process or before a fork.
pub(crate) fn get() -> Option<&'static Runtime> {
    RUNTIME.get()?.as_ref().ok()
}

/// Lists the descriptors that the program must not close.
pub(crate) fn descriptors() -> &'static [RawFd] {
    match get() {
        Some(runtime) if !squall_fiber::is_forked_child() => &runtime.descriptors,
        _ => &[],
    }
}

/// Returns the runtime, or why the new thread must be a plain one.
pub(crate) fn get_or_start() -> Result<&'static Runtime, Reason> {
    if squall_fiber::is_forked_child() {
        return Err(Reason::Forked);
    }
    Glibc::get().ok_or(Reason::Unsupported)?;
    if RUNTIME.get().is_none() && !has_resources() {
        return Err(Reason::NoResources);
    }
    // A new worker needs the linker's lock, and the constructor may wait for its thread.
    if !IS_CONSTRUCTED.load(Ordering::Acquire) || foreign::holds_loader_lock() {
        return Err(Reason::Constructor);
    }
    RUNTIME.get_or_init(start).as_ref().map_err(|reason| *reason)
}

/// Checks for what the start would abort without. std needs a key for its threads.
fn has_resources() -> bool {
    const BYTES: usize = 64 << 20;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    let mut key = 0;
    // SAFETY: frees only what it has taken.
    unsafe {
        let address = kernel!(SYS_mmap, 0, BYTES, libc::PROT_WRITE, flags, -1, 0);
        address > 0
            && kernel!(SYS_munmap, address, BYTES) == 0
            && libc::pthread_key_create(&mut key, None) == 0
            && libc::pthread_key_delete(key) == 0
    }
}

fn start() -> Result<Runtime, Reason> {
    if glibc::symbol(c"_cgo_topofstack").is_some() {
        return Err(Reason::Go);
    }
    // Squall and the sanitizers replace this function, and hardly a program takes its address.
    if !glibc::symbol(c"recvmmsg").is_some_and(|function| glibc::is_own_code(function as usize)) {
        return Err(Reason::Interposed);
    }
    squall_fiber::private_tls_support().map_err(|_| Reason::Unsupported)?;
    let mut config = SchedulerConfig::default();
    if let Some(workers) = settings::get().workers {
        config.threads = workers.into();
    }
    foreign::enable(sysmon::tick);
    memory::supply_linker();
    squall_fiber::set_watchdog(Duration::ZERO);
    squall_fiberize_hooks::fiberize::expect_fibers();
    sysmon::install_handler();
    let count = config.threads * DESCRIPTORS_PER_WORKER;
    let (scheduler, descriptors) =
        with_worker_mask(|| with_high_descriptors(count, || squall_iomanager::scheduler(config)));
    let scheduler = scheduler.map_err(|_| Reason::NoWorkers)?;
    calls::catch_broken_pipes();
    // Sysmon needs the linker's lock to start, and a fiber that blocks a worker may hold it.
    sysmon::kernel_thread();
    // A thread's first malloc may open a file in /sys, with a number that the program expects.
    foreign::await_workers(&scheduler);
    Ok(Runtime { scheduler, descriptors, cgroup_threads_max: limits::cgroup_threads_max() })
}

/// Calls `start` with the signal mask that the workers must inherit.
pub(crate) fn with_worker_mask<T>(start: impl FnOnce() -> T) -> T {
    let mask = sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE & !SYNCHRONOUS);
    let result = start();
    sys::mask(libc::SIG_SETMASK, mask);
    result
}

/// Makes the `count` descriptors that `open` creates the last below 1,024, and lists them. Programs
/// expect the lowest free number from `open`, and `dup2` to small numbers of their choice.
fn with_high_descriptors<T>(count: usize, open: impl FnOnce() -> T) -> (T, Vec<RawFd>) {
    let mut low = occupy_descriptors(count);
    let mut high = low.split_off(low.len().saturating_sub(count));
    // SAFETY: only this function knows these descriptors.
    unsafe { close_all(&high) };
    let result = open();
    // SAFETY: as above.
    unsafe { close_all(&low) };
    // Another thread may have taken a number for a file or socket.
    high.retain(|fd| is_anonymous(*fd));
    (result, high)
}

/// Takes the free numbers up to almost 1,024, and at least `count_min`. Returns them in order.
fn occupy_descriptors(count_min: usize) -> Vec<RawFd> {
    // SAFETY: only reads a limit.
    let limit = unsafe { libc::sysconf(libc::_SC_OPEN_MAX) };
    let last = limit.min(libc::FD_SETSIZE as _) as RawFd - DESCRIPTORS_SPARE;
    let mut taken = Vec::new();
    while taken.len() < count_min || taken.last().is_none_or(|fd| *fd < last) {
        // SAFETY: takes no memory.
        let fd = unsafe { kernel!(SYS_eventfd2, 0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            break;
        }
        taken.push(fd as RawFd);
    }
    taken.sort_unstable();
    taken
}

/// # Safety
/// Nothing uses the descriptors afterwards.
unsafe fn close_all(descriptors: &[RawFd]) {
    for &fd in descriptors {
        // SAFETY: by the contract.
        unsafe { kernel!(SYS_close, fd) };
    }
}

/// Whether the descriptor is open and has no file type, like an epoll instance or an eventfd.
fn is_anonymous(fd: RawFd) -> bool {
    // SAFETY: `fstat` fills the struct, for which zeroes are valid.
    unsafe {
        let mut status: libc::stat = core::mem::zeroed();
        libc::fstat(fd, &mut status) == 0 && (status.st_mode & libc::S_IFMT) == 0
    }
}

extern "C" fn in_forked_child() {
    report::reset();
    crate::thread::note_fork();
    // The child of a forked child has nothing left to give up.
    if get().is_none() || squall_fiber::is_forked_child() {
        return;
    }
    // SAFETY: the child has no workers.
    unsafe { close_all(descriptors()) };
    place::set(Place::Thread);
    // SAFETY: this is a forked child.
    unsafe { foreign::after_fork() };
}
