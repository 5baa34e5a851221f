//! Calls that may wait. On a worker the hook serves them, and fails with ECANCELED when the fiber
//! is pinned. The fiber then moves, and the call fails with EINTR or repeats on the carrier.

use core::ffi::c_int;

use super::{Call, Word, bound, error_of, fail};
use crate::moves::{self, Handled};
use crate::place::{self, Place};
use crate::report::Reason;
use crate::thread::Thread;
use crate::{sys, sysmon};

export! {
    accept accept4 connect __connect read __read __read_chk readv recv __recv_chk recvfrom
    __recvfrom_chk recvmmsg recvmsg send __send sendmmsg sendmsg sendto sendfile sendfile64 splice
    tee vmsplice preadv2 preadv64v2 pwritev2 pwritev64v2
    mq_receive mq_send mq_timedreceive mq_timedsend => restartable;
    poll __poll __poll_chk select __select epoll_wait => interruptible;
    open open64 __open __open64 __open_2 __open64_2 openat openat64 __openat_2 __openat64_2 creat
    creat64 => restartable;

    flock => |call| lock_file(call, call.int(1) | libc::LOCK_NB);
    lockf lockf64 => |call| match call.int(1) {
        libc::F_LOCK => lock_file(call, libc::F_TLOCK),
        _ => call.libc(),
    };
    fcntl fcntl64 __fcntl => |call| match call.int(1) {
        bound::F_SETOWN_EX | bound::F_GETOWN_EX => bound::owner(call, 1),
        libc::F_SETLKW => lock_file(call, libc::F_SETLK),
        libc::F_OFD_SETLKW => lock_file(call, libc::F_OFD_SETLK),
        _ => restartable(call),
    };

    waitpid __waitpid wait4 => |call| wait_for_child(call, call.int(2));
    waitid => |call| wait_for_child(call, call.int(3));
    wait __wait => on_carrier;
    wait3 => |call| wait_for_child(call, call.int(1));
    msgrcv msgsnd semop semtimedop => on_carrier;

    sched_yield __sched_yield thrd_yield
    pread pread64 __pread64 __pread_chk __pread64_chk preadv preadv64 pwrite pwrite64
    __pwrite64 pwritev pwritev64 fsync fdatasync sync syncfs sync_file_range msync fallocate
    fallocate64 posix_fallocate posix_fallocate64 copy_file_range getaddrinfo getnameinfo
    gethostbyaddr gethostbyaddr_r gethostbyname gethostbyname_r gethostbyname2 gethostbyname2_r
        => uninterruptible;
}

/// Calls the hook, which fails with ECANCELED if the fiber is pinned meanwhile.
#[inline(always)]
pub(super) fn attempt(call: Call) -> Word {
    // The runtime's own waits, and those of an allocator that it calls, cannot be repeated.
    if place::get() == Place::Runtime { squall_fiber::shield(|| call.hook()) } else { call.hook() }
}

/// A call that no signal ends. A fiber that is pinned meanwhile moves at its next call.
pub(super) fn uninterruptible(call: Call) -> Word {
    moves::follow_pin();
    if place::has_kernel_thread() {
        return call.hook();
    }
    spend_budget();
    squall_fiber::shield(|| call.hook())
}

/// Yields now and then: sysmon cannot move a fiber that spends all its time in this library.
pub(super) fn spend_budget() {
    if place::get() == Place::Program {
        place::in_runtime(|| {
            squall_fiber::with_current(|current| {
                if let Some(current) = current {
                    current.spend_budget();
                }
            })
        });
    }
}

/// `ends_call`: the weakest kind of handler that makes the call fail with EINTR.
#[inline(always)]
fn wait_until(call: Call, ends_call: Handled) -> Word {
    moves::give_back();
    moves::follow_pin();
    let result = attempt(call);
    let Some(handled) = moves::follow_pin() else { return result };
    if error_of(result) != libc::ECANCELED {
        result
    } else if handled >= ends_call {
        fail(libc::EINTR)
    } else {
        call.hook()
    }
}

/// A call that SA_RESTART applies to.
pub(super) fn restartable(call: Call) -> Word {
    wait_until(call, Handled::Interrupting)
}

/// A call that every handler ends.
pub(super) fn interruptible(call: Call) -> Word {
    wait_until(call, Handled::Restarting)
}

/// A call that needs a kernel thread in any case. Unlike a pool thread, a carrier gets signals.
pub(super) fn on_carrier(call: Call) -> Word {
    moves::borrow(Reason::Blocks);
    call.libc()
}

/// Calls libc, and repeats a call that sysmon's signal has ended.
pub(super) fn unhooked(call: Call) -> Word {
    loop {
        let interruptions = sysmon::interruptions();
        let result = call.libc();
        if error_of(result) != libc::EINTR
            || interruptions == sysmon::interruptions()
            || Thread::current().is_some_and(Thread::is_pinned)
        {
            return result;
        }
    }
}

/// Waits on a carrier: the hook would hold a pidfd, with a number that the program may count on.
fn wait_for_child(call: Call, options: c_int) -> Word {
    if (options & libc::WNOHANG) != 0 { restartable(call) } else { on_carrier(call) }
}

/// Tries the lock, and waits for it on a carrier: the hook would poll. `try_command` is the variant
/// of the second argument that does not wait.
fn lock_file(call: Call, try_command: c_int) -> Word {
    moves::give_back();
    moves::follow_pin();
    if place::get() == Place::Program {
        spend_budget();
        let errno = sys::errno();
        let result = call.with(1, try_command).libc();
        let may_wait = call.int(1) != try_command;
        let is_taken = matches!(error_of(result), libc::EAGAIN | libc::EACCES);
        if !(may_wait && is_taken) {
            return result;
        }
        sys::set_errno(errno);
    }
    on_carrier(call)
}
