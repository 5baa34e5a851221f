//! The state that the kernel keeps for each thread: affinity, priority, namespaces and clocks.
//!
//! A query about a fiber goes to its carrier, or else to a thread with the workers' state. A change
//! pins the fiber first. This file also records who has changed such state, because a thread that
//! inherits it cannot be a fiber.

use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, Ordering};

use squall_fiber::is_forked_child;
use squall_fiberize_hooks::fiberize::call_alone;

use super::{Call, Word, fail};
use crate::carrier::{Carrier, Spare};
use crate::report::Reason;
use crate::thread::Thread;
use crate::{moves, place, runtime, sys, sysmon};

export! {
    unshare setns => change_namespaces;
    capset pkey_alloc pkey_set => change_caller;
    nice => |call| if call.int(0) == 0 { call.libc() } else { change_caller(call) };

    pthread_getaffinity_np pthread_getschedparam => |call| match call.live_fiber() {
        Some(thread) => query(thread, |carrier| call.with(0, carrier.pthread as Word).libc()),
        None => call.libc(),
    };
    pthread_setaffinity_np pthread_setschedparam pthread_setschedprio => |call| {
        note_change(call.fiber());
        on_pinned(call, Reason::KernelState)
    };
    pthread_getcpuclockid => |call| on_pinned(call, Reason::CpuClock);
    clock_gettime => |call| measure(call, libc::CLOCK_THREAD_CPUTIME_ID);
    getrusage => |call| measure(call, libc::RUSAGE_THREAD);
    timer_create => create_timer;
    pthread_getattr_np => attributes;
}

/// Some plain thread has kernel state, such as a sandbox, that the workers have not inherited.
static PLAIN_THREAD_HAS_OWN_STATE: AtomicBool = AtomicBool::new(false);
/// The program has created a thread that stayed one.
static HAS_PLAIN_THREADS: AtomicBool = AtomicBool::new(false);

/// Returns the flag of a fiber, or the one that all plain threads share.
fn own_state_flag(fiber: Option<&Thread>) -> &AtomicBool {
    fiber.map_or(&PLAIN_THREAD_HAS_OWN_STATE, |thread| &thread.has_own_state)
}

/// Whether a fiber would lack state that a new thread inherits from the caller.
pub(super) fn may_differ_from_workers() -> bool {
    own_state_flag(Thread::current()).load(Ordering::SeqCst)
}

/// Records that the caller is about to create a plain thread.
pub(super) fn note_plain_thread(reason: Reason) {
    HAS_PLAIN_THREADS.store(true, Ordering::SeqCst);
    if may_differ_from_workers() || matches!(reason, Reason::Scheduling) {
        note_change(None);
    }
}

/// Records a change of a fiber or a plain thread. The workers inherit those of a sole thread.
fn note_change(fiber: Option<&Thread>) {
    let has_workers = runtime::get().is_some() && !squall_fiber::rest::is_on();
    if has_workers || HAS_PLAIN_THREADS.load(Ordering::SeqCst) {
        own_state_flag(fiber).store(true, Ordering::SeqCst);
    }
}

/// Serves a call that changes the state of the calling kernel thread.
pub(super) fn change_caller(call: Call) -> Word {
    note_change(Thread::current());
    if moves::pin_caller(Reason::KernelState) { call.libc() } else { fail(libc::EAGAIN) }
}

/// Some namespaces need a process with one thread.
pub(super) fn change_namespaces(call: Call) -> Word {
    if Thread::current().is_some() {
        return change_caller(call);
    }
    let result = call_alone(crate::rest::begin, &mut || call.libc());
    note_change(None);
    result
}

/// Calls `f` with a kernel thread that has the fiber's state, and that keeps it meanwhile.
fn query(thread: &Thread, f: impl FnOnce(Carrier) -> Word) -> Word {
    place::without_handlers(|| {
        let like_workers = sysmon::kernel_thread();
        f(thread.assignment.lock().carrier.unwrap_or(like_workers))
    })
}

/// Serves a pthread function whose first argument is a thread: pins a fiber and passes its carrier.
fn on_pinned(call: Call, reason: Reason) -> Word {
    let Some(thread) = call.live_fiber() else { return call.libc() };
    let result =
        thread.pin(reason, Spare::take, |carrier, _| call.with(0, carrier.pthread as Word).libc());
    moves::follow_pin();
    result.unwrap_or_else(Word::from)
}

/// Pins the caller if the first argument is `own_clock`, which names its own CPU time.
#[inline(always)]
fn measure(call: Call, own_clock: c_int) -> Word {
    if call.int(0) == own_clock {
        moves::pin_caller(Reason::CpuClock);
    }
    call.libc()
}

/// What a call does with the thread that it names.
#[derive(Clone, Copy)]
pub(super) enum Intent {
    Query,
    /// It changes or signals the thread, so a fiber needs its own kernel thread first.
    Pin(Reason),
}

/// Calls `f` with the kernel's id for `id`, which may be that of a fiber.
pub(super) fn with_kernel_id(id: c_int, intent: Intent, f: impl FnOnce(c_int) -> Word) -> Word {
    let thread = Thread::with_thread_id(id);
    let changes_state = matches!(intent, Intent::Pin(Reason::KernelState));
    if changes_state && (thread.is_some() || sys::is_own_thread(id)) {
        note_change(thread.as_deref());
    }
    let Some(thread) = thread else { return f(id) };
    let result = match intent {
        Intent::Query => query(&thread, |carrier| f(carrier.thread_id)),
        Intent::Pin(reason) => {
            thread.pin(reason, Spare::take, |carrier, _| f(carrier.thread_id)).unwrap_or_else(fail)
        }
    };
    // The last reference frees the fiber, which uses the runtime.
    place::in_runtime(|| drop(thread));
    moves::follow_pin();
    result
}

fn create_timer(call: Call) -> Word {
    if call.int(0) == libc::CLOCK_THREAD_CPUTIME_ID {
        moves::pin_caller(Reason::CpuClock);
    }
    // SAFETY: the argument is null or an event.
    let event = unsafe { call.pointer::<libc::sigevent>(1).as_ref() }.copied();
    let Some(mut event) = event.filter(|event| event.sigev_notify == libc::SIGEV_THREAD_ID) else {
        return call.libc();
    };
    with_kernel_id(event.sigev_notify_thread_id, Intent::Pin(Reason::Signals), |id| {
        event.sigev_notify_thread_id = id;
        call.with(1, &raw const event as Word).libc()
    })
}

/// `pthread_getattr_np(thread, attributes)`.
fn attributes(call: Call) -> Word {
    const CPUS_BYTES: usize = size_of::<libc::cpu_set_t>();
    let Some(thread) = call.fiber() else { return call.libc() };
    let attributes = call.pointer(1);
    // SAFETY: the caller passes space for attributes. Zeroes are a valid set of CPUs.
    unsafe {
        libc::pthread_attr_init(attributes);
        let mut cpus = core::mem::zeroed();
        let read_affinity = |carrier: Carrier| {
            sys::kernel!(SYS_sched_getaffinity, carrier.thread_id, CPUS_BYTES, &raw mut cpus)
        };
        if !is_forked_child() && query(thread, read_affinity) > 0 {
            libc::pthread_attr_setaffinity_np(attributes, CPUS_BYTES, &cpus);
        }
        libc::pthread_attr_setguardsize(attributes, thread.guard_bytes);
        let detach_state = if thread.is_released.load(Ordering::SeqCst) {
            libc::PTHREAD_CREATE_DETACHED
        } else {
            libc::PTHREAD_CREATE_JOINABLE
        };
        libc::pthread_attr_setdetachstate(attributes, detach_state);
        let stack = &thread.stack;
        libc::pthread_attr_setstack(attributes, stack.start as *mut _, stack.len()).into()
    }
}
