//! The settings, and the start of the workers at the first `pthread_create`. For `calls/`.
//!
//! A process without threads never starts them, so it can fork and change users as usual.

use crate::place::{self, Place};
use crate::report::{self, Reason};
use crate::sys::{self, Glibc, Signals, bit, kernel};
use crate::{calls, limits, memory, monitor, variables};
use core::sync::atomic::{AtomicBool, Ordering};
use squall_fiber::{Scheduler, SchedulerConfig, foreign};
use std::env;
use std::os::fd::RawFd;
use std::sync::OnceLock;
use std::time::Duration;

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

pub(crate) struct Settings {
    workers: Option<u16>,
    pub(crate) keep_threads: Vec<String>,
    pub(crate) reports: bool,
}

pub(crate) struct Runtime {
    pub(crate) scheduler: Scheduler,
    /// In ascending order.
    descriptors: Vec<RawFd>,
    /// As of the start.
    pub(crate) cgroup_threads_max: Option<u64>,
}

static RUNTIME: OnceLock<Result<Runtime, Reason>> = OnceLock::new();
static IS_CONSTRUCTED: AtomicBool = AtomicBool::new(false);

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = {
    extern "C" fn construct() {
        Glibc::get();
        // SAFETY: both functions last as long as the process. The child's runs before those that
        // the program registers.
        unsafe {
            if settings().reports {
                libc::atexit(report::print_summary);
            }
            libc::pthread_atfork(None, None, Some(in_forked_child));
        }
        place::NAMES_WORKERS.store(is_on(variables::NAME_WORKERS), Ordering::Relaxed);
        IS_CONSTRUCTED.store(true, Ordering::Release);
    }
    construct
};

fn is_on(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| value == "1")
}

pub(crate) fn settings() -> &'static Settings {
    static SETTINGS: OnceLock<Settings> = OnceLock::new();
    SETTINGS.get_or_init(|| {
        use variables::{KEEP_THREADS, REPORT, WORKERS, WORKERS_MAX};
        let workers = env::var(WORKERS).ok().and_then(|text| {
            let workers = text.parse().ok().filter(|count| (1..=WORKERS_MAX).contains(count));
            if workers.is_none() {
                report::print(format_args!("ignoring {WORKERS}={text}: not 1 to {WORKERS_MAX}"));
            }
            workers
        });
        let names = env::var(KEEP_THREADS).unwrap_or_default();
        Settings {
            workers,
            keep_threads: names
                .split(',')
                .filter(|name| !name.is_empty())
                .map(Into::into)
                .collect(),
            reports: is_on(REPORT),
        }
    })
}

/// Returns the runtime if it has started, in this process or before a fork.
pub(crate) fn get() -> Option<&'static Runtime> {
    RUNTIME.get()?.as_ref().ok()
}

/// Lists the descriptors that the program must not close.
pub(crate) fn descriptors() -> &'static [RawFd] {
    get().filter(|_| !squall_fiber::is_forked_child()).map_or(&[], |runtime| &runtime.descriptors)
}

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
    let (access, kind) = (libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    let mut key = 0;
    // SAFETY: frees only what it has taken.
    unsafe {
        let address = kernel!(SYS_mmap, 0, BYTES, access, kind, -1, 0);
        address > 0
            && kernel!(SYS_munmap, address, BYTES) == 0
            && libc::pthread_key_create(&mut key, None) == 0
            && libc::pthread_key_delete(key) == 0
    }
}

fn start() -> Result<Runtime, Reason> {
    if sys::symbol(c"_cgo_topofstack").is_some() {
        return Err(Reason::Go);
    }
    // Squall and the sanitizers replace this function, and hardly a program takes its address.
    if !sys::symbol(c"recvmmsg").is_some_and(|function| sys::is_own_code(function as usize)) {
        return Err(Reason::Interposed);
    }
    squall_fiber::private_tls_support().map_err(|_| Reason::Unsupported)?;
    let mut config = SchedulerConfig::default();
    config.threads = settings().workers.map_or(config.threads, usize::from);
    foreign::enable(monitor::tick);
    memory::supply_linker();
    squall_fiber::set_watchdog(Duration::ZERO);
    squall_fiberize_hooks::fiberize::expect_fibers();
    monitor::install_handler();
    let count = config.threads * DESCRIPTORS_PER_WORKER;
    let (scheduler, descriptors) =
        with_worker_mask(|| with_high_descriptors(count, || squall_iomanager::scheduler(config)));
    let scheduler = scheduler.map_err(|_| Reason::NoWorkers)?;
    calls::catch_broken_pipes();
    // The monitor needs the linker's lock to start, and a fiber that blocks a worker may hold it.
    monitor::kernel_thread();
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
    // SAFETY: closes only descriptors that it has opened. `fstat` fills the struct.
    unsafe {
        let close = |fd: &RawFd| _ = kernel!(SYS_close, *fd);
        // Some numbers stay free for other threads.
        let end = libc::sysconf(libc::_SC_OPEN_MAX).min(libc::FD_SETSIZE as _) as RawFd - 8;
        let mut low = Vec::new();
        while (low.len() < count || low.last() < Some(&end))
            && let fd @ 0.. = kernel!(SYS_eventfd2, 0, libc::EFD_CLOEXEC)
        {
            low.push(fd as RawFd);
        }
        low.sort_unstable();
        let mut high = low.split_off(low.len().saturating_sub(count));
        high.iter().for_each(close);
        let result = open();
        low.iter().for_each(close);
        // Another thread may have taken a number for a file or socket.
        let mut status: libc::stat = core::mem::zeroed();
        high.retain(|fd| {
            libc::fstat(*fd, &mut status) == 0 && (status.st_mode & libc::S_IFMT) == 0
        });
        (result, high)
    }
}

extern "C" fn in_forked_child() {
    report::reset();
    crate::thread::note_fork();
    if get().is_none() || squall_fiber::is_forked_child() {
        return;
    }
    for fd in descriptors() {
        // SAFETY: the child has no workers.
        unsafe { kernel!(SYS_close, *fd) };
    }
    place::set(Place::Thread);
    // SAFETY: this is a forked child.
    unsafe { foreign::after_fork() };
}
