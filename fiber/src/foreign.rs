//! Fibers that stand in for the threads of a program that was not written for them.
//!
//! Such a fiber has its identity before it starts, and can move between the workers and a thread
//! at any instruction outside the runtime. Only `hook/fiberize` calls this file, and it makes all
//! decisions. The interface is not stable.

use crate::coroutine::Coroutine;
use crate::fiber::{Current, Fiber, FiberMemory, NewFiber, Runnable, Suspend, Tls};
use crate::lock::{Lock, NoHandlers};
use crate::name::Name;
use crate::reference::FiberRef;
use crate::scheduler::{Scheduler, take_ids};
use crate::stack_pool::StackCache;
use crate::task::Task;
use crate::tls::{self, TlsCache};
use crate::{arch, dedicated, heap, signal_stack, sys, watchdog};
use allocator_api2::alloc::Allocator as _;
use core::alloc::{GlobalAlloc, Layout};
use core::ops::Range;
use core::ptr::{self, NonNull};
use core::sync::atomic::Ordering;
use std::alloc::System;
use std::sync::OnceLock;
use std::time::Duration;

pub use crate::signal_stack::StackMemory;

/// The kernel's limit for a thread's name, with the final NUL.
pub const NAME_BYTES: usize = 16;

/// How often fiberize's sysmon runs while all workers sleep.
pub(crate) const IDLE_TICK: Duration = Duration::from_millis(100);
pub(crate) static SYSMON: OnceLock<fn() -> Duration> = OnceLock::new();

/// Call before the first scheduler. Each fiber then has its own malloc cache, and SIGSEGV stays
/// with the program. The watchdog thread calls `sysmon`, which returns the time to its next call.
pub fn enable(sysmon: fn() -> Duration) {
    SYSMON.get_or_init(|| sysmon);
    NoHandlers::enable();
}

pub(crate) fn is_enabled() -> bool {
    SYSMON.get().is_some()
}

/// Makes fiberize's sysmon run now. Async-signal-safe.
pub fn wake_sysmon() {
    watchdog::wake_watchdog();
}

/// What a worker that is awake does. Two equal values belong to one turn of one fiber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn {
    /// The kernel's id of the worker's thread.
    pub thread_id: i32,
    switches: u64,
}

impl Turn {
    /// Reads the CPU clock of the worker's thread.
    pub fn cpu_time(self) -> Duration {
        watchdog::thread_cpu_time(self.thread_id)
    }
}

/// Lists the turn of each worker; `None` for one that sleeps.
pub fn turns(scheduler: &Scheduler) -> impl Iterator<Item = Option<Turn>> {
    scheduler.shared.workers.iter().map(|worker| {
        worker.is_awake(&scheduler.shared).then(|| Turn {
            thread_id: worker.thread_id(),
            switches: worker.switches.load(Ordering::Relaxed),
        })
    })
}

/// Waits until each worker of a new scheduler is in its loop.
///
/// # Blocking
/// Blocks the thread.
pub fn await_workers(scheduler: &Scheduler) {
    for worker in &scheduler.shared.workers {
        while worker.thread_id() == 0 && !scheduler.shared.is_finished() {
            sys::yield_thread();
        }
    }
}

fn allocate(stack_bytes: usize) -> Option<FiberMemory> {
    // Used outside the lock, because a new block calls the program's allocator.
    static CACHES: Lock<heap::Vec<(StackCache, TlsCache)>> = Lock::new(heap::vec());
    let caches = CACHES.lock().pop();
    let (mut stacks, mut blocks) = caches.unwrap_or_else(|| (StackCache::new(), TlsCache::new()));
    let memory = stacks.acquire(stack_bytes).ok().and_then(|stack| match blocks.acquire() {
        None => {
            stacks.release(stack);
            None
        }
        tls => Some(FiberMemory { stack: Some(stack), tls, coroutine: None }),
    });
    CACHES.lock().push((stacks, blocks));
    memory
}

/// Starts a detached fiber that runs `body`. Before that, `prepare` gets the fiber, its
/// `pthread_t` and its stack. Returns `None` without memory or private thread-locals.
pub fn spawn(
    scheduler: &Scheduler,
    stack_bytes: usize,
    body: fn(),
    prepare: impl FnOnce(Fiber, libc::pthread_t, Range<usize>),
) -> Option<()> {
    let (shared, mut memory) = (&scheduler.shared, allocate(stack_bytes)?);
    let (stack, block) = memory.stack.as_ref().zip(memory.tls.as_ref())?;
    let slot = shared.registry.enter_from_outside().ok()?;
    let new = NewFiber {
        id: take_ids(1).start,
        name: Some(Name::blank(NAME_BYTES)),
        stack_bytes,
        tls: Tls::Private,
        pinned: false,
        home: 0,
        extension: None,
        slot,
        task: Task::new(body),
    };
    let fiber = FiberRef::new_pair(None, shared, new);
    fiber.detach();
    let distance = block.thread_pointer().wrapping_sub(arch::thread_pointer());
    // SAFETY: access to a new fiber is exclusive, and the slot and the memory are its own.
    unsafe {
        let id = libc::pthread_self().wrapping_add(distance as libc::pthread_t);
        prepare(Fiber(fiber.clone()), id, stack.guard_range().end..stack.top());
        memory.coroutine = Some(Coroutine::new(stack, &fiber));
        fiber.set_memory(memory);
        slot.as_ref().store(fiber.as_ptr().cast_mut(), Ordering::Release);
        shared.inject(Runnable::new(&fiber));
    }
    Some(())
}

/// Changes the name that dumps, profiles and gdb show.
///
/// # Safety
/// The fiber came from [`spawn`], and the caller keeps no result of [`Fiber::name`].
pub unsafe fn rename(fiber: &Fiber, name: &[u8; NAME_BYTES]) {
    if let Some(own) = &fiber.0.name {
        // SAFETY: by the contract.
        unsafe { own.overwrite(name) };
    }
}

/// Runs the fiber on the calling thread from its [`leave_workers`] to its [`rejoin_workers`].
///
/// # Safety
/// The fiber came from [`spawn`], and no other thread waits for it here.
pub unsafe fn carry(fiber: &Fiber) {
    dedicated::carry(fiber.0.clone());
}

/// Continues on the thread that calls [`carry`]. Async-signal-safe.
///
/// # Safety
/// The fiber runs on a worker, not on a signal stack, and has interrupted no code of the runtime.
pub unsafe fn leave_workers(current: Current<'_>) {
    // SAFETY: by the contract.
    unsafe { current.inner().suspend(Suspend::Dedicate) };
}

/// As [`leave_workers`], in a signal handler. The fiber keeps the signal stack with the handler's
/// frame until it rejoins the workers. The worker continues with `signal_stack` and `mask`.
///
/// # Safety
/// The fiber runs on a worker, blocks all signals, and has interrupted no code of the runtime.
pub unsafe fn leave_workers_in_handler(current: Current<'_>, signal_stack: StackMemory, mask: u64) {
    let fiber = current.inner();
    // SAFETY: by the contract. From the exchange on, the frame is on no thread's signal stack.
    unsafe {
        fiber.dedicated.handler_stack.set(signal_stack::take_from_worker(fiber, signal_stack));
        sys::set_signal_mask(Some(mask));
        leave_workers(current);
    }
}

/// Lets the fiber suspend again if the interrupted code has left a handler by `longjmp`.
///
/// # Safety
/// The kernel has passed the context to the caller, which is that fiber.
pub unsafe fn forget_left_handler(current: Current<'_>, context: *const libc::ucontext_t) {
    // SAFETY: by the contract.
    let (at, stack) = unsafe { (arch::interrupted_registers(context.cast()), (*context).uc_stack) };
    current.forget_left_handler(at.sp, stack.ss_sp as usize..stack.ss_sp as usize + stack.ss_size);
}

/// Continues on a worker.
///
/// # Safety
/// The fiber runs inside [`carry`], and not in a signal handler.
pub unsafe fn rejoin_workers(current: Current<'_>) {
    // SAFETY: by the contract. `carry` passes a fiber that suspends this way to a worker.
    unsafe { current.inner().suspend(Suspend::End) };
}

/// Runs the destructors of the caller's thread-locals and keys, and releases its robust mutexes.
///
/// # Safety
/// The caller came from [`spawn`], and runs no code of the program afterwards.
pub unsafe fn finish_thread() {
    tls::finish_thread();
}

/// Runs the runtime's fork handler now, before those that the program has registered earlier.
///
/// # Safety
/// The caller is the only thread of a forked child.
pub unsafe fn after_fork() {
    // SAFETY: by the contract.
    unsafe { crate::child::after_fork() };
}

/// Whether the caller runs inside `dlopen`, `dlclose` or `dl_iterate_phdr`.
pub fn holds_loader_lock() -> bool {
    tls::holds_loader_lock()
}

/// Calls `f` with the thread pointer that the kernel thread was created with. Async-signal-safe.
///
/// # Safety
/// `f` does not unwind, and has captured no thread-local.
#[inline(never)]
pub unsafe fn as_kernel_thread(f: &mut dyn FnMut()) {
    let Some(original) = tls::original_thread_pointer() else { return f() };
    let own = arch::thread_pointer();
    // SAFETY: both blocks belong to this thread, and this function uses no thread-local.
    unsafe {
        arch::set_thread_pointer(original);
        core::hint::black_box(f)();
        arch::set_thread_pointer(own);
    }
}

/// A global allocator that takes no lock of the program's malloc.
///
/// A thread of the parent may have held a lock of the heap, so a forked child uses malloc and frees
/// nothing.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: both allocators keep the contract, and only the heap's own pieces return to it.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if crate::is_forked_child() {
            // SAFETY: by the caller's contract.
            return unsafe { System.alloc(layout) };
        }
        heap::Heap.allocate(layout).map_or(ptr::null_mut(), |piece| piece.as_ptr().cast())
    }

    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        if !crate::is_forked_child() {
            // SAFETY: by the caller's contract the piece came from `alloc`.
            unsafe { heap::Heap.deallocate(NonNull::new_unchecked(piece), layout) };
        }
    }
}
