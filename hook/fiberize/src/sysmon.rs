//! Frees workers from fibers that compute or block, as the thread of this name does in Go. It also
//! starts carriers, finds fibers for undelivered signals, and begins a rest.
//!
//! The runtime's watchdog thread calls [`tick`]. It sends a signal to a blocked worker, and the
//! handler moves the fiber to a carrier. The signal's frame lies on the worker's signal stack,
//! because the program may run on a stack of any size. The fiber takes that stack along, so the
//! handler returns on the carrier, where the computation continues or the system call restarts.

use core::cell::{Cell, RefCell};
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use libc::{siginfo_t, ucontext_t};
use squall_fiber::foreign::{self, Turn};
use squall_fiber::lock::Lock;
use squall_fiber::rest;

use crate::carrier::{self, Carrier, Spare};
use crate::report::Reason;
use crate::rest::IdleTimer;
use crate::sys::{self, Action, SIGSETXID, Signals};
use crate::thread::Thread;
use crate::{arch, glibc, moves, place, runtime};

/// CPU time after which a turn counts as computing.
const TURN_MAX: Duration = Duration::from_millis(10);
const TICK_MAX: Duration = Duration::from_millis(5);
/// The tick after a move: often many threads block in the same way.
const TICK_MIN: Duration = Duration::from_micros(100);
/// How long a signal to the process waits for a thread before a fiber gets it.
const SIGNAL_DELAY: Duration = Duration::from_millis(20);
/// The checks before the first repetition of a signal: about a second.
const CHECKS_BEFORE_REPETITION: u64 = 256;

// Values of `si_code`, which is negative for all signals that a process makes up.
/// The worker has used no CPU time. Only the handler can see whether it is in a system call.
const MAY_BE_BLOCKED: c_int = -100;
/// The turn has lasted for [`TURN_MAX`].
const COMPUTES: c_int = -101;

type Handler = unsafe extern "C-unwind" fn(c_int, *mut siginfo_t, *mut ucontext_t);

/// The [`Handler`] for the signals that are not sysmon's.
static GLIBC_HANDLER: AtomicUsize = AtomicUsize::new(0);
static KERNEL_THREAD: Lock<Option<KernelThread>> = Lock::new(None);
/// A futex that changes with `KERNEL_THREAD`.
static STARTS: AtomicU32 = AtomicU32::new(0);
/// A handler has moved a fiber since the last tick.
static HAS_MOVED: AtomicBool = AtomicBool::new(false);

/// The thread that calls [`tick`]. A rest ends it, so it is valid only in its epoch.
#[derive(Clone, Copy)]
struct KernelThread {
    ids: Carrier,
    epoch: u32,
}

#[derive(Default)]
struct Sysmon {
    /// By worker. `None` for one that sleeps.
    watches: Vec<Option<Watch>>,
    /// The time between two checks of the workers. It grows from `TICK_MIN` while no fiber moves.
    tick: Duration,
    last_tick: Option<Instant>,
    /// The signals that were pending for the process at the last check.
    pending: Signals,
    last_signal_check: Option<Instant>,
    idle: IdleTimer,
}

/// The observation of one turn of one fiber.
struct Watch {
    turn: Turn,
    /// The worker's CPU time at the first check, and at the latest one.
    cpu_at_start: Duration,
    cpu: Duration,
    /// Set while a signal seems to be on its way.
    checks_since_signal: Option<u64>,
}

thread_local! {
    static SYSMON: RefCell<Sysmon> = RefCell::default();
    static INTERRUPTIONS: Cell<u32> = const { Cell::new(0) };
}

/// Counts sysmon's signals to the caller. Each may have cut a system call short.
pub(crate) fn interruptions() -> u32 {
    INTERRUPTIONS.get()
}

/// Returns sysmon's thread, which has the same affinity and priority as the workers. During a
/// rest it is the caller, from which the next workers may inherit.
pub(crate) fn kernel_thread() -> Carrier {
    loop {
        let starts = STARTS.load(Ordering::SeqCst);
        match *KERNEL_THREAD.lock() {
            Some(thread) if thread.epoch == rest::epoch() => return thread.ids,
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
    SYSMON.with_borrow_mut(|sysmon| {
        if sysmon.last_tick.is_none() {
            let thread = KernelThread { epoch: rest::epoch(), ids: Carrier::of_this_thread() };
            *KERNEL_THREAD.lock() = Some(thread);
            sys::futex_notify(&STARTS);
        }
        if HAS_MOVED.swap(false, Ordering::Relaxed) {
            sysmon.tick = TICK_MIN;
        }
        // Wake-ups also cause calls. Checks stay apart, so that a worker has time to run.
        if is_due(&mut sysmon.last_tick, sysmon.tick / 2) {
            sysmon.tick = (sysmon.tick * 3 / 2).clamp(TICK_MIN, TICK_MAX);
            // Without a spare, a handler could not move its fiber.
            if has_spare {
                sysmon.check_workers();
            }
        }
        if is_due(&mut sysmon.last_signal_check, SIGNAL_DELAY) {
            sysmon.check_signals();
            sysmon.idle.check();
        }
        sysmon.tick
    })
}

/// Returns whether `interval` has passed since `last`, and then starts the next one.
fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl Sysmon {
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
        let pending = sys::pending();
        let overdue = self.pending & pending;
        self.pending = pending;
        if overdue == 0 {
            return;
        }
        let accepts = |thread: &Thread| {
            (overdue & !thread.mask.load(Ordering::Relaxed)) != 0
                && thread.assignment.lock().carrier.is_none()
        };
        if let Some(thread) = Thread::find(accepts) {
            // After a failure the signal is still pending, so a later check tries again.
            let _ = thread.pin(Reason::Signals, Spare::try_take, |_, _| ());
            self.pending = 0;
        }
    }
}

impl Watch {
    fn new(turn: Turn) -> Self {
        let cpu = turn.cpu_time();
        Self { turn, cpu_at_start: cpu, cpu, checks_since_signal: None }
    }

    fn check(&mut self) {
        let cpu = self.turn.cpu_time();
        let has_run = cpu != self.cpu;
        self.cpu = cpu;
        if has_run {
            // A worker that runs has received its signal.
            self.checks_since_signal = None;
        }
        if let Some(checks) = &mut self.checks_since_signal {
            // A virtual machine may book a handler's whole run as stolen time, so the signal is
            // repeated. The intervals double, because the kernel queues every repetition.
            *checks += 1;
            if *checks < CHECKS_BEFORE_REPETITION || !checks.is_power_of_two() {
                return;
            }
        }
        let is_sent = if cpu.saturating_sub(self.cpu_at_start) >= TURN_MAX {
            self.send_signal(COMPUTES)
        } else {
            !has_run && self.send_signal(MAY_BE_BLOCKED)
        };
        if is_sent {
            self.checks_since_signal.get_or_insert(0);
        }
    }

    /// Returns whether the kernel has queued the signal.
    fn send_signal(&self, code: c_int) -> bool {
        let process = std::process::id();
        let thread = self.turn.thread_id;
        // SAFETY: zeroes are a valid `siginfo_t`, which the kernel only reads.
        unsafe {
            let mut info: siginfo_t = core::mem::zeroed();
            info.si_code = code;
            sys::kernel!(SYS_rt_tgsigqueueinfo, process, thread, SIGSETXID, &raw const info) == 0
        }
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
            MAY_BE_BLOCKED if arch::is_in_system_call(&*context) => Reason::Blocks,
            // The worker was only waiting for a CPU.
            MAY_BE_BLOCKED => return,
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
        // This library's code relies on its place; see `place.rs`.
        let is_in_own_code = place::in_runtime(|| glibc::is_own_code(pc));
        if !is_in_own_code && moves::evict(reason, context) {
            HAS_MOVED.store(true, Ordering::Relaxed);
            foreign::wake_sysmon();
        }
    }
}
