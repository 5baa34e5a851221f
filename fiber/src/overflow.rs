//! Reports stack overflows from a SIGSEGV handler that recognises the running fiber's guard page.
//!
//! The handler must not allocate or lock, so the watchdog thread resolves the function names. The
//! fiber may hold a lock that the watchdog needs: after a timeout the handler prints raw addresses.

use crate::backtrace::{Backtrace, Chain};
use crate::context::{is_forked_child, with_current};
use crate::{arch, signal, sys, watchdog};
use core::cell::UnsafeCell;
use core::ffi::{c_int, c_void};
use core::fmt::{self, Write as _};
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::io::Write;
use std::sync::OnceLock;
use std::time::Duration;

/// Calls to print: enough for the cycle of a recursion and for its origin.
const INNERMOST: usize = 16;
const OUTERMOST: usize = 16;
/// Time for the watchdog to read the debug information.
const NAMES_TIMEOUT: Duration = Duration::from_secs(5);

static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();
/// Base of the module that contains this code. Raw addresses are printed relative to it.
static LOAD_ADDRESS: AtomicUsize = AtomicUsize::new(0);

const NONE: u32 = 0;
const WALKING: u32 = 1;
const WALKED: u32 = 2;
const NAMED: u32 = 3;

/// The first overflow, which ends the process.
struct Report {
    state: AtomicU32,
    chain: UnsafeCell<Chain>,
}

// SAFETY: the handler that sets WALKING owns the chain. From WALKED on it is read-only.
unsafe impl Sync for Report {}

static REPORT: Report =
    Report { state: AtomicU32::new(NONE), chain: UnsafeCell::new(Chain::new()) };

/// Installs the handler. The previous one, usually std's, gets all other faults.
pub(crate) fn install_handler() {
    // SAFETY: fills the struct that it is given.
    unsafe {
        let mut info: libc::Dl_info = MaybeUninit::zeroed().assume_init();
        if libc::dladdr(on_fault as *const c_void, &mut info) != 0 {
            LOAD_ADDRESS.store(info.dli_fbase as usize, Ordering::Relaxed);
        }
    }
    let Some(previous) = signal::current_action(libc::SIGSEGV) else { return };
    let _ = PREVIOUS.set(previous);
    // SAFETY: the handler is async-signal-safe and has the signature for SA_SIGINFO.
    unsafe { signal::set_handler(libc::SIGSEGV, on_fault as *const (), libc::SA_SIGINFO) };
}

extern "C" fn on_fault(_signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes a valid siginfo; si_addr is the address that faulted.
    let address = unsafe { (*info).si_addr() } as usize;
    with_current(|current| {
        let Some(fiber) = current.map(|current| current.inner()) else { return };
        let guard =
            fiber.guard_start.load(Ordering::Relaxed)..fiber.guard_end.load(Ordering::Relaxed);
        if !guard.contains(&address) {
            return;
        }
        let state = &REPORT.state;
        if state.compare_exchange(NONE, WALKING, Ordering::Acquire, Ordering::Relaxed).is_err() {
            // Another fiber was first, and will end the process.
            loop {
                sys::futex_wait(state, state.load(Ordering::Relaxed), Some(NAMES_TIMEOUT));
            }
        }
        let top = fiber.trace.stack_top();
        // SAFETY: the kernel has passed the context.
        let at = unsafe { arch::interrupted_registers(context) };
        // SAFETY: this handler has set WALKING. The stack is readable above its guard.
        let chain = unsafe {
            let chain = &mut *REPORT.chain.get();
            chain.walk(at, true, guard.end..top);
            &*chain
        };
        let name = fiber.name.as_deref().unwrap_or("<unnamed>");
        let (size, calls, used) = (fiber.stack_bytes, chain.count(), top - address.max(guard.end));
        let _ = writeln!(
            RawStderr,
            "\nfiber '{name}' has overflowed its stack of {size} bytes (see {}): \
             {calls} calls deep, {used} bytes in use",
            crate::advice::get().stack_bytes
        );
        REPORT.state.store(WALKED, Ordering::Release);
        if !wait_for_names() {
            let _ = write_addresses(chain);
        }
        // SAFETY: abort is async-signal-safe.
        unsafe { libc::abort() };
    });
    // Not a fiber's overflow: the instruction faults again, into the previous handler.
    if let Some(previous) = PREVIOUS.get() {
        // SAFETY: what sigaction itself reported when the handler was installed.
        unsafe { libc::sigaction(libc::SIGSEGV, previous, core::ptr::null_mut()) };
    }
}

fn wait_for_names() -> bool {
    if is_forked_child() {
        // The child has no watchdog thread.
        return false;
    }
    watchdog::wake_watchdog();
    let mut left = NAMES_TIMEOUT;
    const STEP: Duration = Duration::from_millis(100);
    while REPORT.state.load(Ordering::Acquire) != NAMED && !left.is_zero() {
        sys::futex_wait(&REPORT.state, WALKED, Some(STEP));
        left = left.saturating_sub(STEP);
    }
    REPORT.state.load(Ordering::Acquire) == NAMED
}

/// Prints the backtrace of an overflowed stack, if any. Called by the watchdog thread.
pub(crate) fn name_functions() {
    if REPORT.state.load(Ordering::Acquire) != WALKED {
        return;
    }
    // SAFETY: the chain is read-only in this state.
    let chain = unsafe { &*REPORT.chain.get() };
    let text = Backtrace::shortened(chain, INNERMOST, OUTERMOST).to_string();
    let _ = std::io::stderr().write_all(text.as_bytes());
    REPORT.state.store(NAMED, Ordering::Release);
    sys::futex_wake(&REPORT.state, u32::MAX >> 1);
}

fn write_addresses(chain: &Chain) -> fmt::Result {
    writeln!(RawStderr, "  calls, relative to the program's load address:")?;
    let innermost = chain.innermost(INNERMOST);
    for (index, address) in innermost.chain(chain.outermost(INNERMOST, OUTERMOST)).enumerate() {
        if index == INNERMOST {
            writeln!(RawStderr, "  ...")?;
        }
        writeln!(RawStderr, "  {:#x}", address.wrapping_sub(LOAD_ADDRESS.load(Ordering::Relaxed)))?;
    }
    Ok(())
}

/// Standard error for a signal handler: no lock, no allocation and no hook.
struct RawStderr;

impl fmt::Write for RawStderr {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let args = [2, text.as_ptr() as i64, text.len() as i64, 0, 0, 0];
        // SAFETY: the buffer is live.
        unsafe { sys::raw_syscall(libc::SYS_write, args) };
        Ok(())
    }
}
