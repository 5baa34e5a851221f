//! The stack switch, which is corosensei's. A worker resumes a coroutine; a fiber suspends it.
//!
//! The coroutine object lies at the top of its own stack. So it keeps its address when a new fiber
//! takes over the stack of one that has ended. It is never dropped: corosensei would unwind a
//! suspended stack, also through `extern "C"` frames.

use crate::fiber::Inner;
use crate::stack::FiberStack;
use core::ptr::NonNull;
use corosensei::stack::{STACK_ALIGNMENT, Stack, StackPointer};

/// Suspends the running coroutine and tells the worker which fiber ran on it last.
pub(crate) type Yielder = corosensei::Yielder<(), NonNull<Inner>>;
type Raw = corosensei::Coroutine<(), NonNull<Inner>, NonNull<Inner>, Bounds>;

struct Bounds {
    base: StackPointer,
    limit: StackPointer,
}

// SAFETY: the bounds are aligned and lie in a `FiberStack`, which has a guard and stays mapped.
unsafe impl Stack for Bounds {
    #[inline(always)]
    fn base(&self) -> StackPointer {
        self.base
    }

    fn limit(&self) -> StackPointer {
        self.limit
    }
}

/// The address of a coroutine.
#[derive(Clone, Copy)]
pub(crate) struct Coroutine(NonNull<Raw>);

impl Coroutine {
    /// Makes a coroutine that starts `fiber` when it is resumed first.
    ///
    /// # Safety
    /// Nothing runs on the stack, and it is not reused before the coroutine has returned.
    pub(crate) unsafe fn new(stack: &FiberStack, fiber: &Inner) -> Self {
        let base = stack.top() - size_of::<Raw>().next_multiple_of(STACK_ALIGNMENT);
        let pointer = |address| StackPointer::new(address).expect("a stack is not at address 0");
        let bounds = Bounds { base: pointer(base), limit: pointer(stack.guard_range().start) };
        let fiber = NonNull::from(fiber);
        // SAFETY: the memory above `base` belongs to the stack. The registry keeps the fiber alive.
        unsafe {
            let place = NonNull::new_unchecked(base as *mut Raw);
            place.write(Raw::with_stack(bounds, move |yielder, ()| {
                squall_fiber_root(fiber, yielder)
            }));
            Self(place)
        }
    }

    /// Runs the coroutine until a fiber on it suspends or ends, and returns that fiber.
    ///
    /// # Safety
    /// The caller has exclusive access to the fiber and has set its thread pointer.
    #[inline(always)]
    pub(crate) unsafe fn resume(mut self) -> NonNull<Inner> {
        use corosensei::CoroutineResult::{Return, Yield};
        // SAFETY: by the contract. A stack may change threads because its thread-locals move too.
        let (Yield(fiber) | Return(fiber)) = unsafe { self.0.as_mut() }.resume(());
        fiber
    }
}

/// The outermost function of every fiber. Backtraces, gdb and flame graphs end at this symbol.
///
/// # Safety
/// The caller is the new coroutine of `fiber`.
#[inline(never)]
#[unsafe(no_mangle)]
unsafe fn squall_fiber_root(fiber: NonNull<Inner>, yielder: &Yielder) -> NonNull<Inner> {
    // SAFETY: by the contract.
    NonNull::from(unsafe { fiber.as_ref().main(yielder) })
}

/// The address of the outermost function of every fiber.
pub(crate) fn root_address() -> usize {
    squall_fiber_root as *const () as usize
}
