//! The state of a thread that follows a fiber: its floating-point mode and exception flags, its
//! signal stack and mask, and whether it runs a signal handler.
//!
//! Between two fibers a thread has the default mode and its own signal stack. It keeps the last
//! fiber's flags, because most programs raise "inexact" early and all their fibers inherit it. Only
//! a fiber that differs pays for an exchange. Carriers call `install` and `remove`; the hooks call
//! the rest.

use crate::arch::{self, FloatState};
use crate::fiber::Current;
use crate::signal_mask::SignalMask;
use crate::signal_stack::SignalStack;
use core::cell::Cell;
use core::ops::Range;
use core::ptr;
use core::sync::atomic::Ordering;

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
    /// the fiber has another mode or signal mask, or has installed its signal stack.
    needs_no_exchange: Cell<FloatState>,
    float: Cell<FloatState>,
    /// The mark of the innermost signal handler; null outside.
    handler: Cell<*const u64>,
    pub(crate) signal_mask: SignalMask,
    pub(crate) signal_stack: SignalStack,
}

impl ThreadState {
    pub(crate) fn new() -> Self {
        Self {
            signal_mask: SignalMask::default(),
            needs_no_exchange: Cell::new(FloatState::NONE),
            float: Cell::new(FloatState::NONE),
            handler: Cell::new(ptr::null()),
            signal_stack: SignalStack::none(),
        }
    }

    /// As a new thread does, the fiber inherits the caller's mode and flags but no signal stack.
    #[inline(always)]
    pub(crate) fn inherit_float_state(&self) {
        self.save(FloatState::current());
    }

    #[inline(always)]
    fn save(&self, float: FloatState) {
        let is_ordinary = float == float.with_default_mode() && !self.signal_mask.is_own();
        self.float.set(float);
        self.needs_no_exchange.set(if is_ordinary { float } else { FloatState::NONE });
    }

    /// Called before the fiber is resumed.
    #[inline(always)]
    pub(crate) fn install(&self, carrier: &CarrierState) {
        if self.needs_no_exchange.get() != carrier.0.get() {
            self.install_differences(carrier);
        }
    }

    #[cold]
    fn install_differences(&self, carrier: &CarrierState) {
        self.exchange(carrier, self.float.get());
        self.signal_mask.install();
    }

    /// Called after the fiber has suspended or ended.
    #[inline(always)]
    pub(crate) fn remove(&self, carrier: &CarrierState) {
        let float = FloatState::current();
        if float != self.needs_no_exchange.get() {
            self.remove_differences(carrier, float);
        }
    }

    #[cold]
    fn remove_differences(&self, carrier: &CarrierState, float: FloatState) {
        carrier.0.set(float);
        self.exchange(carrier, float.with_default_mode());
        self.signal_mask.remove();
        self.save(float);
    }

    fn exchange(&self, carrier: &CarrierState, float: FloatState) {
        float.replace(carrier.0.replace(float));
        self.signal_stack.remove();
    }

    /// Called by the fiber when it has installed its signal stack, or owns its signal mask.
    pub(crate) fn exchange_at_next_switch(&self) {
        self.needs_no_exchange.set(FloatState::NONE);
    }
}

impl Current<'_> {
    /// Returns the addresses of the fiber's stack, without its guard page.
    pub fn stack(self) -> Range<usize> {
        self.inner().guard_end.load(Ordering::Relaxed)..self.inner().trace.stack_top()
    }

    /// Runs a signal handler. The fiber cannot suspend meanwhile: the handler may have interrupted
    /// the runtime, and it uses the thread's signal stack and mask.
    ///
    /// # Blocking
    /// A wait inside `handler` blocks the thread.
    pub fn run_signal_handler(self, handler: impl FnOnce()) {
        let (state, mark) = (&self.inner().thread_state, HANDLER_MARK);
        let outer = state.handler.replace(core::hint::black_box(&raw const mark));
        let mut handler = Some(handler);
        self.inner().on_signal_stack(&mut || handler.take().map_or((), |handler| handler()));
        state.handler.set(outer);
    }

    #[inline(always)]
    pub(crate) fn is_in_signal_handler(self) -> bool {
        !self.inner().thread_state.handler.get().is_null() && self.is_handler_above(None)
    }

    /// Removes the mark of a handler that the code at `sp` has left, also for a stack of its own.
    pub(crate) fn forget_left_handler(self, sp: usize, signal_stack: Range<usize>) {
        let state = &self.inner().thread_state;
        let ran_there = state.signal_stack.is_installed()
            || signal_stack.contains(&(state.handler.get() as usize));
        if (ran_there && !signal_stack.contains(&sp)) || !self.is_handler_above(Some(sp)) {
            state.handler.set(ptr::null());
        }
    }

    /// A handler that leaves by `siglongjmp` does not remove its mark. `sp` is the stack pointer
    /// of interrupted code, or `None` for the caller's.
    #[cold]
    fn is_handler_above(self, sp: Option<usize>) -> bool {
        let (handler, stack) = (&self.inner().thread_state.handler, self.stack());
        let sp = sp.unwrap_or(arch::own_registers().sp);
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
