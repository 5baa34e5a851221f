//! Calls that start processes or change the user of all threads.
//!
//! A child inherits its signal mask from the kernel thread, so a fiber starts it from a carrier.

use super::{Call, Word};
use crate::carrier::Spare;
use crate::report::Reason;
use crate::{moves, place, sys};
use squall_fiber::foreign;
use squall_fiberize_hooks::fiberize::{CloneFlags, note_child};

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
        moves::borrow(Reason::Starts, Spare::take);
    }
}

pub(super) fn start(call: Call) -> Word {
    leave_worker();
    place::staying(|| call.libc())
}

/// Starts a child for which no fork handlers run. The hook marks it.
pub(super) fn start_clone(call: Call, flags: CloneFlags) -> Word {
    if !flags.runs_beside_caller() {
        leave_worker();
    } else if !moves::pin_caller(Reason::KernelObject) {
        return super::fail(libc::EAGAIN);
    }
    place::staying(|| call.hook())
}

/// glibc signals every thread but the caller, which it knows by the thread pointer.
fn change_user(call: Call) -> Word {
    if !squall_fiber::in_fiber() {
        return call.libc();
    }
    let (mut result, mut errno) = (0, 0);
    let mut change = || (result, errno) = (call.libc(), sys::errno());
    // SAFETY: the closure uses only the errno of the thread that it runs as.
    place::undisturbed(|| unsafe { foreign::as_kernel_thread(&mut change) });
    if result as i32 == -1 { super::fail(errno) } else { result }
}
