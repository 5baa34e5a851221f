//! squall_scheduler_new(3), and the choice of a scheduler for fibers, events and timers.

use crate::ffi::{Out, io_errno, status};
use crate::process;
use core::ffi::{c_int, c_uint};
use core::ptr;
use squall_fiber::sync::Mutex;
use squall_fiber::{SchedulerConfig, WorkGuard, with_current};
use squall_hook::{Errno, Result};
use squall_iomanager::IoManager;
use std::sync::OnceLock;

const USE_CALLER: c_uint = 1;
/// Catches a negative number that C has converted.
const WORKERS_MAX: usize = 4096;

/// The extension of its own fibers, so it needs an address before its manager starts.
pub struct Scheduler(OnceLock<IoManager>);

/// The runtime's default scheduler is not an `IoManager`, so it has no events.
static DEFAULT: Scheduler = Scheduler(OnceLock::new());
/// Locked while [`DEFAULT`] starts.
static DEFAULT_WORKERS: Mutex<usize> = Mutex::new(0);

impl Scheduler {
    fn start(&'static self, workers: usize, use_caller: bool) -> Result<()> {
        let workers = if workers == 0 { SchedulerConfig::default().threads } else { workers };
        let manager =
            IoManager::with_extension(workers, use_caller, Some(self)).map_err(io_errno)?;
        self.0.set(manager).expect("a scheduler starts once");
        Ok(())
    }

    pub fn manager(&self) -> &IoManager {
        self.0.get().expect("the program sees only schedulers that have started")
    }
}

pub fn default_scheduler() -> Result<&'static Scheduler> {
    let workers = DEFAULT_WORKERS.lock();
    if DEFAULT.0.get().is_none() {
        DEFAULT.start(*workers, false)?;
    }
    Ok(&DEFAULT)
}

/// Calls `f` with this scheduler; for null with the caller's, or else the default one. The guard
/// delays a concurrent stop or free, so that `f` can spawn without a panic.
///
/// # Safety
/// The crate's contract.
pub unsafe fn with_running(
    scheduler: *const Scheduler,
    f: impl FnOnce(&IoManager, &WorkGuard) -> Result<()>,
) -> Result<()> {
    process::prepare()?;
    // SAFETY: by the contract.
    let scheduler = unsafe { scheduler.as_ref() }.or_else(|| squall_scheduler_current());
    let manager = scheduler.map_or_else(default_scheduler, Ok)?.manager();
    f(manager, &manager.scheduler().work_guard().ok_or(Errno(libc::ESHUTDOWN))?)
}

#[unsafe(no_mangle)]
extern "C" fn squall_set_workers(workers: usize) -> c_int {
    let mut setting = DEFAULT_WORKERS.lock();
    if workers > WORKERS_MAX {
        return libc::EINVAL;
    }
    if DEFAULT.0.get().is_some() {
        return libc::EBUSY;
    }
    *setting = workers;
    0
}

#[unsafe(no_mangle)]
extern "C" fn squall_scheduler_new(
    out: Out<'_, *mut Scheduler>,
    workers: usize,
    flags: c_uint,
) -> c_int {
    status(|| {
        let out = out.ok_or(Errno::INVAL)?;
        if workers > WORKERS_MAX || (flags & !USE_CALLER) != 0 {
            return Err(Errno::INVAL);
        }
        process::prepare()?;
        let scheduler = Box::into_raw(Box::new(Scheduler(OnceLock::new())));
        // SAFETY: only its fibers use the reference, and it is freed only when it has none.
        unsafe {
            let started = (*scheduler).start(workers, (flags & USE_CALLER) != 0);
            started.inspect_err(|_| drop(Box::from_raw(scheduler)))?;
        }
        out.write(scheduler);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn squall_scheduler_current() -> Option<&'static Scheduler> {
    with_current(|current| current?.extension()?.downcast_ref())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_scheduler_cancel(scheduler: *const Scheduler) -> c_int {
    // SAFETY: the crate's contract.
    status(|| unsafe {
        with_running(scheduler, |manager, _| {
            manager.cancel_fibers();
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn squall_scheduler_stop(scheduler: Option<&Scheduler>) -> c_int {
    status(|| {
        let scheduler = scheduler.filter(|it| !ptr::eq(*it, &DEFAULT)).ok_or(Errno::INVAL)?;
        if squall_scheduler_current().is_some_and(|own| ptr::eq(own, scheduler)) {
            return Err(Errno(libc::EDEADLK));
        }
        process::prepare()?;
        squall_fiber::shield(|| scheduler.manager().stop());
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_scheduler_free(scheduler: *mut Scheduler) -> c_int {
    // SAFETY: the crate's contract.
    let stopped = squall_scheduler_stop(unsafe { scheduler.as_ref() });
    if stopped == 0 {
        // SAFETY: it is not the default scheduler, so it is a box. Its fibers have ended.
        drop(unsafe { Box::from_raw(scheduler) });
    }
    stopped
}
