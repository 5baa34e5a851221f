//! `syscall`, and the functions that are one system call about a thread. This file only chooses
//! the handler.

use core::ffi::c_int;

use squall_fiberize_hooks::fiberize::{CloneFlags, binds_caller, changes_caller};

use super::kernel_state::{self, Intent};
use super::{Call, Word, bound, descriptors, futex, names, processes, signals, waits};
use crate::report::Reason;
use crate::sys;
use crate::thread::Thread;

export! {
    syscall => |call| serve(call, call.words[0], Entry::Syscall);
    gettid => |call| serve(call, libc::SYS_gettid, Entry::Wrapper);
    tgkill => |call| serve(call, libc::SYS_tgkill, Entry::Wrapper);
    prctl => |call| serve(call, libc::SYS_prctl, Entry::Wrapper);
    personality => |call| serve(call, libc::SYS_personality, Entry::Wrapper);
    getpriority => |call| serve(call, libc::SYS_getpriority, Entry::Wrapper);
    setpriority => |call| serve(call, libc::SYS_setpriority, Entry::Wrapper);

    // The number only selects the handler, so one stands for each family.
    setfsuid setfsgid => |call| serve(call, libc::SYS_setfsuid, Entry::Wrapper);
    sched_getaffinity sched_getparam sched_getscheduler
        => |call| serve(call, libc::SYS_sched_getparam, Entry::Wrapper);
    sched_setaffinity sched_setparam sched_setscheduler
        => |call| serve(call, libc::SYS_sched_setparam, Entry::Wrapper);
}

/// The function through which the program makes a system call.
#[derive(Clone, Copy)]
enum Entry {
    /// It has the arguments of the system call.
    Wrapper,
    /// `syscall`, which has the number before them.
    Syscall,
}

impl Entry {
    fn first_argument(self) -> usize {
        match self {
            Entry::Wrapper => 0,
            Entry::Syscall => 1,
        }
    }
}

fn serve(call: Call, number: Word, entry: Entry) -> Word {
    if let Some(result) = futex::serve(call, number) {
        return result;
    }
    let first = entry.first_argument();
    // The arguments as the kernel sees them. Its symbol does not take them in this form.
    let inner = Call { words: sys::padded(&call.words[first..]), ..call };
    let arguments = sys::padded(&inner.words);
    // SAFETY: the arguments are valid for the call.
    if let Some(flags) = unsafe { CloneFlags::of(number, arguments) } {
        return processes::start_clone(call, flags);
    }
    if let Some(result) = serve_from_record(inner, number) {
        return result;
    }
    // Makes the call with the kernel's id in place of the thread id at `index`.
    let by_id = |index: usize, intent| {
        let id = inner.int(index);
        kernel_state::with_kernel_id(id, intent, |id| call.with(first + index, id).libc())
    };
    let change = Intent::Pin(Reason::KernelState);
    match number {
        libc::SYS_close => descriptors::close_raw(call),
        _ if descriptors::REPLACERS.contains(&number) => descriptors::replace_raw(call),
        libc::SYS_close_range => {
            descriptors::close_many(inner.to(&descriptors::close_range::SYMBOL))
        }
        libc::SYS_fcntl if matches!(inner.int(1), bound::F_SETOWN_EX | bound::F_GETOWN_EX) => {
            bound::owner(call, first + 1)
        }

        libc::SYS_sigaltstack => call.hook(),
        libc::SYS_rt_sigprocmask if is_valid_mask_change(inner) => {
            signals::change_mask(inner).map_or_else(|| call.libc(), Word::from)
        }
        libc::SYS_tkill => by_id(0, intent_of_signal(inner.int(1))),
        libc::SYS_tgkill | libc::SYS_rt_tgsigqueueinfo => by_id(1, intent_of_signal(inner.int(2))),
        libc::SYS_rt_sigtimedwait | libc::SYS_rt_sigsuspend => signals::pinned(call),

        libc::SYS_perf_event_open if Thread::with_thread_id(inner.int(1)).is_some() => {
            by_id(1, Intent::Pin(Reason::KernelObject))
        }
        libc::SYS_unshare | libc::SYS_setns => kernel_state::change_namespaces(call),
        libc::SYS_ptrace => bound::bind_caller(call),
        // This comes first, so the arms below get only changes that name a thread by its id.
        _ if changes_caller(number, arguments) => kernel_state::change_caller(call),
        libc::SYS_sched_setaffinity
        | libc::SYS_sched_setparam
        | libc::SYS_sched_setscheduler
        | libc::SYS_sched_setattr => by_id(0, change),
        libc::SYS_sched_getaffinity
        | libc::SYS_sched_getparam
        | libc::SYS_sched_getscheduler
        | libc::SYS_sched_getattr => by_id(0, Intent::Query),
        libc::SYS_setpriority | libc::SYS_ioprio_set => by_id(1, change),
        libc::SYS_getpriority | libc::SYS_ioprio_get => by_id(1, Intent::Query),
        _ if binds_caller(number, arguments) => bound::bind_caller(call),
        _ => waits::unhooked(call),
    }
}

/// Serves the calls about the calling fiber's id and name, which the kernel does not know.
fn serve_from_record(inner: Call, number: Word) -> Option<Word> {
    let own = Thread::current()?;
    if squall_fiber::is_forked_child() {
        return None;
    }
    match (number, inner.int(0)) {
        (libc::SYS_gettid, _) => Some(own.id.get().into()),
        (libc::SYS_prctl, libc::PR_SET_NAME) => Some(names::write_name(own, inner.pointer(1))),
        (libc::SYS_prctl, libc::PR_GET_NAME) => Some(names::read_name(own, inner.pointer(1))),
        _ => None,
    }
}

/// The kernel reports the error for any other `rt_sigprocmask(how, set, old, bytes)`.
fn is_valid_mask_change(inner: Call) -> bool {
    matches!(inner.int(0), libc::SIG_BLOCK | libc::SIG_UNBLOCK | libc::SIG_SETMASK)
        && inner.words[3] == sys::SIGNALS_BYTES as Word
}

/// Signal 0 only checks that the thread exists.
fn intent_of_signal(signal: c_int) -> Intent {
    if signal == 0 { Intent::Query } else { Intent::Pin(Reason::Signals) }
}
