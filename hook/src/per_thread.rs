//! Which system calls change the calling thread alone, and what a fiber does before them: it moves
//! to a thread of its own, or the call fails with EPERM and a message. For `symbols/`.

use crate::errno::{Errno, Result};
use core::ffi::{c_int, c_long};
use squall_fiber::{Current, with_current};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

/// Gives the fiber a thread of its own before `call`.
///
/// # Errors
/// `EPERM` if it cannot have one. Standard error gets the reason, once in a process.
pub(crate) fn isolate(current: Current<'_>, call: &'static str) -> Result<()> {
    static HAS_REFUSED: AtomicBool = AtomicBool::new(false);
    crate::in_world_or(|current, world| Err(world.refuse(current, call)), || Ok(()))?;
    current.isolate().map_err(|reason| {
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
        _ => Ok(arguments),
    })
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
        libc::SYS_keyctl => first as u32 == libc::KEYCTL_JOIN_SESSION_KEYRING,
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
