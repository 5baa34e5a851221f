//! squall_add_event(3): the callbacks of an `IoManager`, and the release of their arguments.

use crate::call::call_outermost;
use crate::ffi::{Function, Pointer, io_errno, status};
use crate::scheduler::{Scheduler, with_running};
use core::ffi::{c_int, c_uint};
use squall_fiber::{Builder, WorkGuard};
use squall_hook::{Errno, Result};
use squall_iomanager::{Event, IoManager};
use std::sync::{Arc, OnceLock};

const READ: c_uint = 1;
const WRITE: c_uint = 2;

fn parse(events: c_uint) -> Result<Event> {
    match events {
        READ => Ok(Event::READ),
        WRITE => Ok(Event::WRITE),
        both if both == READ | WRITE => Ok(Event::READ | Event::WRITE),
        _ => Err(Errno::INVAL),
    }
}

struct Argument {
    pointer: Pointer,
    /// Set once the event is added: after an error the program still owns the argument.
    release: OnceLock<(Function, WorkGuard)>,
}

impl Drop for Argument {
    fn drop(&mut self) {
        // In a new fiber: the caller may be a worker's loop, or a `close` under a program's lock.
        if let Some((release, guard)) = self.release.take() {
            let pointer = self.pointer;
            guard.spawn(Builder::new(), move || call_outermost(release, pointer));
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_add_event(
    scheduler: *const Scheduler,
    fd: c_int,
    events: c_uint,
    callback: Option<Function>,
    argument: Pointer,
    release: Option<Function>,
) -> c_int {
    let add = |manager: &IoManager, _: &_| {
        let (events, callback) = (parse(events)?, callback.ok_or(Errno::INVAL)?);
        let argument = Arc::new(Argument { pointer: argument, release: OnceLock::new() });
        let shared = Arc::clone(&argument);
        let call = move || call_outermost(callback, shared.pointer);
        manager.add_event(fd, events, call).map_err(io_errno)?;
        if let Some(release) = release {
            let guard = manager.scheduler().work_guard().expect("`with_running` holds a guard");
            argument.release.get_or_init(|| (release, guard));
        }
        Ok(())
    };
    // SAFETY: the crate's contract.
    status(|| unsafe { with_running(scheduler, add) })
}

fn found(is_found: bool) -> Result<()> {
    is_found.then_some(()).ok_or(Errno(libc::ENOENT))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_del_event(
    scheduler: *const Scheduler,
    fd: c_int,
    events: c_uint,
) -> c_int {
    // SAFETY: the crate's contract.
    status(|| unsafe {
        with_running(scheduler, |manager, _| found(manager.del_event(fd, parse(events)?)))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_cancel_event(
    scheduler: *const Scheduler,
    fd: c_int,
    events: c_uint,
) -> c_int {
    // SAFETY: the crate's contract.
    status(|| unsafe {
        with_running(scheduler, |manager, _| found(manager.cancel_event(fd, parse(events)?)))
    })
}
