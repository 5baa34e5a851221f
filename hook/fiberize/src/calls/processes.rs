//! Calls that start processes or change the user of all threads.
//!
//! A child inherits its signal mask from the kernel thread, so a fiber starts it from a carrier.

use squall_fiber::foreign;
use squall_fiberize_hooks::fiberize::{CloneFlags, note_child};

use super::{Call, Word, fail};
use crate::report::Reason;
use crate::{moves, place, sys};

export! {
    fork __fork forkpty daemon posix_spawn posix_spawnp system popen wordexp
    execv execve execveat execvp execvpe fexecve => start;
    clone __clone => |call| start_clone(call, CloneFlags(call.int(2)));
    _Fork => |call| start_clone(call, CloneFlags(libc::SIGCHLD));
    setuid setgid seteuid setegid setreuid setregid setresuid setresgid setgroups initgroups
        => change_user;
}

export_frameless! {
    execl execle execlp vfork => |_| leave_worker();
}

fn leave_worker() {
    if !squall_fiber::child::is_cloned_child() {
        note_child();
        moves::borrow(Reason::Starts);
    }
}

/// Starts a process or a plain thread, or replaces the program.
pub(super) fn start(call: Call) -> Word {
    leave_worker();
    place::keeping_carrier(|| call.libc())
}

/// Starts a child for which no fork handlers run. The hook marks it.
pub(super) fn start_clone(call: Call, flags: CloneFlags) -> Word {
    if !flags.runs_beside_caller() {
        leave_worker();
    } else if !moves::pin_caller(Reason::KernelObject) {
        return fail(libc::EAGAIN);
    }
    place::keeping_carrier(|| call.hook())
}

/// glibc signals every thread but the caller, which it knows by the thread pointer.
fn change_user(call: Call) -> Word {
    if !squall_fiber::in_fiber() {
        return call.libc();
    }
    let mut result = 0;
    let mut errno = 0;
    let mut change = || {
        result = call.libc();
        errno = sys::errno();
    };
    // SAFETY: the closure uses only the errno of the thread that it runs as.
    place::without_handlers(|| unsafe { foreign::as_kernel_thread(&mut change) });
    if result as i32 == -1 { fail(errno) } else { result }
}
