//! A thread of the program that runs as a fiber: its record, its start and its end. For `calls/`.
//!
//! Its `pthread_t` is the address of the fiber's control block. So the fiber lives until it is
//! joined or detached, and a thread-local in that block leads to the record without a lock.

use core::cell::UnsafeCell;
use core::ffi::{c_int, c_void};
use core::ops::Range;
use core::ptr;
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;

use libc::pthread_t;
use squall_fiber::foreign::{self, NAME_BYTES};
use squall_fiber::lock::Lock;
use squall_fiber::{Fiber, heap};

use crate::glibc::Glibc;
use crate::moves::Assignment;
use crate::runtime::Runtime;
use crate::sys::{self, Signals};
use crate::thread_id::{self, ThreadId};
use crate::{limits, place, report};

/// Padded with NUL.
pub(crate) type Name = [u8; NAME_BYTES];

/// Small stacks grow to this size, for the frames of the hooks.
const STACK_BYTES_MIN: usize = 256 << 10;
const PTHREAD_CANCELED: usize = usize::MAX;

pub(crate) struct Thread {
    pub(crate) fiber: Fiber,
    /// The part of the stack that the program has requested, in whole pages: a JVM puts its own
    /// guard pages there.
    pub(crate) stack: Range<usize>,
    /// As requested. The stack always has one guard page.
    pub(crate) guard_bytes: usize,
    /// The address of the start routine.
    pub(crate) routine: usize,
    argument: usize,
    /// `PTHREAD_CANCELED` until the routine returns or calls `pthread_exit`.
    pub(crate) result: AtomicUsize,
    /// The signal mask, while the fiber is on a worker.
    pub(crate) mask: AtomicU64,
    pub(crate) assignment: Lock<Assignment>,
    /// It has a carrier for life. Set under the lock of `assignment`, and never cleared.
    pub(crate) is_pinned: AtomicBool,
    /// Its carrier has kernel state that the workers lack.
    pub(crate) has_own_state: AtomicBool,
    /// Joined or detached.
    pub(crate) is_released: AtomicBool,
    /// Posted at the end. Fibers and threads can wait for it, with timeouts and cancellation.
    pub(crate) end: UnsafeCell<libc::sem_t>,
    /// What `gettid` returns: the same on every worker and carrier.
    pub(crate) id: ThreadId,
    name: [AtomicU8; NAME_BYTES],
    /// Its position in `RUNNING`, whose lock protects it.
    index: AtomicUsize,
}

// SAFETY: only the `sem_` functions use the semaphore.
unsafe impl Sync for Thread {}

/// The fibers that have not ended, in no order.
static RUNNING: Lock<heap::Vec<Arc<Thread>>> = Lock::new(heap::vec());

/// In a forked child, the fiber that has called `fork`.
static FORKER: AtomicPtr<Thread> = AtomicPtr::new(ptr::null_mut());

thread_local! {
    /// Owns a reference. Null in a plain thread.
    static CURRENT: AtomicPtr<Thread> = const { AtomicPtr::new(ptr::null_mut()) };
}

/// The arguments and attributes of `pthread_create`.
pub(crate) struct NewThread {
    pub(crate) routine: usize,
    pub(crate) argument: usize,
    pub(crate) stack_bytes: usize,
    pub(crate) guard_bytes: usize,
    pub(crate) is_detached: bool,
    pub(crate) mask: Signals,
}

impl Thread {
    /// Passes the id to `publish`, then starts the fiber. `None` at a limit or without memory.
    pub(crate) fn spawn(
        runtime: &Runtime,
        new: &NewThread,
        publish: impl FnOnce(pthread_t),
    ) -> Option<()> {
        let glibc = Glibc::get()?;
        if limits::are_reached(glibc.threads, runtime.cgroup_threads_max) {
            return None;
        }
        let stack_bytes = new.stack_bytes.max(STACK_BYTES_MIN);
        foreign::spawn(&runtime.scheduler, stack_bytes, run, |fiber, id, stack| {
            let thread = Arc::new(Self::new(fiber, stack, new));
            thread.rename(&name_of_caller());
            // SAFETY: the fiber has not started, so nothing uses its semaphore or thread-locals.
            unsafe {
                libc::sem_init(thread.end.get(), 0, 0);
                slot(id).store(Arc::into_raw(Arc::clone(&thread)).cast_mut(), Ordering::Release);
            }
            glibc.threads.fetch_add(1, Ordering::SeqCst);
            publish(id);
            thread.list();
        })
    }

    /// `stack` is the fiber's whole stack.
    fn new(fiber: Fiber, stack: Range<usize>, new: &NewThread) -> Self {
        let stack_end = stack.end.next_multiple_of(sys::page_bytes());
        let requested_bytes = new.stack_bytes.next_multiple_of(sys::page_bytes());
        Self {
            fiber,
            stack: stack.start.max(stack_end - requested_bytes)..stack_end,
            guard_bytes: new.guard_bytes,
            routine: new.routine,
            argument: new.argument,
            result: PTHREAD_CANCELED.into(),
            mask: new.mask.into(),
            assignment: Lock::new(Assignment::default()),
            is_pinned: false.into(),
            has_own_state: false.into(),
            is_released: new.is_detached.into(),
            // SAFETY: a semaphore is plain bytes. `spawn` initializes it at its final address.
            end: unsafe { core::mem::zeroed() },
            id: ThreadId::default(),
            name: Default::default(),
            index: 0.into(),
        }
    }

    #[inline]
    pub(crate) fn current<'a>() -> Option<&'a Self> {
        // SAFETY: the record outlives the program's code on its fiber.
        unsafe { CURRENT.with(|current| current.load(Ordering::Relaxed)).as_ref() }
    }

    /// Returns `None` for a plain thread.
    ///
    /// # Safety
    /// `id` is 0, or stays valid while the result is used.
    pub(crate) unsafe fn of<'a>(id: pthread_t) -> Option<&'a Self> {
        if id == 0 {
            return None;
        }
        // SAFETY: by the contract.
        unsafe { slot(id).load(Ordering::Acquire).as_ref() }
    }

    /// Searches the fibers that have not ended.
    pub(crate) fn find(is_wanted: impl Fn(&Self) -> bool) -> Option<Arc<Self>> {
        place::without_handlers(|| RUNNING.lock().iter().find(|thread| is_wanted(thread)).cloned())
    }

    /// Finds the fiber to which `gettid` has returned `id`.
    pub(crate) fn with_thread_id(id: c_int) -> Option<Arc<Self>> {
        if !thread_id::is_of_fiber(id) || squall_fiber::is_forked_child() {
            return None;
        }
        Self::find(|thread| thread.id.is(id))
    }

    /// Returns a reference that keeps the record alive.
    pub(crate) fn share(&self) -> Arc<Self> {
        // SAFETY: every record lies in an `Arc`.
        unsafe {
            Arc::increment_strong_count(self);
            Arc::from_raw(self)
        }
    }

    pub(crate) fn name(&self) -> Name {
        self.name.each_ref().map(|byte| byte.load(Ordering::Relaxed))
    }

    /// Gives the calling kernel thread the fiber's name, which perf and top show.
    #[cold]
    pub(crate) fn name_kernel_thread(&self) {
        // SAFETY: the name ends with NUL.
        unsafe { sys::kernel!(SYS_prctl, libc::PR_SET_NAME, self.name().as_ptr()) };
    }

    pub(crate) fn rename(&self, name: &Name) {
        for (own, byte) in self.name.iter().zip(name) {
            own.store(*byte, Ordering::Relaxed);
        }
        // SAFETY: this crate never borrows a fiber's name.
        unsafe { foreign::rename(&self.fiber, name) };
    }

    /// Lets the fiber free its id when it has ended. False if it was released before.
    pub(crate) fn release(self: Arc<Self>) -> bool {
        let is_first = !self.is_released.swap(true, Ordering::SeqCst);
        if !squall_fiber::is_forked_child() {
            self.fiber.unpark();
        }
        is_first
    }

    /// Whether this is a forked child, and the fiber stayed in the parent.
    pub(crate) fn was_lost_in_fork(&self) -> bool {
        squall_fiber::is_forked_child() && !ptr::eq(self, FORKER.load(Ordering::Relaxed))
    }

    fn list(self: Arc<Self>) {
        let mut running = RUNNING.lock();
        self.index.store(running.len(), Ordering::Relaxed);
        running.push(self);
        report::count_fiber(running.len());
    }

    fn unlist(&self) {
        let mut running = RUNNING.lock();
        let index = self.index.load(Ordering::Relaxed);
        running.swap_remove(index);
        if let Some(moved) = running.get(index) {
            moved.index.store(index, Ordering::Relaxed);
        }
    }
}

/// Returns the instance of `CURRENT` that belongs to the thread or fiber `id`.
///
/// # Safety
/// `id` stays valid while the result is used.
unsafe fn slot<'a>(id: pthread_t) -> &'a AtomicPtr<Thread> {
    // SAFETY: by the contract.
    unsafe { &*place::of_thread(id, CURRENT.with(ptr::from_ref)) }
}

/// Called in a forked child.
pub(crate) fn note_fork() {
    FORKER.store(CURRENT.with(|current| current.load(Ordering::Relaxed)), Ordering::Relaxed);
}

pub(crate) fn name_of_caller() -> Name {
    if let Some(thread) = Thread::current() {
        return thread.name();
    }
    let mut name = Name::default();
    // SAFETY: the buffer has the kernel's size.
    unsafe { sys::kernel!(SYS_prctl, libc::PR_GET_NAME, name.as_mut_ptr()) };
    name
}

/// The body of every fiber.
fn run() {
    unsafe extern "C" {
        fn fiberize_run_routine(routine: usize, argument: usize, result: *mut *mut c_void);
        fn pthread_setcancelstate(state: c_int, old: *mut c_int) -> c_int;
    }
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    let thread = Thread::current().expect("`spawn` has stored the record");
    let glibc = Glibc::get().expect("`spawn` has found glibc");
    // SAFETY: `start` takes no argument. The steps are those of glibc's `start_thread`.
    unsafe {
        fiberize_run_routine(start as *const () as usize, 0, thread.result.as_ptr().cast());
        pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, ptr::null_mut());
        foreign::finish_thread();
        // The last thread ends the process.
        if glibc.threads.fetch_sub(1, Ordering::SeqCst) == 1 {
            libc::exit(0);
        }
        // In a forked child the fiber is a kernel thread, with no worker to return to.
        if squall_fiber::is_forked_child() {
            libc::sem_post(thread.end.get());
            sys::kernel!(SYS_exit);
        }
        thread.release_carrier();
        glibc.reset_cancel_state();
        thread.unlist();
        thread.id.release();
        libc::sem_post(thread.end.get());
    }
    // The `pthread_t` must stay valid until the thread is joined or detached.
    while !thread.is_released.load(Ordering::SeqCst) {
        squall_fiber::shield(squall_fiber::park);
    }
    let own = CURRENT.with(|current| current.swap(ptr::null_mut(), Ordering::AcqRel));
    // SAFETY: `spawn` has stored this reference.
    drop(unsafe { Arc::from_raw(own) });
}

/// Runs inside the exit point, so a cancellation that came early has a frame to unwind to.
extern "C-unwind" fn start(_: usize) -> usize {
    type Routine = unsafe extern "C-unwind" fn(usize) -> usize;
    let thread = Thread::current().expect("`run` has found it");
    place::enter_program();
    crate::moves::follow_pin();
    // SAFETY: the program has passed both to `pthread_create`.
    unsafe { core::mem::transmute::<usize, Routine>(thread.routine)(thread.argument) }
}
