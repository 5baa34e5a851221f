//! Calls that may wait. On a worker the hook serves them, and fails with ECANCELED when the fiber
//! is pinned. The fiber then moves, and the call fails with EINTR or repeats on the carrier.
//!
//! `pthread_once` is not exported: its routine is the program's code, which must stay movable.

use super::{Call, Word, bound, error_of, fail, to_c11};
use crate::moves::{self, Handled};
use crate::place::{self, Place};
use crate::report::Reason;
use crate::{monitor, sys};
use core::ffi::c_int;
use libc::timespec;
use squall_fiberize_hooks::fiberize as hooks;
use std::time::{Duration, Instant};

export! {
    accept accept4 connect __connect read __read __read_chk readv recv __recv_chk recvfrom
    __recvfrom_chk recvmmsg recvmsg send __send sendmmsg sendmsg sendto sendfile sendfile64 splice
    tee vmsplice preadv2 preadv64v2 pwritev2 pwritev64v2
    mq_receive mq_send mq_timedreceive mq_timedsend => restartable;
    poll __poll __poll_chk select __select epoll_wait => interruptible;
    open open64 __open __open64 __open_2 __open64_2 openat openat64 __openat_2 __openat64_2 creat
    creat64 => restartable;
    write __write => |call| output(call, &[buffer(call)]);
    writev => output_vectors;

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

    waitpid __waitpid wait4 => |call| child(call, call.int(0) > 0, call.int(2));
    waitid => |call| child(call, call.int(0) == libc::P_PID as c_int, call.int(3));
    wait __wait => |call| child(call, false, 0);
    wait3 => |call| child(call, false, call.int(1));
    msgrcv msgsnd semop semtimedop => on_carrier;

    sem_wait sem_timedwait sem_clockwait => semaphore;
    pthread_mutex_lock pthread_mutex_timedlock pthread_mutex_clocklock => mutex;
    pthread_mutex_trylock => |call| yield_if_busy(mutex(call));
    pthread_rwlock_trywrlock => |call| yield_if_busy(writer(call));
    pthread_rwlock_wrlock pthread_rwlock_timedwrlock pthread_rwlock_clockwrlock => writer;
    pthread_rwlock_rdlock pthread_rwlock_timedrdlock pthread_rwlock_clockrdlock pthread_spin_lock
        => lock;
    pthread_barrier_wait => on_carrier;
    pthread_cond_wait pthread_cond_timedwait pthread_cond_clockwait => condition;
    mtx_lock => |call| to_c11(lock(call.to(&pthread_mutex_lock::SYMBOL)));
    mtx_timedlock => |call| to_c11(lock(call.to(&pthread_mutex_timedlock::SYMBOL)));
    cnd_wait => |call| to_c11(condition(call.to(&pthread_cond_wait::SYMBOL)));
    cnd_timedwait => |call| to_c11(condition(call.to(&pthread_cond_timedwait::SYMBOL)));
    pthread_mutex_unlock pthread_rwlock_unlock pthread_cond_signal pthread_cond_broadcast sem_post
    mtx_unlock cnd_signal cnd_broadcast => release;

    clock_nanosleep => |call| sleep_on_clock(call).into();
    nanosleep __nanosleep => |call| sleep_for(call.pointer(0), call.pointer(1));
    thrd_sleep => |call| match error_of(sleep_for(call.pointer(0), call.pointer(1))) {
        0 => 0,
        libc::EINTR => -1,
        _ => -2,
    };
    usleep => |call| {
        let time = to_timespec(Duration::from_micros((call.int(0) as u32).into()));
        sleep_for(&time, core::ptr::null_mut())
    };
    sleep => |call| {
        let mut time = to_timespec(Duration::from_secs((call.int(0) as u32).into()));
        if sleep_for(&raw const time, &raw mut time) == 0 { 0 } else { time.tv_sec }
    };

    sched_yield __sched_yield thrd_yield
    pread pread64 __pread64 __pread_chk __pread64_chk preadv preadv64 pwrite pwrite64
    __pwrite64 pwritev pwritev64 fsync fdatasync sync syncfs sync_file_range msync fallocate
    fallocate64 posix_fallocate posix_fallocate64 copy_file_range getaddrinfo getnameinfo
    gethostbyaddr gethostbyaddr_r gethostbyname gethostbyname_r gethostbyname2 gethostbyname2_r
        => uninterruptible;
}

#[inline(always)]
fn attempt(call: Call) -> Word {
    // The runtime's own waits, and those of an allocator that it calls, cannot be repeated.
    if place::get() == Place::Runtime { squall_fiber::shield(|| call.hook()) } else { call.hook() }
}

pub(super) fn uninterruptible(call: Call) -> Word {
    moves::follow_pin();
    if matches!(place::get(), Place::Thread | Place::Borrowed) {
        return call.hook();
    }
    spend_budget();
    squall_fiber::shield(|| call.hook())
}

/// The monitor cannot move a fiber that spends all its time in this library.
fn spend_budget() {
    if place::get() == Place::Program {
        place::in_runtime(|| squall_fiber::with_current(|own| own.map(|own| own.spend_budget())));
    }
}

/// `ends_call`: the weakest kind of handler that makes the call fail with EINTR.
#[inline(always)]
fn wait_until(call: Call, ends_call: Handled) -> Word {
    moves::give_back();
    moves::follow_pin();
    let result = attempt(call);
    match moves::follow_pin().filter(|_| error_of(result) == libc::ECANCELED) {
        None => result,
        Some(handled) if handled >= ends_call => fail(libc::EINTR),
        Some(_) => call.hook(),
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
fn on_carrier(call: Call) -> Word {
    moves::borrow(Reason::Blocks, crate::carrier::Spare::take);
    call.libc()
}

fn child(call: Call, is_one: bool, options: c_int) -> Word {
    let has_event = is_one && (options & (libc::WSTOPPED | libc::WCONTINUED)) == 0;
    if has_event || (options & libc::WNOHANG) != 0 { restartable(call) } else { on_carrier(call) }
}

/// The hook would poll. `command` is the variant of the second argument that does not wait.
fn lock_file(call: Call, command: c_int) -> Word {
    moves::give_back();
    moves::follow_pin();
    if place::get() == Place::Program {
        spend_budget();
        let errno = sys::errno();
        let result = call.with(1, command).libc();
        if command == call.int(1) || !matches!(error_of(result), libc::EAGAIN | libc::EACCES) {
            return result;
        }
        sys::set_errno(errno);
    }
    on_carrier(call)
}

/// Repeats a call on a carrier if the hook has asked for that.
#[inline(always)]
fn or_on_carrier(call: Call, result: Word) -> Word {
    if result as c_int != hooks::NEEDS_THREAD {
        return result;
    }
    moves::borrow(Reason::Blocks, crate::carrier::Spare::take);
    if matches!(place::get(), Place::Thread | Place::Borrowed) { call.hook() } else { call.libc() }
}

fn semaphore(call: Call) -> Word {
    let has_timeout = !core::ptr::eq(call.symbol, &sem_wait::SYMBOL);
    or_on_carrier(call, if has_timeout { interruptible(call) } else { restartable(call) })
}

fn mutex(call: Call) -> Word {
    // SAFETY: the caller passes a mutex.
    if unsafe { hooks::mutex_needs_kernel_id(call.pointer(0)) } {
        moves::pin_caller(Reason::OwnsLock);
    }
    lock(call)
}

fn writer(call: Call) -> Word {
    // SAFETY: the caller passes a read-write lock.
    if unsafe { hooks::writer_needs_kernel_id(call.pointer(0)) } {
        moves::pin_caller(Reason::OwnsLock);
    }
    lock(call)
}

/// The caller may spin, while the holder waits for its worker.
fn yield_if_busy(result: Word) -> Word {
    if result as c_int == libc::EBUSY {
        spend_budget();
    }
    result
}

#[inline(always)]
fn lock(call: Call) -> Word {
    let result = attempt(call);
    moves::follow_pin();
    or_on_carrier(call, if result as c_int == libc::ECANCELED { call.hook() } else { result })
}

/// As in every wait, the check forgets a handler that has left by `longjmp`. The monitor cannot
/// tell that later, if the fiber then computes on a stack of the program's.
fn release(call: Call) -> Word {
    place::is_in_handler();
    call.hook()
}

fn condition(call: Call) -> Word {
    moves::give_back();
    super::lifecycle::test_cancel();
    let mut result = or_on_carrier(call, attempt(call));
    if result as c_int == libc::ECANCELED {
        moves::follow_pin();
        moves::borrow(Reason::Blocks, crate::carrier::Spare::take);
        // SAFETY: the caller's mutex lasts as long as its call.
        result = unsafe { hooks::resume_condition_wait() }.into();
    }
    if result as c_int == libc::EINTR {
        super::lifecycle::test_cancel();
        return 0;
    }
    moves::follow_pin();
    result
}

fn buffer(call: Call) -> libc::iovec {
    libc::iovec { iov_base: call.pointer(1), iov_len: call.words[2] as usize }
}

fn output_vectors(call: Call) -> Word {
    if call.words[1] == 0 || !(1..=libc::UIO_MAXIOV).contains(&call.int(2)) {
        return call.libc();
    }
    // SAFETY: the caller passes that many vectors.
    output(call, unsafe { core::slice::from_raw_parts(call.pointer(1), call.int(2) as usize) })
}

/// The hooks would block the worker on a standard stream, where the monitor cannot move the fiber.
/// So libc writes, and this function completes a write that the monitor's signal has cut short.
fn output(call: Call, vectors: &[libc::iovec]) -> Word {
    if call.int(0) > libc::STDERR_FILENO {
        return restartable(call);
    }
    moves::follow_pin();
    let interruptions = monitor::interruptions();
    let mut written = call.libc();
    if written <= 0 || interruptions == monitor::interruptions() {
        return written;
    }
    let mut end = 0;
    for vector in vectors {
        end += vector.iov_len as Word;
        while written < end {
            let rest = vector.iov_base as Word + vector.iov_len as Word - (end - written);
            match call.to(&write::SYMBOL).with(1, rest).with(2, end - written).libc() {
                ..=0 => return written,
                more => written += more,
            }
        }
    }
    written
}

fn to_timespec(time: Duration) -> timespec {
    timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() }
}

fn sleep_for(time: *const timespec, left: *mut timespec) -> Word {
    let words = [libc::CLOCK_REALTIME.into(), 0, time as Word, left as Word];
    // SAFETY: the callers pass the arguments of `nanosleep`.
    match sleep_on_clock(unsafe { Call::new(&clock_nanosleep::SYMBOL, words) }) {
        0 => 0,
        errno => fail(errno),
    }
}

/// The hook's sleep returns 0 also when it is interrupted.
fn sleep_on_clock(call: Call) -> c_int {
    if call.int(0) < 0 || call.int(0) == libc::CLOCK_PROCESS_CPUTIME_ID {
        return on_carrier(call) as c_int;
    }
    moves::give_back();
    moves::follow_pin();
    let (start, errno) = (Instant::now(), sys::errno());
    let error = attempt(call) as c_int;
    let Some(handled) = moves::follow_pin().filter(|_| error == 0) else { return error };
    sys::set_errno(errno);
    // SAFETY: the hook has accepted the time, and the last argument is null or valid.
    let (mut time, left) =
        unsafe { (*call.pointer::<timespec>(2), call.pointer::<timespec>(3).as_mut()) };
    if (call.int(1) & libc::TIMER_ABSTIME) == 0 {
        let wanted = Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
        time = to_timespec(wanted.saturating_sub(start.elapsed()));
        if let Some(left) = left {
            *left = time;
        }
    }
    match handled {
        Handled::Nothing => call.with(2, &raw const time as Word).libc() as c_int,
        _ => libc::EINTR,
    }
}
