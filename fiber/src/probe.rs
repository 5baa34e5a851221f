//! Samples the fiber that a worker runs, by a real-time signal. For dumps, profiles and watchdog.
//!
//! The handler walks the interrupted stack into the buffer of a request. [`sample`] has one static
//! request, so one call runs at a time. Each [`CpuProbe`] has its own, which its signal points to.
//!
//! Interrupted system calls restart, except `poll`, `nanosleep` and the like, which a fiber makes
//! only when it bypasses the hooks.

use crate::backtrace::Chain;
use crate::context::with_current;
use crate::signal::{SignalTimer, current_action, set_handler};
use crate::{arch, sys};
use core::cell::UnsafeCell;
use core::ffi::{c_int, c_void};
use core::ptr;
use core::sync::atomic::{AtomicI32, AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// A thread that takes longer is in an uninterruptible system call or gets no CPU.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Longer names are truncated.
const NAME_BYTES: usize = 128;

const IDLE: u32 = 0;
const REQUESTED: u32 = 1;
const SAMPLING: u32 = 2;
const SAMPLED: u32 = 3;

struct SampleRequest {
    state: AtomicU32,
    thread_id: AtomicI32,
    /// Filled in place: a signal handler has little stack.
    result: UnsafeCell<Sample>,
    /// All requests form a list from `REQUEST`, which only grows.
    next: OnceLock<&'static SampleRequest>,
}

// SAFETY: `result` belongs to the handler while the state is SAMPLING, and otherwise to the
// request's owner: the holder of `REQUEST_LOCK`, or a `CpuProbe`.
unsafe impl Sync for SampleRequest {}

impl SampleRequest {
    const fn new() -> Self {
        let result = UnsafeCell::new(Sample {
            fiber: 0,
            name: [0; NAME_BYTES],
            name_length: None,
            stack_depth: 0,
            chain: Chain::new(),
        });
        let next = OnceLock::new();
        Self { state: AtomicU32::new(IDLE), thread_id: AtomicI32::new(0), result, next }
    }

    /// Does not lock, so a signal handler may call it.
    fn all() -> impl Iterator<Item = &'static Self> {
        core::iter::successors(Some(&REQUEST), |request| request.next.get().copied())
    }

    /// Adds a request to the list.
    fn leak() -> &'static Self {
        let new = &*Box::leak(Box::new(Self::new()));
        Self::all().find(|last| last.next.set(new).is_ok()).expect("the list has an end");
        new
    }

    /// # Safety
    /// The caller owns the request, and has seen the state SAMPLED.
    unsafe fn result(&self) -> SampleResult {
        // SAFETY: by the contract.
        let running = unsafe { &*self.result.get() };
        match running.fiber {
            0 => SampleResult::NoFiber,
            _ => SampleResult::Fiber(Box::new(running.clone())),
        }
    }
}

static REQUEST: SampleRequest = SampleRequest::new();
static REQUEST_LOCK: Mutex<()> = Mutex::new(());
/// The requests of dropped probes. They are never freed, because a signal can outlive its timer.
static SPARE_REQUESTS: Mutex<Vec<&SampleRequest>> = Mutex::new(Vec::new());

/// A sample of a running fiber.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    /// Its id; 0 if the thread ran no fiber.
    pub(crate) fiber: u64,
    name: [u8; NAME_BYTES],
    name_length: Option<usize>,
    pub(crate) stack_depth: usize,
    pub(crate) chain: Chain,
}

impl Sample {
    pub(crate) fn name(&self) -> Option<String> {
        self.name_length.map(|length| String::from_utf8_lossy(&self.name[..length]).into_owned())
    }
}

/// Returns the real-time signal that samples running fibers: one that had no handler when the first
/// scheduler started, if there was any.
pub fn signal() -> Option<c_int> {
    static SIGNAL: OnceLock<Option<c_int>> = OnceLock::new();
    *SIGNAL
        .get_or_init(|| (libc::SIGRTMIN()..libc::SIGRTMAX()).rev().find(|signal| install(*signal)))
}

/// Returns [`signal`] unless the program has replaced its handler.
pub(crate) fn handled_signal() -> Option<c_int> {
    let handler = on_signal as *const () as usize;
    signal().filter(|signal| current_action(*signal).is_some_and(|it| it.sa_sigaction == handler))
}

fn install(signal: c_int) -> bool {
    let flags = libc::SA_SIGINFO | libc::SA_RESTART;
    let is_free = current_action(signal).is_some_and(|old| old.sa_sigaction == libc::SIG_DFL);
    // SAFETY: the handler is async-signal-safe and has the signature for SA_SIGINFO.
    is_free && unsafe { set_handler(signal, on_signal as *const (), flags) }
}

/// Unblocks the signal on a worker's thread, which has inherited its creator's mask.
pub(crate) fn unblock_signal() {
    let Some(signal) = signal() else { return };
    sys::set_signal_mask(Some(sys::set_signal_mask(None) & !(1 << (signal - 1))));
}

pub(crate) enum SampleResult {
    Fiber(Box<Sample>),
    /// The thread runs no fiber.
    NoFiber,
    /// The thread has not handled a signal in time, or has exited.
    NoResponse,
}

/// Samples a thread of this process. Blocks the calling thread for up to 0.5 s.
pub(crate) fn sample(thread_id: i32) -> SampleResult {
    let Some(signal) = signal() else { return SampleResult::NoResponse };
    let _guard = REQUEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    REQUEST.thread_id.store(thread_id, Ordering::Relaxed);
    REQUEST.state.store(REQUESTED, Ordering::Release);
    let args = [std::process::id().into(), thread_id.into(), signal.into(), 0, 0, 0];
    // SAFETY: the signal has a handler; a thread that is gone is an error.
    let sent = unsafe { sys::raw_syscall(libc::SYS_tgkill, args) };
    let deadline = Instant::now() + if sent == 0 { TIMEOUT } else { Duration::ZERO };
    let state = &REQUEST.state;
    while let seen @ ..SAMPLED = state.load(Ordering::Acquire) {
        let left = deadline.saturating_duration_since(Instant::now());
        // A handler that has started will finish, so keep waiting for it.
        if left.is_zero()
            && state.compare_exchange(REQUESTED, IDLE, Ordering::Acquire, Ordering::Relaxed).is_ok()
        {
            return SampleResult::NoResponse;
        }
        sys::futex_wait(state, seen, Some(left.max(Duration::from_millis(1))));
    }
    // SAFETY: the handler is done, and this thread holds the lock.
    let result = unsafe { REQUEST.result() };
    REQUEST.state.store(IDLE, Ordering::Relaxed);
    result
}

/// Samples a thread each time it has used a period of CPU time, so never while it waits for a core.
///
/// The kernel checks the timer at its tick, which limits the rate to 100 to 1000 Hz.
pub(crate) struct CpuProbe {
    request: &'static SampleRequest,
    _timer: SignalTimer,
}

impl CpuProbe {
    /// Returns `None` if the runtime has no signal or the kernel no timer.
    pub(crate) fn start(thread_id: i32, period: Duration) -> Option<Self> {
        let signal = handled_signal()?;
        let mut spare = SPARE_REQUESTS.lock().unwrap_or_else(PoisonError::into_inner);
        let request = spare.pop().unwrap_or_else(SampleRequest::leak);
        let (clock, value) = (sys::cpu_clock(thread_id), ptr::from_ref(request).cast_mut().cast());
        // SAFETY: the handler accepts any value.
        let timer = unsafe { SignalTimer::start(clock, period, thread_id, signal, value) };
        let Some(timer) = timer else {
            spare.push(request);
            return None;
        };
        request.thread_id.store(thread_id, Ordering::Relaxed);
        // This discards the last owner's sample, but must not take the buffer from a handler.
        let renew = |state| (state != SAMPLING).then_some(REQUESTED);
        let _ = request.state.fetch_update(Ordering::AcqRel, Ordering::Relaxed, renew);
        Some(Self { request, _timer: timer })
    }

    /// Returns the first sample since the last call. Does not wait for one.
    pub(crate) fn take(&mut self) -> SampleResult {
        if self.request.state.load(Ordering::Acquire) != SAMPLED {
            return SampleResult::NoResponse;
        }
        // SAFETY: the handler is done, and the request is this probe's.
        let result = unsafe { self.request.result() };
        self.request.state.store(REQUESTED, Ordering::Release);
        result
    }
}

impl Drop for CpuProbe {
    fn drop(&mut self) {
        SPARE_REQUESTS.lock().unwrap_or_else(PoisonError::into_inner).push(self.request);
    }
}

/// Must not allocate, lock or change errno.
extern "C" fn on_signal(_signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel has passed the context.
    unsafe { crate::abortable::on_signal(context) };
    // SAFETY: the kernel has passed the information.
    let value = unsafe { (*info).si_value().sival_ptr };
    // The value is only compared, because the program's own timers may send this signal too.
    let request = SampleRequest::all().find(|request| ptr::addr_eq(*request, value));
    let request = request.unwrap_or(&REQUEST);
    // Ignore the late signal of a withdrawn request.
    if request.thread_id.load(Ordering::Relaxed) != sys::thread_id()
        || request
            .state
            .compare_exchange(REQUESTED, SAMPLING, Ordering::Acquire, Ordering::Relaxed)
            .is_err()
    {
        return;
    }
    // SAFETY: this handler has claimed the buffer.
    let result = unsafe { &mut *request.result.get() };
    // SAFETY: the kernel has passed the context.
    let at = unsafe { arch::interrupted_registers(context) };
    result.fiber = 0;
    with_current(|current| {
        let Some(fiber) = current.map(|current| current.inner()) else { return };
        let (low, top) = (fiber.guard_end.load(Ordering::Relaxed), fiber.trace.stack_top());
        if !(low..top).contains(&at.sp) {
            // The worker is in the middle of a switch.
            return;
        }
        result.fiber = fiber.id;
        result.name_length = fiber.name.as_ref().map(|name| name.copy_to(&mut result.name));
        result.stack_depth = top - at.sp;
        result.chain.clear();
        if fiber.thread_state.signal_stack.is_installed() {
            // The program's signal stack may be too small for the unwinder.
            return result.chain.push(at.pc);
        }
        // SAFETY: the fiber's own stack.
        unsafe { result.chain.walk(at, true, low..top) };
    });
    request.state.store(SAMPLED, Ordering::Release);
    sys::futex_wake(&request.state, 1);
}
