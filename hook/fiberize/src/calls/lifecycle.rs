//! Creating, joining, detaching, ending and cancelling threads, and which ones stay threads.

use super::waits::{self, sem_clockwait, sem_wait};
use super::{Call, Word, error_of, identity, processes, signals, to_c11};
use crate::carrier::Spare;
use crate::report::{self, Reason};
use crate::sys::{self, Glibc, Module, Signals};
use crate::thread::{self, NewThread, Thread};
use crate::{memory, moves, place, runtime};
use core::ffi::c_int;
use core::sync::atomic::{AtomicU32, Ordering};
use core::{mem, ptr};
use libc::{pthread_attr_t, pthread_t};
use squall_fiber::lock::NoHandlers;

export! {
    pthread_create => create;
    thrd_create => |call| {
        let [_, routine, argument, ..] = call.words;
        let call = call.to(&pthread_create::SYMBOL);
        to_c11(create(call.with(1, 0).with(2, routine).with(3, argument)))
    };
    pthread_join => |call| join(call, 0, 0);
    pthread_timedjoin_np => |call| join(call, libc::CLOCK_REALTIME, call.words[2]);
    pthread_clockjoin_np => |call| join(call, call.int(2), call.words[3]);
    pthread_tryjoin_np => try_join;
    thrd_join => join_c11;
    pthread_detach => detach;
    thrd_detach => |call| to_c11(detach(call.to(&pthread_detach::SYMBOL)));
    pthread_exit thrd_exit => |call| {
        if let Some(thread) = Thread::current() {
            thread.result.store(call.words[0] as usize, Ordering::Relaxed);
        }
        call.libc()
    };
    pthread_cancel => cancel;
    pthread_testcancel pthread_setcanceltype => |call| {
        moves::follow_pin();
        call.libc()
    };
}

/// The runtime's largest stack.
const STACK_BYTES_MAX: usize = 1 << 30;

unsafe extern "C" {
    fn pthread_attr_getdetachstate(attributes: *const pthread_attr_t, state: *mut c_int) -> c_int;
    fn pthread_attr_getsigmask_np(from: *const pthread_attr_t, mask: *mut libc::sigset_t) -> c_int;
    fn pthread_getattr_default_np(attributes: *mut pthread_attr_t) -> c_int;
}

fn create(call: Call) -> Word {
    let routine = call.words[2] as usize;
    if sys::is_own_code(routine) {
        return create_for_runtime(call);
    }
    moves::follow_pin();
    let (errno, mask) = (sys::errno(), signals::mask_of_caller());
    memory::restock();
    let spawned = place::undisturbed(|| {
        check_origin(routine)?;
        let new = describe(call, mask)?;
        // SAFETY: the caller passes space for the id.
        let publish = |id| unsafe { call.pointer::<pthread_t>(0).write(id) };
        let runtime = runtime::get_or_start()?;
        crate::rest::with_workers(|| Thread::spawn(runtime, &new, publish))
    });
    sys::set_errno(errno);
    match spawned {
        Ok(Some(())) => 0,
        Ok(None) => libc::EAGAIN.into(),
        Err(reason) => {
            report::note(routine, &thread::name_of_caller(), reason);
            identity::note_plain_thread(reason);
            Glibc::get().map_or_else(
                || processes::start(call),
                |glibc| glibc.with_default_scheduling(|| processes::start(call)),
            )
        }
    }
}

fn check_origin(routine: usize) -> Result<(), Reason> {
    if let Some(module) = Module::at(routine) {
        let has = |function: *const ()| module.addresses.contains(&(function as usize));
        if has(libc::malloc as _) && !module.is_program() && !has(libc::gnu_get_libc_version as _) {
            return Err(Reason::Allocator);
        }
        if runtime::settings().keep_threads.iter().any(|name| module.file_name().contains(name)) {
            return Err(Reason::Requested);
        }
    }
    if identity::may_differ_from_workers() { Err(Reason::Inherits) } else { Ok(()) }
}

/// Reads the attributes, unless they need a plain thread.
fn describe(call: Call, inherited_mask: Signals) -> Result<NewThread, Reason> {
    let attributes = call.pointer::<pthread_attr_t>(1);
    // SAFETY: the attributes are valid, and each call fills plain data for which zeroes are valid.
    unsafe {
        if attributes.is_null() {
            let mut default = mem::zeroed();
            pthread_getattr_default_np(&mut default);
            let new = describe(call.with(1, &raw const default as Word), inherited_mask);
            libc::pthread_attr_destroy(&mut default);
            return new;
        }
        let (mut stack, mut bytes, mut inherits, mut state) = (ptr::null_mut(), 0, 0, 0);
        libc::pthread_attr_getstack(attributes, &mut stack, &mut bytes);
        // glibc stores the stack's end, which is null unless the program has set it.
        let has_stack = !stack.is_null() && (stack as usize).wrapping_add(bytes) != 0;
        libc::pthread_attr_getstacksize(attributes, &mut bytes);
        if has_stack || bytes > STACK_BYTES_MAX {
            return Err(Reason::OwnStack);
        }
        let mut guard_bytes = 0;
        libc::pthread_attr_getguardsize(attributes, &mut guard_bytes);
        if guard_bytes > sys::page_bytes() {
            return Err(Reason::Guard);
        }
        let (mut cpus, mut mask) = (mem::zeroed(), mem::zeroed());
        libc::pthread_attr_getinheritsched(attributes, &mut inherits);
        libc::pthread_attr_getaffinity_np(attributes, size_of::<libc::cpu_set_t>(), &mut cpus);
        if inherits == libc::PTHREAD_EXPLICIT_SCHED || libc::CPU_COUNT(&cpus) != libc::CPU_SETSIZE {
            return Err(Reason::Scheduling);
        }
        pthread_attr_getdetachstate(attributes, &mut state);
        Ok(NewThread {
            routine: call.words[2] as usize,
            argument: call.words[3] as usize,
            stack_bytes: bytes,
            guard_bytes,
            is_detached: state == libc::PTHREAD_CREATE_DETACHED,
            mask: match pthread_attr_getsigmask_np(attributes, &mut mask) {
                0 => signals::blockable(*(&raw const mask).cast()),
                _ => inherited_mask,
            },
        })
    }
}

/// Starts a thread that does not keep the process alive after the program's last one has ended.
fn create_for_runtime(call: Call) -> Word {
    type Routine = unsafe extern "C" fn(Word) -> Word;
    unsafe extern "C" fn run(start: *mut [Word; 2]) -> Word {
        // Each thread of the runtime blocks signals, and so does a carrier without a fiber.
        NoHandlers::exempt_thread();
        // SAFETY: the box from below, with a routine and its argument.
        unsafe {
            let [routine, argument] = *Box::from_raw(start);
            let threads = Glibc::get().expect("it has found the routine's module").threads;
            if threads.fetch_sub(1, Ordering::SeqCst) == 1 {
                libc::exit(0);
            }
            let result = mem::transmute::<Word, Routine>(routine)(argument);
            if threads.fetch_add(1, Ordering::SeqCst) == 0 {
                // The process is exiting, and glibc would start that again.
                sys::kernel!(SYS_exit);
            }
            result
        }
    }
    let start = Box::into_raw(Box::new([call.words[2], call.words[3]]));
    let error = call.with(2, run as *const () as Word).with(3, start as Word).libc();
    if error as c_int != 0 {
        // SAFETY: no thread has got it.
        drop(unsafe { Box::from_raw(start) });
    }
    error
}

/// `deadline` is null or the address of a time on `clock`.
fn join(call: Call, clock: c_int, deadline: Word) -> Word {
    let Some(thread) = call.fiber() else { return unless_released(call) };
    if thread.is_released.load(Ordering::SeqCst) {
        return libc::EINVAL.into();
    }
    if call.words[0] == sys::pthread_self() as Word {
        return libc::EDEADLK.into();
    }
    let function = if deadline == 0 { &sem_wait::SYMBOL } else { &sem_clockwait::SYMBOL };
    // SAFETY: the semaphore lasts until the release.
    let wait = unsafe { Call::new(function, [thread.end.get() as Word, clock.into(), deadline]) };
    let errno = sys::errno();
    while !thread.was_lost_in_fork() {
        let error = error_of(waits::restartable(wait));
        sys::set_errno(errno);
        match error {
            0 => break,
            libc::EINTR => {}
            _ => return error.into(),
        }
    }
    // SAFETY: the caller passes null or space for the result.
    if let Some(result) = unsafe { call.pointer::<usize>(1).as_mut() } {
        *result = thread.result.load(Ordering::Relaxed);
    }
    detach(call)
}

/// A program may join or detach a thread twice by mistake, and glibc then mostly returns an error.
/// With the id of a fiber that is gone it would wait forever.
fn unless_released(call: Call) -> Word {
    let id = call.words[0] as pthread_t;
    // SAFETY: glibc would read the same control block, and those of fibers stay mapped.
    let is_of_fiber = id != 0 && Glibc::get().is_some_and(|glibc| unsafe { glibc.is_fiber(id) });
    if is_of_fiber { libc::ESRCH.into() } else { call.libc() }
}

fn try_join(call: Call) -> Word {
    let Some(thread) = call.fiber() else { return unless_released(call) };
    let mut ended = 0;
    // SAFETY: the semaphore lasts until the release.
    unsafe { libc::sem_getvalue(thread.end.get(), &mut ended) };
    if ended == 0 { libc::EBUSY.into() } else { join(call, 0, 0) }
}

fn join_c11(call: Call) -> Word {
    let mut value: Word = 0;
    let status = to_c11(join(call.to(&pthread_join::SYMBOL).with(1, &raw mut value as Word), 0, 0));
    // SAFETY: the caller passes null or space for the result.
    if let (0, Some(result)) = (status, unsafe { call.pointer::<c_int>(1).as_mut() }) {
        *result = value as c_int;
    }
    status
}

fn detach(call: Call) -> Word {
    let Some(thread) = call.fiber().map(Thread::share) else { return unless_released(call) };
    if place::undisturbed(|| thread.release()) { 0 } else { libc::EINVAL.into() }
}

/// Makes glibc cancel the calling fiber, which has arrived on its carrier.
pub(crate) fn cancel_caller() {
    // SAFETY: the caller's own id.
    unsafe { Call::new(&pthread_cancel::SYMBOL, [sys::pthread_self() as Word]) }.libc();
}

/// As [`cancel_caller`], as if another thread had called: nothing unwinds while signals are
/// blocked.
pub(crate) fn cancel_caller_later() {
    // SAFETY: the caller's own id. The closure uses no thread-local of the fiber.
    unsafe {
        let call = Call::new(&pthread_cancel::SYMBOL, [sys::pthread_self() as Word]);
        squall_fiber::foreign::as_kernel_thread(&mut || cancel_on(call, sys::thread_id()));
    }
}

/// Calls glibc's `pthread_cancel` for a fiber that runs on the carrier with this id.
fn cancel_on(call: Call, carrier: c_int) {
    // ESRCH: glibc has sent its signal to the fiber's id, which the kernel does not know.
    if call.libc() as c_int == libc::ESRCH {
        sys::kill(carrier, sys::SIGCANCEL);
    }
}

/// Counts the threads that have ended a condition wait and are about to cancel the waiter.
static CANCELLING: AtomicU32 = AtomicU32::new(0);

/// The cancellation point of a condition wait, which the hooks serve without glibc.
pub(super) fn test_cancel() {
    // SAFETY: neither call takes arguments.
    unsafe {
        while CANCELLING.load(Ordering::SeqCst) != 0
            && Thread::current().is_none()
            && !squall_fiber::is_forked_child()
        {
            sys::kernel!(SYS_sched_yield);
        }
        moves::follow_pin();
        Call::new(&pthread_testcancel::SYMBOL, []).libc();
    }
}

fn cancel(call: Call) -> Word {
    let id = call.words[0] as pthread_t;
    if id == sys::pthread_self() || squall_fiber::is_forked_child() {
        return if moves::pin_caller(Reason::Cancelled) {
            call.libc()
        } else {
            libc::EAGAIN.into()
        };
    }
    let word = place::of_thread(id, squall_fiberize_hooks::fiberize::condition_word());
    // SAFETY: the id is valid, and so are its thread-locals.
    let end_condition_wait = || sys::futex_notify(unsafe { &*word });
    let Some(thread) = call.fiber() else {
        // Other threads spin until the count is 0 again.
        let _handlers = NoHandlers::enter();
        // In this order, because a detached thread may be gone right after its cancellation.
        CANCELLING.fetch_add(1, Ordering::SeqCst);
        end_condition_wait();
        let result = call.libc();
        CANCELLING.fetch_sub(1, Ordering::SeqCst);
        return result;
    };
    // Makes glibc load its unwinder now, and not under the lock or in the monitor's handler.
    // SAFETY: there is space for one address.
    unsafe { libc::backtrace(&mut ptr::null_mut(), 1) };
    let pinned = thread.pin(Reason::Cancelled, Spare::take, |carrier, seat| {
        seat.is_cancelled = true;
        if seat.has_arrived {
            cancel_on(call, carrier.thread_id);
        }
        end_condition_wait();
    });
    if pinned == Err(libc::EAGAIN) { libc::EAGAIN.into() } else { 0 }
}
