//! squall_spawn(3) and squall_yield(3): the life of a fiber.

use crate::call::call_outermost;
use crate::ffi::{Function, Out, Pointer, consume, duration, retain, status, store, wait_errno};
use crate::interrupt::squall_interrupted;
use crate::scheduler::{Scheduler, with_running};
use core::ffi::{CStr, c_char, c_int};
use core::ptr;
use squall_fiber::sync::{Mutex, WaitGroup};
use squall_fiber::{Builder, JoinHandle, WorkGuard, with_current};
use squall_hook::{Errno, Result};
use std::sync::Arc;

/// The runtime would silently give a smaller stack than requested.
const STACK_BYTES_MAX: usize = 1 << 30;

struct Fiber {
    fiber: squall_fiber::Fiber,
    /// Taken by the joiner. Other callers may still cancel the fiber.
    result: Mutex<Option<JoinHandle<Pointer>>>,
    /// Has one task until the function returns. Unlike a join, its wait can time out.
    running: WaitGroup,
}

impl Fiber {
    fn refuse_self(&self) -> Result<()> {
        if self.fiber.id() == squall_current_id() { Err(Errno(libc::EDEADLK)) } else { Ok(()) }
    }
}

/// `squall_options`.
#[repr(C)]
pub struct Options {
    pub scheduler: *const Scheduler,
    name: *const c_char,
    stack_bytes: usize,
    worker: usize,
    pinned: bool,
}

impl Options {
    pub fn builder(&self) -> Result<Builder> {
        let mut builder = match self.stack_bytes {
            0 => Builder::new(),
            bytes @ 1..=STACK_BYTES_MAX => Builder::new().stack_bytes(bytes),
            _ => return Err(Errno::INVAL),
        };
        if !self.name.is_null() {
            // SAFETY: only C creates options, under the crate's contract.
            builder = builder.name(unsafe { CStr::from_ptr(self.name) }.to_string_lossy());
        }
        Ok(if self.pinned { builder.worker(self.worker) } else { builder })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_spawn(
    out: Out<'_, *const Fiber>,
    options: Option<&Options>,
    function: Option<Function<Pointer>>,
    argument: Pointer,
) -> c_int {
    status(|| {
        let function = function.ok_or(Errno::INVAL)?;
        let builder = options.map_or_else(|| Ok(Builder::new()), Options::builder)?;
        let spawn = |_: &_, guard: &WorkGuard| {
            let joinable = out.map(|out| (out, WaitGroup::new()));
            let task = joinable.as_ref().map(|(_, running)| running.task());
            let handle = guard.spawn(builder, move || {
                let _task = task;
                call_outermost(function, argument)
            });
            if let Some((out, running)) = joinable {
                let (fiber, result) = (handle.fiber().clone(), Mutex::new(Some(handle)));
                out.write(Arc::into_raw(Arc::new(Fiber { fiber, result, running })));
            }
            Ok(())
        };
        // SAFETY: the crate's contract.
        unsafe { with_running(options.map_or(ptr::null(), |options| options.scheduler), spawn) }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_join(handle: *const Fiber, out: Out<'_, Pointer>) -> c_int {
    status(|| {
        // SAFETY: the crate's contract.
        let fiber = unsafe { retain(handle) }?;
        fiber.refuse_self()?;
        let result = fiber.result.lock().take().ok_or(Errno::INVAL)?;
        store(out, result.join().expect("`call_outermost` does not unwind"));
        // SAFETY: as above, and only one joiner gets here.
        unsafe { consume(handle) }.map(drop)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_wait(fiber: *const Fiber, timeout_ns: i64) -> c_int {
    status(|| {
        // SAFETY: the crate's contract.
        let fiber = unsafe { retain(fiber) }?;
        fiber.refuse_self()?;
        fiber.running.wait_timeout(duration(timeout_ns)).map_err(wait_errno)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_detach(fiber: *const Fiber) {
    // SAFETY: the crate's contract.
    drop(unsafe { consume(fiber) });
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_cancel(fiber: *const Fiber) -> c_int {
    // SAFETY: the crate's contract.
    status(|| unsafe { retain(fiber) }.map(|it| it.fiber.cancel()))
}

#[unsafe(no_mangle)]
extern "C" fn squall_id(fiber: Option<&Fiber>) -> u64 {
    fiber.map_or(0, |it| it.fiber.id())
}

#[unsafe(no_mangle)]
pub extern "C" fn squall_current_id() -> u64 {
    with_current(|current| current.map_or(0, |current| current.id()))
}

#[unsafe(no_mangle)]
extern "C" fn squall_yield() {
    squall_fiber::yield_now();
}

#[unsafe(no_mangle)]
extern "C" fn squall_sleep(duration_ns: i64) -> c_int {
    squall_fiber::sleep(duration(duration_ns));
    squall_interrupted()
}

#[unsafe(no_mangle)]
extern "C" fn squall_run_blocking(function: Option<Function<c_int>>, argument: Pointer) -> c_int {
    let Some(function) = function else { return libc::EINVAL };
    squall_fiber::run_blocking(|| call_outermost(function, argument))
}
