//! Which system calls change the calling thread alone or tie an object to it, and what a fiber does
//! before them: it moves to a thread of its own, or the call fails with EPERM and a message. For
//! `symbols/`.

use crate::errno::{Errno, Result};
use crate::real;
use core::ffi::{c_int, c_long};
use squall_fiber::{Current, DedicateError, with_current};
use squall_iomanager::ring;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

/// Gives the fiber a thread of its own before `call`.
///
/// # Errors
/// `EPERM` if it cannot have one. Standard error gets the reason, once in a process.
pub(crate) fn isolate(current: Current<'_>, call: &'static str) -> Result<()> {
    leave_worker(current, call, Current::isolate)
}

/// As [`isolate`], for state that new threads do not inherit.
pub(crate) fn dedicate(current: Current<'_>, call: &'static str) -> Result<()> {
    leave_worker(current, call, Current::dedicate_thread)
}

/// Keeps the fiber on one thread from now on. A fiber that cannot have its own keeps its worker.
///
/// # Errors
/// As for [`isolate`], if the system refuses a thread.
pub(crate) fn bind(current: Current<'_>, call: &'static str) -> Result<()> {
    leave_worker(current, call, |current| match current.dedicate_thread() {
        Err(DedicateError::BoundToWorker | DedicateError::InSignalHandler) => Ok(()),
        result => result,
    })
}

/// Binds the calling fiber if `thread_id` is that of its thread. Returns the id to use.
pub(crate) fn follow_caller(call: &'static str, thread_id: c_int) -> Result<c_int> {
    // SAFETY: takes no arguments.
    let own = || unsafe { libc::gettid() };
    with_current(|current| match current.filter(|_| thread_id == own()) {
        Some(current) => bind(current, call).map(|()| own()),
        None => Ok(thread_id),
    })
}

fn leave_worker<'a>(
    current: Current<'a>,
    call: &'static str,
    leave: fn(Current<'a>) -> core::result::Result<(), DedicateError>,
) -> Result<()> {
    static HAS_REFUSED: AtomicBool = AtomicBool::new(false);
    crate::in_world_or(|current, world| Err(world.refuse(current, call)), || Ok(()))?;
    leave(current).map_err(|reason| {
        if !HAS_REFUSED.swap(true, Ordering::Relaxed) {
            let _ = writeln!(
                std::io::stderr(),
                "squall: {call} refused in fiber {}: it would change every fiber of the worker, \
                 and the fiber gets no thread of its own because {reason}",
                current.id()
            );
        }
        Errno(libc::EPERM)
    })
}

/// Isolates the calling fiber if the system call changes its thread. Returns the arguments to use.
pub(crate) fn prepare(
    call: &'static str,
    number: c_long,
    mut arguments: [c_long; 6],
) -> Result<[c_long; 6]> {
    with_current(|current| match current {
        Some(current) if changes_caller(number, &mut arguments) => {
            isolate(current, call).map(|()| arguments)
        }
        Some(current) if number == libc::SYS_ptrace => {
            crate::real_os::child::note_tracer(current);
            Ok(arguments)
        }
        Some(current) if binds_caller(number, &mut arguments) && !ring::is_calling_kernel() => {
            bind(current, call).map(|()| arguments)
        }
        _ => Ok(arguments),
    })
}

/// Calls `unshare` or `setns`. If other threads may be why it fails, `rest` ends the runtime's.
#[allow(unreachable_pub, reason = "the build for fiberize exports it")]
pub fn call_alone(rest: fn() -> bool, call: &mut dyn FnMut() -> c_long) -> c_long {
    let (mut result, mut errno) = (0, real::errno());
    let before = errno;
    squall_fiber::rest::retry_alone(rest, &mut || {
        result = call();
        errno = if result as c_int == -1 { real::errno() } else { before };
        result as c_int == -1 && matches!(errno, libc::EINVAL | libc::EUSERS)
    });
    real::set_errno(errno);
    result
}

/// Whether the system call uses something of the calling thread that new threads do not inherit.
pub(crate) fn binds_caller(number: c_long, arguments: &mut [c_long; 6]) -> bool {
    const PERF_FLAG_PID_CGROUP: c_long = 4;
    match number {
        // A ring may accept only one thread, and a request ends with the thread that submitted it.
        libc::SYS_io_uring_setup
        | libc::SYS_io_uring_enter
        | libc::SYS_io_uring_register
        | libc::SYS_set_robust_list
        | libc::SYS_set_tid_address
        | libc::SYS_rseq => true,
        libc::SYS_perf_event_open => {
            (arguments[4] & PERF_FLAG_PID_CGROUP) == 0 && names_caller(&mut arguments[1])
        }
        _ => names_keyring(number, arguments, libc::KEY_SPEC_THREAD_KEYRING),
    }
}

fn names_keyring(number: c_long, arguments: &[c_long; 6], keyring: c_int) -> bool {
    let places: &[usize] = match (number, arguments[0] as u32) {
        (libc::SYS_add_key, _) => &[4],
        (libc::SYS_request_key, _) => &[3],
        (libc::SYS_keyctl, libc::KEYCTL_LINK | libc::KEYCTL_GET_PERSISTENT) => &[1, 2],
        (libc::SYS_keyctl, libc::KEYCTL_SEARCH) => &[1, 4],
        (libc::SYS_keyctl, _) => &[1],
        _ => &[],
    };
    places.iter().any(|place| arguments[*place] as c_int == keyring)
}

pub(crate) fn changes_caller(number: c_long, arguments: &mut [c_long; 6]) -> bool {
    const IOPRIO_WHO_PROCESS: c_int = 1;
    let [first, second] = [arguments[0] as c_int, arguments[1] as c_int];
    match number {
        libc::SYS_unshare
        | libc::SYS_setns
        | libc::SYS_capset
        | libc::SYS_landlock_restrict_self
        | libc::SYS_set_mempolicy => true,
        // Only libc's functions of these names change all threads.
        libc::SYS_setuid
        | libc::SYS_setgid
        | libc::SYS_setreuid
        | libc::SYS_setregid
        | libc::SYS_setresuid
        | libc::SYS_setresgid
        | libc::SYS_setgroups => true,
        // -1 is a query.
        libc::SYS_setfsuid | libc::SYS_setfsgid | libc::SYS_personality => first != -1,
        libc::SYS_seccomp => {
            matches!(first as u32, libc::SECCOMP_SET_MODE_STRICT | libc::SECCOMP_SET_MODE_FILTER)
        }
        libc::SYS_keyctl if KEYRING_SETTERS.contains(&(first as u32)) => true,
        // The first use creates it for the caller and its later threads.
        _ if names_keyring(number, arguments, libc::KEY_SPEC_PROCESS_KEYRING) => true,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_iopl | libc::SYS_ioperm => true,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_arch_prctl => matches!(first, ARCH_SET_GS | ARCH_SET_CPUID),
        libc::SYS_prctl if first == libc::PR_CAP_AMBIENT => second != libc::PR_CAP_AMBIENT_IS_SET,
        libc::SYS_prctl => THREAD_OPTIONS.contains(&first),
        libc::SYS_sched_setaffinity
        | libc::SYS_sched_setscheduler
        | libc::SYS_sched_setparam
        | libc::SYS_sched_setattr => names_caller(&mut arguments[0]),
        libc::SYS_setpriority => {
            first as u32 == libc::PRIO_PROCESS && names_caller(&mut arguments[1])
        }
        libc::SYS_ioprio_set => first == IOPRIO_WHO_PROCESS && names_caller(&mut arguments[1]),
        _ => false,
    }
}

/// Replaces the worker's id by 0, which names the caller on its new thread too.
fn names_caller(thread_id: &mut c_long) -> bool {
    // SAFETY: takes no arguments.
    if *thread_id as c_int == unsafe { libc::gettid() } {
        *thread_id = 0;
    }
    *thread_id as c_int == 0
}

const KEYRING_SETTERS: [u32; 3] = [
    libc::KEYCTL_JOIN_SESSION_KEYRING,
    libc::KEYCTL_SET_REQKEY_KEYRING,
    libc::KEYCTL_ASSUME_AUTHORITY,
];
#[cfg(target_arch = "x86_64")]
const ARCH_SET_GS: c_int = 0x1001;
#[cfg(target_arch = "x86_64")]
const ARCH_SET_CPUID: c_int = 0x1012;

/// The options of `prctl` that set an attribute of one thread.
const THREAD_OPTIONS: [c_int; 16] = [
    libc::PR_SET_PDEATHSIG,
    libc::PR_SET_KEEPCAPS,
    libc::PR_SET_SECCOMP,
    libc::PR_CAPBSET_DROP,
    libc::PR_SET_TSC,
    libc::PR_SET_SECUREBITS,
    libc::PR_SET_TIMERSLACK,
    libc::PR_MCE_KILL,
    libc::PR_SET_NO_NEW_PRIVS,
    libc::PR_SCHED_CORE,
    50, // PR_SVE_SET_VL
    53, // PR_SET_SPECULATION_CTRL
    55, // PR_SET_TAGGED_ADDR_CTRL
    57, // PR_SET_IO_FLUSHER
    59, // PR_SET_SYSCALL_USER_DISPATCH
    63, // PR_SME_SET_VL
];
