//! Frees workers from fibers that compute or block, and finds fibers for undelivered signals.
//!
//! The runtime's watchdog thread calls [`tick`]. It sends a signal to a blocked worker, and the
//! handler moves the fiber to a carrier. The signal's frame lies on the worker's signal stack,
//! because the program may run on a stack of any size. The fiber takes that stack along, so the
//! handler returns on the carrier, where the computation continues or the system call restarts.

use crate::carrier::{self, Carrier, Spare};
use crate::report::Reason;
use crate::rest::IdleTimer;
use crate::sys::{self, Action, SIGSETXID, Signals};
use crate::thread::Thread;
use crate::{arch, moves, place, runtime};
use core::cell::{Cell, RefCell};
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use libc::{siginfo_t, ucontext_t};
use squall_fiber::foreign::{self, Turn};
use squall_fiber::lock::Lock;
use squall_fiber::rest;
use std::time::{Duration, Instant};

/// CPU time after which a turn counts as computing.
const TURN_MAX: Duration = Duration::from_millis(10);
const TICK_MAX: Duration = Duration::from_millis(5);
/// The tick after a move: often many threads block in the same way.
const TICK_MIN: Duration = Duration::from_micros(100);
/// How long a signal to the process waits for a thread before a fiber gets it.
const SIGNAL_DELAY: Duration = Duration::from_millis(20);

/// Values of `si_code`, which is negative for all signals that a process makes up.
const IF_BLOCKED: c_int = -100;
const COMPUTES: c_int = -101;

type Handler = unsafe extern "C-unwind" fn(c_int, *mut siginfo_t, *mut ucontext_t);

static GLIBC_HANDLER: AtomicUsize = AtomicUsize::new(0);
/// Valid in its epoch of rests.
static KERNEL_THREAD: Lock<Option<(u32, Carrier)>> = Lock::new(None);
/// Changes with it.
static STARTS: AtomicU32 = AtomicU32::new(0);
static HAS_MOVED: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
struct Monitor {
    watches: Vec<Option<Watch>>,
    tick: Duration,
    last_tick: Option<Instant>,
    /// The signals that were pending for the process at the last check.
    pending: Signals,
    last_signal_check: Option<Instant>,
    idle: IdleTimer,
}

struct Watch {
    turn: Turn,
    cpu_at_start: Duration,
    cpu: Duration,
    /// A signal is on its way. The kernel would queue more without limit.
    is_signalled: bool,
}

thread_local! {
    static MONITOR: RefCell<Monitor> = RefCell::default();
    static INTERRUPTIONS: Cell<u32> = const { Cell::new(0) };
}

/// Counts the monitor's signals to the caller. Each may have cut a system call short.
pub(crate) fn interruptions() -> u32 {
    INTERRUPTIONS.get()
}

/// Returns the monitor's thread, which has the same affinity and priority as the workers. During a
/// rest it is the caller, from which the next workers may inherit.
pub(crate) fn kernel_thread() -> Carrier {
    loop {
        let starts = STARTS.load(Ordering::SeqCst);
        match *KERNEL_THREAD.lock() {
            Some((epoch, monitor)) if epoch == rest::epoch() => return monitor,
            _ if rest::is_on() => return Carrier::of_this_thread(),
            _ => {}
        }
        sys::futex_wait(&STARTS, starts);
    }
}

/// Shares glibc's signal, whose handler exists from the first thread on.
pub(crate) fn install_handler() {
    let mut action = Action::of(SIGSETXID);
    GLIBC_HANDLER.store(action.handler, Ordering::SeqCst);
    action.handler = on_signal as Handler as usize;
    action.flags |= libc::SA_ONSTACK as u64;
    action.mask = Signals::MAX;
    // SAFETY: glibc's flags include SA_SIGINFO and SA_RESTART.
    unsafe { action.install(SIGSETXID) };
}

/// Returns the time to the next call.
pub(crate) fn tick() -> Duration {
    let has_spare = carrier::replenish();
    MONITOR.with_borrow_mut(|monitor| {
        if monitor.last_tick.is_none() {
            *KERNEL_THREAD.lock() = Some((rest::epoch(), Carrier::of_this_thread()));
            sys::futex_notify(&STARTS);
        }
        if HAS_MOVED.swap(false, Ordering::Relaxed) {
            monitor.tick = TICK_MIN;
        }
        if is_due(&mut monitor.last_tick, monitor.tick / 2) {
            monitor.tick = (monitor.tick * 3 / 2).clamp(TICK_MIN, TICK_MAX);
            if has_spare {
                monitor.check_workers();
            }
        }
        if is_due(&mut monitor.last_signal_check, SIGNAL_DELAY) {
            monitor.check_signals();
            monitor.idle.check();
        }
        monitor.tick
    })
}

fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl Monitor {
    fn check_workers(&mut self) {
        let Some(runtime) = runtime::get() else { return };
        self.watches.resize_with(runtime.scheduler.workers(), || None);
        for (watch, turn) in self.watches.iter_mut().zip(foreign::turns(&runtime.scheduler)) {
            match watch {
                Some(watch) if Some(watch.turn) == turn => watch.check(),
                _ => *watch = turn.map(Watch::new),
            }
        }
    }

    /// Workers block signals. If all threads block one too, a fiber that does not gets a carrier.
    fn check_signals(&mut self) {
        let before = core::mem::replace(&mut self.pending, sys::pending());
        let waiting = before & self.pending;
        let accepts = |thread: &Thread| {
            (waiting & !thread.mask.load(Ordering::Relaxed)) != 0
                && thread.seat.lock().carrier.is_none()
        };
        if waiting != 0
            && let Some(thread) = Thread::find(accepts)
        {
            let _ = thread.pin(Reason::Signals, Spare::try_take, |_, _| ());
            self.pending = 0;
        }
    }
}

impl Watch {
    fn new(turn: Turn) -> Self {
        let cpu = turn.cpu_time();
        Self { turn, cpu_at_start: cpu, cpu, is_signalled: false }
    }

    fn check(&mut self) {
        let has_run = core::mem::replace(&mut self.cpu, self.turn.cpu_time()) != self.cpu;
        let computes = self.cpu.saturating_sub(self.cpu_at_start) >= TURN_MAX;
        self.is_signalled &= !has_run;
        if self.is_signalled || (has_run && !computes) {
            return;
        }
        let (process, thread) = (std::process::id(), self.turn.thread_id);
        // SAFETY: zeroes are a valid `siginfo_t`, which the kernel only reads.
        self.is_signalled = unsafe {
            let mut info: siginfo_t = core::mem::zeroed();
            info.si_code = if computes { COMPUTES } else { IF_BLOCKED };
            sys::kernel!(SYS_rt_tgsigqueueinfo, process, thread, SIGSETXID, &raw const info) == 0
        };
    }
}

unsafe extern "C-unwind" fn on_signal(
    signal: c_int,
    info: *mut siginfo_t,
    context: *mut ucontext_t,
) {
    // SAFETY: the kernel has passed both pointers, and `install_handler` has stored a handler.
    unsafe {
        let reason = match (*info).si_code {
            COMPUTES => Reason::Computes,
            IF_BLOCKED if arch::is_in_system_call(&*context) => Reason::Blocks,
            // The worker was only waiting for a CPU.
            IF_BLOCKED => return,
            _ => {
                // glibc repeats its signal until the handler has marked the kernel thread's block.
                let handler = GLIBC_HANDLER.load(Ordering::SeqCst);
                let handler = core::mem::transmute::<usize, Handler>(handler);
                let mut handle = || handler(signal, info, context);
                return place::in_runtime(|| foreign::as_kernel_thread(&mut handle));
            }
        };
        INTERRUPTIONS.set(INTERRUPTIONS.get().wrapping_add(1));
        let pc = arch::program_counter(&*context);
        if !place::in_runtime(|| sys::is_own_code(pc)) && moves::evict(reason, context) {
            HAS_MOVED.store(true, Ordering::Relaxed);
            foreign::wake_monitor();
        }
    }
}
