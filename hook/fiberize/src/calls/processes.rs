//! Calls that start processes or change the user of all threads.
//!
//! A child inherits its signal mask from the kernel thread, so a fiber starts it from a carrier.

use super::{Call, Word};
use crate::carrier::Spare;
use crate::report::Reason;
use crate::{moves, place, sys};
use core::cell::Cell;
use squall_fiber::foreign;

export! {
    fork __fork forkpty daemon posix_spawn posix_spawnp system popen wordexp
    execv execve execveat execvp execvpe fexecve => start;
    setuid setgid seteuid setegid setreuid setregid setresuid setresgid setgroups initgroups
        => change_user;
}

export_frameless! {
    execl execle execlp => |_| leave_worker();
    vfork => |_| prepare_vfork();
}

#[derive(Clone, Copy)]
struct Vfork {
    parent: u32,
    has_child_run: bool,
}

thread_local! {
    static VFORK: Cell<Option<Vfork>> = const { Cell::new(None) };
}

/// Whether the caller shares its parent's memory but not its descriptors and handlers. It must
/// bypass the hooks: its `close` would end the waits of the parent's fibers.
#[inline(always)]
pub(super) fn is_vfork_child() -> bool {
    #[cold]
    fn check(vfork: Vfork) -> bool {
        let is_child = std::process::id() != vfork.parent;
        // A signal handler of the parent may come here before the `vfork` itself.
        if is_child || vfork.has_child_run {
            VFORK.set(is_child.then_some(Vfork { has_child_run: true, ..vfork }));
        }
        is_child
    }
    VFORK.get().is_some_and(check)
}

fn leave_worker() {
    if !is_vfork_child() {
        moves::borrow(Reason::Starts, Spare::take);
    }
}

fn prepare_vfork() {
    leave_worker();
    VFORK.set(Some(Vfork { parent: std::process::id(), has_child_run: false }));
}

pub(super) fn start(call: Call) -> Word {
    VFORK.set(None);
    leave_worker();
    place::staying(|| call.libc())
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
