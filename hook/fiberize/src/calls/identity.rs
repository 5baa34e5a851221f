//! A thread's id, name and attributes, the state that the kernel keeps for it, and `syscall`.
//!
//! A query about a fiber goes to its carrier, or else to a thread with the workers' state. A change
//! pins the fiber first.

use super::{Call, Word, bound, descriptors, error_of, fail, processes, signals};
use crate::carrier::{Carrier, Spare};
use crate::place::{self, Place};
use crate::report::Reason;
use crate::thread::{Name, Thread};
use crate::{monitor, moves, runtime, sys};
use core::ffi::{c_char, c_int};
use core::sync::atomic::{AtomicBool, Ordering};
use squall_fiber::is_forked_child;
use squall_fiberize_hooks::fiberize::{CloneFlags, binds_caller, call_alone, changes_caller};

export! {
    syscall => |call| system_call(call, call.words[0], 1);
    gettid => |call| system_call(call, libc::SYS_gettid, 0);
    tgkill => |call| system_call(call, libc::SYS_tgkill, 0);
    prctl => |call| system_call(call, libc::SYS_prctl, 0);
    personality => |call| system_call(call, libc::SYS_personality, 0);
    setfsuid setfsgid => |call| system_call(call, libc::SYS_setfsuid, 0);
    getpriority => |call| system_call(call, libc::SYS_getpriority, 0);
    setpriority => |call| system_call(call, libc::SYS_setpriority, 0);
    sched_getaffinity sched_getparam sched_getscheduler
        => |call| system_call(call, libc::SYS_sched_getparam, 0);
    sched_setaffinity sched_setparam sched_setscheduler
        => |call| system_call(call, libc::SYS_sched_setparam, 0);
    unshare setns => change_namespaces;
    capset pkey_alloc pkey_set => change_caller;
    ptrace => bound::bind_caller;
    nice => |call| if call.int(0) == 0 { call.libc() } else { change_caller(call) };

    pthread_getaffinity_np pthread_getschedparam => |call| match live_fiber(call) {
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
    pthread_setname_np => set_name;
    pthread_getname_np => |call| match live_fiber(call) {
        Some(_) if (call.words[2] as usize) < size_of::<Name>() => libc::ERANGE.into(),
        Some(thread) => read_name(thread, call.pointer(1)),
        None => call.libc(),
    };
}

/// Some plain thread has kernel state, such as a sandbox, that the workers have not inherited.
static THREADS_DIFFER: AtomicBool = AtomicBool::new(false);
static HAS_PLAIN_THREADS: AtomicBool = AtomicBool::new(false);

/// Whether a fiber would lack state that a new thread inherits from the caller.
pub(super) fn may_differ_from_workers() -> bool {
    Thread::current().map_or(&THREADS_DIFFER, |thread| &thread.differs).load(Ordering::SeqCst)
}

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
        fiber.map_or(&THREADS_DIFFER, |thread| &thread.differs).store(true, Ordering::SeqCst);
    }
}

/// In a forked child the kernel knows the one remaining fiber.
fn live_fiber<'a>(call: Call) -> Option<&'a Thread> {
    call.fiber().filter(|_| !is_forked_child())
}

fn change_caller(call: Call) -> Word {
    note_change(Thread::current());
    if moves::pin_caller(Reason::KernelState) { call.libc() } else { fail(libc::EAGAIN) }
}

/// Some namespaces need a process with one thread.
fn change_namespaces(call: Call) -> Word {
    if Thread::current().is_some() {
        return change_caller(call);
    }
    let result = call_alone(crate::rest::begin, &mut || call.libc());
    note_change(None);
    result
}

fn query(thread: &Thread, f: impl FnOnce(Carrier) -> Word) -> Word {
    place::undisturbed(|| {
        let unchanged = monitor::kernel_thread();
        f(thread.seat.lock().carrier.unwrap_or(unchanged))
    })
}

fn on_pinned(call: Call, reason: Reason) -> Word {
    let Some(thread) = live_fiber(call) else { return call.libc() };
    let result = thread.pin(reason, Spare::take, |to, _| call.with(0, to.pthread as Word).libc());
    moves::follow_pin();
    result.unwrap_or_else(Word::from)
}

#[inline(always)]
fn measure(call: Call, own_clock: c_int) -> Word {
    if call.int(0) == own_clock {
        moves::pin_caller(Reason::CpuClock);
    }
    call.libc()
}

/// Calls `f` with the kernel's id for a thread. With a reason, a fiber is pinned first.
pub(super) fn with_kernel_id(
    id: c_int,
    reason: Option<Reason>,
    f: impl FnOnce(c_int) -> Word,
) -> Word {
    let thread = Thread::with_thread_id(id);
    if matches!(reason, Some(Reason::KernelState)) && (thread.is_some() || sys::is_own_thread(id)) {
        note_change(thread.as_deref());
    }
    let Some(thread) = thread else { return f(id) };
    let result = match reason {
        Some(reason) => {
            thread.pin(reason, Spare::take, |to, _| f(to.thread_id)).unwrap_or_else(fail)
        }
        None => query(&thread, |carrier| f(carrier.thread_id)),
    };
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
    with_kernel_id(event.sigev_notify_thread_id, Some(Reason::Signals), |id| {
        event.sigev_notify_thread_id = id;
        call.with(1, &raw const event as Word).libc()
    })
}

/// Serves a function that is one system call, whose arguments begin at index `first`.
fn system_call(call: Call, number: Word, first: usize) -> Word {
    if let Some(result) = super::futex::serve(call, number) {
        return result;
    }
    let own = Thread::current().filter(|_| !is_forked_child());
    let inner = Call { words: sys::padded(&call.words[first..]), ..call };
    let arguments = sys::padded(&inner.words);
    // SAFETY: the arguments are valid for the call.
    if let Some(flags) = unsafe { CloneFlags::of(number, arguments) } {
        return processes::start_clone(call, flags);
    }
    let by_id = |index: usize, reason| {
        with_kernel_id(inner.int(index), reason, |id| call.with(first + index, id).libc())
    };
    let signal = |index| (inner.int(index) != 0).then_some(Reason::Signals);
    match (number, own) {
        (libc::SYS_gettid, Some(own)) => own.id.get().into(),
        (libc::SYS_prctl, Some(own)) if inner.int(0) == libc::PR_SET_NAME => {
            write_name(own, inner.pointer(1))
        }
        (libc::SYS_prctl, Some(own)) if inner.int(0) == libc::PR_GET_NAME => {
            read_name(own, inner.pointer(1))
        }
        (libc::SYS_close, _) => descriptors::close_raw(call),
        _ if descriptors::REPLACERS.contains(&number) => descriptors::replace_raw(call),
        (libc::SYS_close_range, _) => {
            descriptors::close_many(inner.to(&descriptors::close_range::SYMBOL))
        }
        (libc::SYS_sigaltstack, _) => call.hook(),
        (libc::SYS_rt_sigprocmask, _) if inner.words[3] == 8 && (0..=2).contains(&inner.int(0)) => {
            signals::change_mask(inner).map_or_else(|| call.libc(), Word::from)
        }
        (libc::SYS_tkill, _) => by_id(0, signal(1)),
        (libc::SYS_tgkill | libc::SYS_rt_tgsigqueueinfo, _) => by_id(1, signal(2)),
        (libc::SYS_fcntl, _) if matches!(inner.int(1), bound::F_SETOWN_EX | bound::F_GETOWN_EX) => {
            bound::owner(call, first + 1)
        }
        (libc::SYS_perf_event_open, _) if Thread::with_thread_id(inner.int(1)).is_some() => {
            by_id(1, Some(Reason::KernelObject))
        }
        (libc::SYS_rt_sigtimedwait | libc::SYS_rt_sigsuspend, _) => signals::pinned(call),
        (libc::SYS_unshare | libc::SYS_setns, _) => change_namespaces(call),
        (libc::SYS_ptrace, _) => bound::bind_caller(call),
        _ if changes_caller(number, arguments) => change_caller(call),
        (
            libc::SYS_sched_setaffinity | libc::SYS_sched_setparam | libc::SYS_sched_setscheduler,
            _,
        )
        | (libc::SYS_sched_setattr, _) => by_id(0, Some(Reason::KernelState)),
        (
            libc::SYS_sched_getaffinity | libc::SYS_sched_getparam | libc::SYS_sched_getscheduler,
            _,
        )
        | (libc::SYS_sched_getattr, _) => by_id(0, None),
        (libc::SYS_setpriority | libc::SYS_ioprio_set, _) => by_id(1, Some(Reason::KernelState)),
        (libc::SYS_getpriority | libc::SYS_ioprio_get, _) => by_id(1, None),
        _ if binds_caller(number, arguments) => bound::bind_caller(call),
        _ => unhooked(call),
    }
}

/// Repeats a call that the monitor's signal has ended.
pub(super) fn unhooked(call: Call) -> Word {
    loop {
        let interruptions = monitor::interruptions();
        let result = call.libc();
        if error_of(result) != libc::EINTR
            || interruptions == monitor::interruptions()
            || Thread::current().is_some_and(Thread::is_pinned)
        {
            return result;
        }
    }
}

fn attributes(call: Call) -> Word {
    let Some(thread) = call.fiber() else { return call.libc() };
    let (result, stack) = (call.pointer(1), &thread.stack);
    // SAFETY: the caller passes space for attributes.
    unsafe {
        libc::pthread_attr_init(result);
        let (mut cpus, bytes) = (core::mem::zeroed(), size_of::<libc::cpu_set_t>());
        let ask =
            |of: Carrier| sys::kernel!(SYS_sched_getaffinity, of.thread_id, bytes, &raw mut cpus);
        if !is_forked_child() && query(thread, ask) > 0 {
            libc::pthread_attr_setaffinity_np(result, bytes, &cpus);
        }
        libc::pthread_attr_setguardsize(result, thread.guard_bytes);
        libc::pthread_attr_setdetachstate(result, thread.is_released.load(Ordering::SeqCst).into());
        libc::pthread_attr_setstack(result, stack.start as *mut _, stack.len()).into()
    }
}

fn set_name(call: Call) -> Word {
    let Some(thread) = live_fiber(call) else { return call.libc() };
    // SAFETY: the caller passes a C string.
    if unsafe { libc::strlen(call.pointer(1)) } >= size_of::<Name>() {
        return libc::ERANGE.into();
    }
    write_name(thread, call.pointer(1))
}

fn write_name(thread: &Thread, text: *const c_char) -> Word {
    if text.is_null() {
        return fail(libc::EFAULT);
    }
    let mut name = Name::default();
    // SAFETY: the program passes a C string, or 16 bytes.
    unsafe { libc::strncpy(name.as_mut_ptr().cast(), text, name.len() - 1) };
    thread.rename(&name);
    match place::get() {
        _ if !Thread::current().is_some_and(|own| core::ptr::eq(own, thread)) => {}
        Place::Thread | Place::Borrowed => thread.name_kernel_thread(),
        Place::Program => place::enter_program(),
        Place::Runtime => {}
    }
    0
}

fn read_name(thread: &Thread, buffer: *mut Name) -> Word {
    // SAFETY: the program passes null or 16 bytes.
    let Some(buffer) = (unsafe { buffer.as_mut() }) else { return fail(libc::EFAULT) };
    *buffer = thread.name();
    0
}
