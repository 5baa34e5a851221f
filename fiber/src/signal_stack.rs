//! Signal stacks: the runtime's on each thread that runs fibers, and the program's in a fiber.
//!
//! The runtime's signals must not write to the program's memory, whose size only the program
//! knows. So a worker keeps its own signal stack while a fiber runs. The kernel gets the fiber's
//! only for one of the program's handlers, and on a dedicated thread.

use crate::fiber::{Current, Inner};
use crate::{arch, foreign, sys};
use core::cell::Cell;
use core::ptr::{self, NonNull};
use libc::stack_t;
use std::io;

const NO_STACK: stack_t =
    stack_t { ss_sp: ptr::null_mut(), ss_flags: libc::SS_DISABLE, ss_size: 0 };
/// Enough for the unwinder in the overflow handler.
const STACK_BYTES: usize = 256 * 1024;

/// `sigaltstack` past the hooks. Returns the previous stack.
///
/// # Safety
/// `new` stays mapped while it is installed.
unsafe fn exchange(new: Option<&stack_t>) -> io::Result<stack_t> {
    let (new, mut old) = (new.map_or(ptr::null(), ptr::from_ref), NO_STACK);
    // SAFETY: both pointers are live or null.
    match unsafe {
        sys::raw_syscall(libc::SYS_sigaltstack, [new as i64, &raw mut old as i64, 0, 0, 0, 0])
    } {
        0 => Ok(old),
        error => Err(io::Error::from_raw_os_error(-error as i32)),
    }
}

fn installed() -> stack_t {
    // SAFETY: installs nothing.
    unsafe { exchange(None) }.unwrap_or(NO_STACK)
}

fn top(stack: &stack_t) -> usize {
    (stack.ss_sp as usize + stack.ss_size) & !15
}

/// Calls `f` on another stack.
///
/// # Safety
/// Nothing else uses that stack. All signals are blocked until the kernel knows of the change.
unsafe fn call_on(stack: &stack_t, mut f: &mut dyn FnMut()) {
    unsafe extern "C-unwind" fn call(f: *mut ()) {
        // SAFETY: the reference from below.
        unsafe { (*f.cast::<&mut dyn FnMut()>())() };
    }
    // SAFETY: by the contract.
    unsafe { arch::call_on_stack((&raw mut f).cast(), call, top(stack)) };
}

/// The memory of one of the runtime's signal stacks.
#[derive(Debug)]
pub struct StackMemory(NonNull<u8>);

impl StackMemory {
    /// Returns `None` without memory. Async-signal-safe.
    pub fn map() -> Option<Self> {
        sys::map(STACK_BYTES).map(Self)
    }

    fn stack(&self) -> stack_t {
        stack_t { ss_sp: self.0.as_ptr().cast(), ss_flags: 0, ss_size: STACK_BYTES }
    }
}

impl Drop for StackMemory {
    fn drop(&mut self) {
        // SAFETY: the owner drops it when it is not installed and no handler runs on it.
        unsafe { sys::unmap(self.0, STACK_BYTES) };
    }
}

thread_local! {
    /// Points into the thread's [`AlternateStack`].
    static OWN: Cell<*const Cell<StackMemory>> = const { Cell::new(ptr::null()) };
}

/// The runtime's signal stack on this thread. std's is too small, and foreign threads have none.
pub(crate) struct AlternateStack {
    previous: stack_t,
    /// Boxed, because [`OWN`] points to it.
    _memory: crate::heap::Box<Cell<StackMemory>>,
}

impl AlternateStack {
    /// Installs one until it is dropped. On failure the current one stays.
    pub(crate) fn install() -> Option<Self> {
        let memory = StackMemory::map()?;
        // SAFETY: the memory lives until `drop`.
        let previous = unsafe { exchange(Some(&memory.stack())) }.ok()?;
        let memory = crate::heap::boxed(Cell::new(memory));
        OWN.set(&raw const *memory);
        Some(Self { previous, _memory: memory })
    }
}

impl Drop for AlternateStack {
    fn drop(&mut self) {
        OWN.set(ptr::null());
        // SAFETY: the thread still owns the previous stack.
        let _ = unsafe { exchange(Some(&self.previous)) };
    }
}

/// Gives the worker `fresh`, and returns the signal stack that it had.
///
/// # Safety
/// `fiber` is the caller, in a signal handler that blocks all signals.
pub(crate) unsafe fn take_from_worker(fiber: &Inner, fresh: StackMemory) -> Option<StackMemory> {
    let stack = fresh.stack();
    let mut memory = Some(fresh);
    // SAFETY: by the contract. The kernel refuses to replace a stack on which the caller runs.
    unsafe {
        call_on(&stack, &mut || {
            fiber.thread_state.signal_stack.remove();
            let _ = exchange(Some(&stack));
        });
        foreign::as_kernel_thread(&mut || match OWN.get().as_ref() {
            Some(own) => memory = memory.take().map(|fresh| own.replace(fresh)),
            // The worker got no stack at its start, so nothing frees this one.
            None => core::mem::forget(memory.take()),
        });
    }
    memory
}

/// The stack that a fiber has passed to `sigaltstack`.
pub(crate) struct SignalStack {
    /// The thread's while the fiber's is installed, else the fiber's.
    spare: Cell<stack_t>,
    is_installed: Cell<bool>,
}

impl SignalStack {
    #[inline]
    pub(crate) fn none() -> Self {
        Self { spare: Cell::new(NO_STACK), is_installed: Cell::new(false) }
    }

    /// Whether a signal's frame goes to the fiber's stack now.
    #[inline]
    pub(crate) fn is_installed(&self) -> bool {
        self.is_installed.get()
    }

    fn swap(&self) {
        // SAFETY: its owner keeps each stack mapped.
        if let Ok(old) = unsafe { exchange(Some(&self.spare.get())) } {
            self.spare.set(old);
            self.is_installed.set(!self.is_installed());
        }
    }

    /// Gives the thread its own stack again.
    #[inline]
    pub(crate) fn remove(&self) {
        if self.is_installed() {
            self.swap();
        }
    }

    /// Forgets the fiber's stack.
    #[inline]
    pub(crate) fn disable(&self) {
        self.remove();
        if !self.is_installed() {
            self.spare.set(NO_STACK);
        }
    }

    /// Returns the fiber's stack if it has one that is not installed.
    fn waiting(&self) -> Option<stack_t> {
        Some(self.spare.get()).filter(|stack| !self.is_installed() && stack.ss_size != 0)
    }
}

impl Inner {
    /// Gives the kernel the fiber's signal stack, if it has one, until the fiber suspends.
    pub(crate) fn install_signal_stack(&self) {
        if self.thread_state.signal_stack.waiting().is_some() {
            self.thread_state.signal_stack.swap();
            self.thread_state.exchange_at_next_switch();
        }
    }

    /// Moves a handler that the kernel has started on the worker's signal stack to the fiber's.
    pub(crate) fn on_signal_stack(&self, handler: &mut dyn FnMut()) {
        let own = &self.thread_state.signal_stack;
        let Some(stack) = own.waiting().filter(|_| (installed().ss_flags & libc::SS_ONSTACK) != 0)
        else {
            return handler();
        };
        let mask = sys::set_signal_mask(Some(u64::MAX));
        let mut run = || {
            self.install_signal_stack();
            sys::set_signal_mask(Some(mask));
            handler();
        };
        // SAFETY: the stack is for handlers, and would be installed if one ran on it.
        unsafe { call_on(&stack, &mut run) };
        own.remove();
    }
}

impl Current<'_> {
    /// Serves `sigaltstack` for this fiber alone. Returns the previous stack. A handler gets the
    /// stack in [`Current::run_signal_handler`].
    ///
    /// # Safety
    /// As for `sigaltstack`.
    ///
    /// # Errors
    /// The errors of `sigaltstack`.
    ///
    /// # Blocking
    /// Never.
    pub unsafe fn exchange_signal_stack(self, new: Option<&stack_t>) -> io::Result<stack_t> {
        let (fiber, new) = (self.inner(), new.copied());
        let own = &fiber.thread_state.signal_stack;
        let mask = sys::set_signal_mask(Some(u64::MAX));
        if !own.is_installed() {
            own.swap();
        }
        // SAFETY: by the contract.
        let result = unsafe { exchange(new.as_ref()) };
        own.remove();
        if fiber.dedicated.is_active.get() {
            fiber.install_signal_stack();
        }
        // The removal fails in a handler that runs on the stack.
        fiber.thread_state.exchange_at_next_switch();
        sys::set_signal_mask(Some(mask));
        result
    }
}
