//! The state of a thread that follows a fiber: its floating-point mode and exception flags, its
//! signal stack, and whether it runs a signal handler.
//!
//! Between two fibers a thread has the default mode and its own signal stack. It keeps the last
//! fiber's flags, because most programs raise "inexact" early and all their fibers inherit it. Only
//! a fiber that differs pays for an exchange. Carriers call `install` and `remove`; the hooks call
//! the rest.

use crate::arch::{self, FloatState};
use crate::fiber::Current;
use crate::sys;
use core::cell::Cell;
use core::ops::Range;
use core::ptr;
use core::sync::atomic::Ordering;
use libc::stack_t;
use std::io;

const NO_STACK: stack_t =
    stack_t { ss_sp: ptr::null_mut(), ss_flags: libc::SS_DISABLE, ss_size: 0 };
/// Lies in the frame of a running signal handler.
const HANDLER_MARK: u64 = 0x5167_4E41_4C21_F00D;

/// A carrier's floating-point state between two fibers. Reading the processor's would take longer.
pub(crate) struct CarrierState(Cell<FloatState>);

impl Default for CarrierState {
    fn default() -> Self {
        Self(Cell::new(FloatState::DEFAULT))
    }
}

impl CarrierState {
    /// Called after code that may have raised flags, such as a driver's.
    #[inline(always)]
    pub(crate) fn refresh(&self) {
        self.0.set(FloatState::current());
    }
}

#[repr(C)]
pub(crate) struct ThreadState {
    /// With this state in the processor, a switch has nothing to do. It is `float`, or `NONE` if
    /// the fiber has another mode or a signal stack.
    needs_no_exchange: Cell<FloatState>,
    float: Cell<FloatState>,
    /// The mark of the innermost signal handler; null outside.
    handler: Cell<*const u64>,
    /// The signal stack that is not installed: the carrier's while the fiber runs, else the
    /// fiber's.
    spare_stack: Cell<Option<stack_t>>,
}

/// `sigaltstack` past the hooks. Returns the previous stack.
///
/// # Safety
/// `new` stays mapped while it is installed.
unsafe fn exchange_stack(new: Option<&stack_t>) -> io::Result<stack_t> {
    let (new, mut old) = (new.map_or(ptr::null(), ptr::from_ref), NO_STACK);
    // SAFETY: both pointers are live or null.
    match unsafe {
        sys::raw_syscall(libc::SYS_sigaltstack, [new as i64, &raw mut old as i64, 0, 0, 0, 0])
    } {
        0 => Ok(old),
        error => Err(io::Error::from_raw_os_error(-error as i32)),
    }
}

impl ThreadState {
    /// As a new thread does, the fiber inherits the caller's mode and flags but no signal stack.
    #[inline]
    pub(crate) fn inherit() -> Self {
        let state = Self {
            needs_no_exchange: Cell::new(FloatState::NONE),
            float: Cell::new(FloatState::NONE),
            handler: Cell::new(ptr::null()),
            spare_stack: Cell::new(None),
        };
        state.save(FloatState::current());
        state
    }

    #[inline(always)]
    fn save(&self, float: FloatState) {
        let is_ordinary = float == float.with_default_mode() && !self.has_signal_stack();
        self.float.set(float);
        self.needs_no_exchange.set(if is_ordinary { float } else { FloatState::NONE });
    }

    /// Called before the fiber is resumed.
    #[inline(always)]
    pub(crate) fn install(&self, carrier: &CarrierState) {
        if self.needs_no_exchange.get() != carrier.0.get() {
            self.exchange(carrier, self.float.get());
        }
    }

    /// Called after the fiber has suspended or ended.
    #[inline(always)]
    pub(crate) fn remove(&self, carrier: &CarrierState) {
        let float = FloatState::current();
        if float != self.needs_no_exchange.get() {
            self.save(float);
            carrier.0.set(float);
            self.exchange(carrier, float.with_default_mode());
        }
    }

    #[cold]
    fn exchange(&self, carrier: &CarrierState, float: FloatState) {
        float.replace(carrier.0.replace(float));
        if let Some(stack) = self.spare_stack.get() {
            // SAFETY: its owner keeps the stack mapped.
            self.spare_stack.set(unsafe { exchange_stack(Some(&stack)) }.ok());
        }
    }

    pub(crate) fn has_signal_stack(&self) -> bool {
        self.spare_stack.get().is_some()
    }

    /// Returns to the carrier's signal stack. Called by the fiber.
    #[inline]
    pub(crate) fn disable_signal_stack(&self) {
        if let Some(stack) = self.spare_stack.take() {
            // SAFETY: the carrier keeps its stack mapped.
            let _ = unsafe { exchange_stack(Some(&stack)) };
        }
    }
}

impl Current<'_> {
    /// Returns the addresses of the fiber's stack, without its guard page.
    pub fn stack(self) -> Range<usize> {
        self.inner().guard_end.load(Ordering::Relaxed)..self.inner().trace.stack_top()
    }

    /// Serves `sigaltstack` for this fiber alone. Returns the previous stack.
    ///
    /// # Safety
    /// As for `sigaltstack`.
    ///
    /// # Errors
    /// Those of `sigaltstack`.
    ///
    /// # Blocking
    /// Never.
    pub unsafe fn exchange_signal_stack(self, new: Option<&stack_t>) -> io::Result<stack_t> {
        let state = &self.inner().thread_state;
        let had_stack = state.has_signal_stack();
        // SAFETY: by the contract.
        let old = unsafe { exchange_stack(new) }?;
        if new.is_some() && !had_stack {
            state.spare_stack.set(Some(old));
            state.needs_no_exchange.set(FloatState::NONE);
        }
        if new.is_some_and(|new| (new.ss_flags & libc::SS_DISABLE) != 0) {
            state.disable_signal_stack();
        }
        Ok(if had_stack || (old.ss_flags & libc::SS_ONSTACK) != 0 { old } else { NO_STACK })
    }

    /// Runs a signal handler. The fiber cannot suspend meanwhile: the handler may have interrupted
    /// the runtime, and it uses the thread's signal stack and mask.
    ///
    /// # Blocking
    /// A wait inside `handler` blocks the thread.
    pub fn run_signal_handler(self, handler: impl FnOnce()) {
        let (state, mark) = (&self.inner().thread_state, HANDLER_MARK);
        let outer = state.handler.replace(core::hint::black_box(&raw const mark));
        handler();
        state.handler.set(outer);
    }

    #[inline(always)]
    pub(crate) fn is_in_signal_handler(self) -> bool {
        !self.inner().thread_state.handler.get().is_null() && self.is_handler_on_stack()
    }

    /// A handler that leaves by `siglongjmp` does not remove its mark.
    #[cold]
    fn is_handler_on_stack(self) -> bool {
        let (handler, stack, sp) =
            (&self.inner().thread_state.handler, self.stack(), arch::own_registers().sp);
        let is_above = (sp..stack.end).contains(&(handler.get() as usize));
        // SAFETY: the mark lies in the live part of the fiber's stack.
        let is_running = !stack.contains(&sp)
            || (is_above && unsafe { handler.get().read_volatile() } == HANDLER_MARK);
        if !is_running {
            handler.set(ptr::null());
        }
        is_running
    }
}
