//! Calls that read or set attributes of the calling thread.
//!
//! The kernel does not know a fiber's thread id. So a query goes to the thread that carries the
//! fiber, and a change first gives the fiber a thread of its own (`per_thread.rs`). The stack and
//! the name are the fiber's.

use super::clones::{self, CloneFlags};
use crate::errno::{Errno, return_int};
use crate::{per_thread, real};
use core::cell::Cell;
use core::ffi::{c_char, c_int, c_long, c_uint, c_ulong, c_void};
use libc::{clockid_t, cpu_set_t, pid_t, pthread_attr_t, pthread_t, sched_param};
use squall_fiber::{Current, rest, with_current};

pub(super) fn is_caller(thread: pthread_t) -> bool {
    // SAFETY: only reads the thread pointer.
    thread == unsafe { libc::pthread_self() }
}

/// Calls `own` if `thread` is the calling fiber, else `other`.
fn if_own(
    thread: pthread_t,
    own: impl FnOnce(Current<'_>) -> c_int,
    other: impl FnOnce() -> c_int,
) -> c_int {
    with_current(|current| current.filter(|_| is_caller(thread)).map_or_else(other, own))
}

fn query(_: Current<'_>, _: &str) -> crate::Result<()> {
    Ok(())
}

/// A worker's clock counts all its fibers. It is the fallback for one that cannot move.
fn query_clock(current: Current<'_>, _: &str) -> crate::Result<()> {
    crate::in_world_or(|_, _| (), || drop(current.dedicate_thread()));
    Ok(())
}

macro_rules! on_carrier {
    ($($name:ident = $module:ident::$prepare:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name(thread: pthread_t, $($argument: $type),*) -> c_int {
            // SAFETY: the caller's own arguments, for a live thread.
            let call = |thread| unsafe { real::$name(thread, $($argument),*) };
            let own = |current: Current<'_>| match $module::$prepare(current, stringify!($name)) {
                Ok(()) => call(current.carrier()),
                Err(errno) => errno.0,
            };
            if_own(thread, own, || call(thread))
        }
    )*};
}

on_carrier! {
    pthread_getaffinity_np = self::query(bytes: usize, set: *mut cpu_set_t);
    pthread_getschedparam = self::query(policy: *mut c_int, priority: *mut sched_param);
    pthread_getcpuclockid = self::query_clock(clock: *mut clockid_t);
    pthread_setaffinity_np = per_thread::isolate(bytes: usize, set: *const cpu_set_t);
    pthread_setschedparam = per_thread::isolate(policy: c_int, to: *const sched_param);
    pthread_setschedprio = per_thread::isolate(priority: c_int);
}

/// Defines functions that are one system call in glibc too.
macro_rules! system_calls {
    ($($name:ident = libc::$number:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name($($argument: $type),*) -> c_int {
            let given = [$($argument as c_long),*];
            let arguments = core::array::from_fn(|index| given.get(index).copied().unwrap_or(0));
            // SAFETY: the caller's own arguments.
            unsafe { system_call(stringify!($name), libc::$number, arguments) as c_int }
        }
    )*};
}

system_calls! {
    unshare = libc::SYS_unshare(flags: c_int);
    setns = libc::SYS_setns(fd: c_int, kind: c_int);
    capset = libc::SYS_capset(header: *mut c_void, data: *const c_void);
    prctl = libc::SYS_prctl(option: c_int, a: c_ulong, b: c_ulong, c: c_ulong, d: c_ulong);
    personality = libc::SYS_personality(persona: c_ulong);
    setfsuid = libc::SYS_setfsuid(user: c_uint);
    setfsgid = libc::SYS_setfsgid(group: c_uint);
    setpriority = libc::SYS_setpriority(which: c_uint, who: c_uint, priority: c_int);
    sched_setaffinity = libc::SYS_sched_setaffinity(id: pid_t, bytes: usize, set: *const cpu_set_t);
    sched_setparam = libc::SYS_sched_setparam(id: pid_t, to: *const sched_param);
    sched_setscheduler = libc::SYS_sched_setscheduler(id: pid_t, policy: c_int,
        to: *const sched_param);
}

/// Makes any system call so that it changes no other fiber.
///
/// # Safety
/// As for the system call.
pub(super) unsafe fn system_call(
    name: &'static str,
    number: c_long,
    arguments: [c_long; 6],
) -> c_long {
    let [first, second, ..] = arguments;
    let has_name = second != 0 && squall_fiber::in_fiber();
    // SAFETY: by the contract.
    unsafe {
        if let Some(flags) = CloneFlags::of(number, arguments) {
            return clones::system_call(number, arguments, flags);
        }
        match (number, first as c_int) {
            (libc::SYS_prctl, libc::PR_SET_NAME) if has_name => set_name(second as _).into(),
            (libc::SYS_prctl, libc::PR_GET_NAME) if has_name => get_name(second as _).into(),
            (libc::SYS_sigaltstack, _) => {
                super::handlers::sigaltstack(first as _, second as _).into()
            }
            (libc::SYS_unshare | libc::SYS_setns, _) if !squall_fiber::in_fiber() => {
                let rest = || rest::begin(rest::needs_no_threads);
                per_thread::call_alone(rest, &mut || real::syscall(number, arguments))
            }
            _ => match per_thread::prepare(name, number, arguments) {
                Ok(arguments) => real::syscall(number, arguments),
                Err(errno) => return_int(Err(errno)).into(),
            },
        }
    }
}

wrappers!(
    fn nice(increment: c_int) -> c_int {
        let isolate = |current: Current<'_>| per_thread::isolate(current, "nice");
        let prepared: Result<(), Errno> =
            with_current(|current| current.filter(|_| increment != 0).map_or(Ok(()), isolate));
        return_int(prepared.map(|()| real::nice(increment)))
    }

    /// The runtime owns a fiber's control block: glibc must not free it.
    fn pthread_detach(thread: pthread_t) -> c_int {
        if crate::in_world_or(|current, world| world.detach_thread(current, thread), || false) {
            return 0;
        }
        if_own(thread, |_| 0, || real::pthread_detach(thread))
    }

    fn thrd_detach(thread: pthread_t) -> c_int {
        super::pthread::to_c11(pthread_detach(thread))
    }
);

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn pthread_getattr_np(
    thread: pthread_t,
    attributes: *mut pthread_attr_t,
) -> c_int {
    // SAFETY: the caller passes space for attributes, which the first call initialises.
    unsafe {
        let own = |current: Current<'_>| {
            let error = real::pthread_getattr_np(current.carrier(), attributes);
            if error == 0 {
                // Whole pages, as a thread has: a JVM puts its own guard pages there.
                let (stack, page_bytes) = (current.stack(), libc::sysconf(libc::_SC_PAGESIZE));
                let end = stack.end.next_multiple_of(page_bytes as usize);
                // The main thread reports no guard, and std starts no thread without one.
                libc::pthread_attr_setguardsize(attributes, page_bytes as usize);
                // `pthread_attr_setstack` refuses less than PTHREAD_STACK_MIN, 128 KiB on aarch64.
                attributes
                    .cast::<usize>()
                    .add(ATTRIBUTES_STACK_WORD)
                    .cast::<[usize; 2]>()
                    .write([end, end - stack.start]);
            }
            error
        };
        if_own(thread, own, || real::pthread_getattr_np(thread, attributes))
    }
}

/// The stack's end and size in a `pthread_attr_t` follow priority, policy, flags and guard size.
const ATTRIBUTES_STACK_WORD: usize = 3;

/// The kernel's limit, with the final NUL.
const NAME_BYTES: usize = 16;

squall_fiber::fiber_local! {
    static NAME: Cell<[u8; NAME_BYTES]> = {
        let fiber = squall_fiber::current();
        let name = fiber.as_ref().and_then(|fiber| fiber.name()).unwrap_or("fiber");
        Cell::new(truncated(name.as_bytes()))
    };
}

fn truncated(name: &[u8]) -> [u8; NAME_BYTES] {
    core::array::from_fn(|index| {
        name.get(index).copied().filter(|_| index < NAME_BYTES - 1).unwrap_or(0)
    })
}

/// # Safety
/// `name` is a C string or has 16 bytes.
unsafe fn set_name(name: *const c_char) -> c_int {
    // SAFETY: by the contract.
    let name = unsafe { core::slice::from_raw_parts(name.cast(), libc::strnlen(name, NAME_BYTES)) };
    NAME.set(truncated(name));
    crate::in_world_or(|current, world| world.name_thread(current, name), || ());
    0
}

/// # Safety
/// `name` has space for 16 bytes.
unsafe fn get_name(name: *mut c_char) -> c_int {
    // SAFETY: by the contract.
    unsafe { name.cast::<[u8; NAME_BYTES]>().write(NAME.get()) };
    0
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn pthread_setname_np(
    thread: pthread_t,
    name: *const c_char,
) -> c_int {
    // SAFETY: the caller passes a C string.
    unsafe {
        let fits = libc::strlen(name) < NAME_BYTES;
        if_own(
            thread,
            |_| if fits { set_name(name) } else { libc::ERANGE },
            || real::pthread_setname_np(thread, name),
        )
    }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn pthread_getname_np(
    thread: pthread_t,
    name: *mut c_char,
    bytes: usize,
) -> c_int {
    // SAFETY: the caller passes that many bytes.
    unsafe {
        let fits = bytes >= NAME_BYTES;
        if_own(
            thread,
            |_| if fits { get_name(name) } else { libc::ERANGE },
            || real::pthread_getname_np(thread, name, bytes),
        )
    }
}
