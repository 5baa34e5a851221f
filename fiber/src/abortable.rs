//! Ends system calls that block and have no non-blocking form, such as `accept` or `msgrcv`.
//!
//! Only a signal ends such a call, so this file sends the one of `probe.rs`. That has SA_RESTART:
//! the kernel moves the thread back to the call's instruction. `on_signal` then skips the
//! instruction, and the call fails with EINTR. A signal that arrives too early has no effect, so
//! every sender repeats it. Only the hooks call this file, and the interface is not stable.

use crate::blocking::{Job, Lane};
use crate::fiber::{Current, WaitKind, Wake};
use crate::lock::Lock;
use crate::signal::SignalTimer;
use crate::{probe, sys};
use core::cell::Cell;
use core::ffi::{c_int, c_void};
use core::ptr;
use core::sync::atomic::{Ordering, compiler_fence};
use std::time::{Duration, Instant};

/// The time between two signals, and so the longest that [`briefly`] blocks a worker.
const INTERVAL: Duration = Duration::from_micros(500);

thread_local! {
    /// The signal makes this thread's system calls fail.
    static IS_ARMED: Cell<bool> = const { Cell::new(false) };
}

fn armed(signal: Option<c_int>, call: &mut dyn FnMut()) {
    let Some(bit) = signal.map(|signal| 1 << (signal - 1)) else { return call() };
    let mask = sys::set_signal_mask(None);
    let is_blocked = (mask & bit) != 0;
    if is_blocked {
        sys::set_signal_mask(Some(mask & !bit));
    }
    IS_ARMED.set(true);
    compiler_fence(Ordering::SeqCst);
    call();
    compiler_fence(Ordering::SeqCst);
    IS_ARMED.set(false);
    if is_blocked {
        sys::set_signal_mask(Some(mask));
    }
}

/// Makes a system call that should not block, and ends it with EINTR after 0.5 ms if it does.
/// Returns false without calling if the runtime has no signal or the kernel no timer.
///
/// # Safety
/// `call` makes one system call, and neither suspends nor unwinds.
///
/// # Blocking
/// Blocks the thread for up to 0.5 ms.
pub unsafe fn briefly(call: &mut dyn FnMut()) -> bool {
    let Some(signal) = probe::handled_signal() else { return false };
    let (clock, thread_id) = (libc::CLOCK_MONOTONIC, sys::thread_id());
    // SAFETY: the probe's handler accepts null.
    let timer = unsafe { SignalTimer::start(clock, INTERVAL, thread_id, signal, ptr::null_mut()) };
    let Some(_timer) = timer else { return false };
    armed(Some(signal), call);
    true
}

#[derive(Clone, Copy)]
enum Stage {
    Queued,
    Running { thread_id: i32 },
    Returned,
}

/// A call on the pool. It lies on the stack of its fiber, which stays until [`Stage::Returned`].
struct Call<'a> {
    function: *mut (dyn FnMut() + 'a),
    signal: Option<c_int>,
    stage: Lock<Stage>,
}

/// # Safety
/// `data` is a queued `Call`.
unsafe fn run(data: *mut ()) {
    // SAFETY: by the contract. The last access is the release of the lock, which the fiber needs.
    unsafe {
        let call = data.cast::<Call<'_>>();
        *(*call).stage.lock() = Stage::Running { thread_id: sys::thread_id() };
        armed((*call).signal, &mut *(*call).function);
        *(*call).stage.lock() = Stage::Returned;
    }
}

/// Makes a system call on the blocking pool. Cancellation or a deadline ends it with EINTR.
///
/// # Safety
/// `function` makes one system call and does not unwind. Any thread may call it.
///
/// # Blocking
/// Suspends the fiber until the call has returned. Blocks the thread if the pool cannot get one.
pub unsafe fn on_pool(current: Current<'_>, function: &mut dyn FnMut()) {
    if !current.can_free_worker() || !Lane::Other.admit() {
        return function();
    }
    let call = Call { function, signal: probe::signal(), stage: Lock::new(Stage::Queued) };
    let wait = current.begin_interruptible_wait(WaitKind::Blocking, 0);
    let data = (&raw const call).cast_mut().cast();
    Lane::Other.submit(Job { run, data, waker: wait.waker() });
    if wait.block_interruptible(None) == Wake::Ready {
        return;
    }
    loop {
        let signal = probe::handled_signal();
        // Under the lock, so that the signal cannot reach the thread's next job.
        match (*call.stage.lock(), signal) {
            (Stage::Returned, _) => return,
            (Stage::Running { thread_id }, Some(signal)) => {
                let arguments =
                    [std::process::id().into(), thread_id.into(), signal.into(), 0, 0, 0];
                // SAFETY: the signal has a handler.
                unsafe { sys::raw_syscall(libc::SYS_tgkill, arguments) };
            }
            _ => {}
        }
        current.begin_wait(WaitKind::Blocking, 0).block(Some(Instant::now() + INTERVAL));
    }
}

/// Makes the system call fail that an armed thread is about to make or restart.
///
/// # Safety
/// The kernel has passed `context` to the calling signal handler.
pub(crate) unsafe fn on_signal(context: *mut c_void) {
    if IS_ARMED.get() {
        // SAFETY: by the contract.
        unsafe { skip_system_call(&mut (*context.cast::<libc::ucontext_t>()).uc_mcontext) };
    }
}

/// Spares the return from another handler.
///
/// # Safety
/// The registers are those of an interrupted thread, so its next instruction is mapped.
#[cfg(target_arch = "x86_64")]
unsafe fn skip_system_call(saved: &mut libc::mcontext_t) {
    const RAX: usize = libc::REG_RAX as usize;
    const RIP: usize = libc::REG_RIP as usize;
    let next = saved.gregs[RIP] as *const u8;
    // SAFETY: by the contract. An instruction that starts with 0x0f has a second byte.
    if unsafe { *next == 0x0f && *next.add(1) == 0x05 }
        && saved.gregs[RAX] != libc::SYS_rt_sigreturn
    {
        saved.gregs[RAX] = (-libc::EINTR).into();
        saved.gregs[RIP] += 2;
    }
}

/// # Safety
/// As on x86_64.
#[cfg(target_arch = "aarch64")]
unsafe fn skip_system_call(saved: &mut libc::mcontext_t) {
    const SVC_0: u32 = 0xd400_0001;
    // SAFETY: by the contract.
    if unsafe { *(saved.pc as *const u32) } == SVC_0
        && saved.regs[8] != libc::SYS_rt_sigreturn as u64
    {
        saved.regs[0] = -libc::EINTR as u64;
        saved.pc += 4;
    }
}
