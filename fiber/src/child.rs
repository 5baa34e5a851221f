//! Whether the caller is a child process, which has none of the parent's workers.
//!
//! `fork` announces its child through a handler. Other calls run none, so the hooks wrap them in a
//! [`Cloning`]. The interface is not stable.

use crate::context::{self, with_current};
use crate::fiber::Inner;
use crate::sys;
use core::cell::Cell;
use core::ptr;
use core::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

const FORKED: usize = 1;
const CLONED: usize = 2;
/// The unit of the count of [`Cloning`]s, which lies above the two flags.
const CLONING: usize = 4;

/// 0 in an ordinary process, so that a check is one load. A thread needs to see only its own
/// changes and those from before its start, so accesses are relaxed.
static STATE: AtomicUsize = AtomicUsize::new(0);
/// The process in which the first scheduler has started, or 0.
static SCHEDULER_PROCESS: AtomicI64 = AtomicI64::new(0);

thread_local! {
    /// The thread's unfinished [`Cloning`]s, and the process that began the first.
    static MARK: Cell<(u32, i64)> = const { Cell::new((0, 0)) };
}

/// Whether the process was forked from one with a scheduler, whose epoll instances it must not use.
/// That includes the children of `vfork` and `clone`.
#[inline]
pub fn is_forked_child() -> bool {
    STATE.load(Ordering::Relaxed) != 0 && is_child(FORKED | CLONED)
}

/// Whether the caller is a child for which no fork handlers have run. It may share its parent's
/// memory, and else has a copy in which any lock may be held.
#[inline]
pub fn is_cloned_child() -> bool {
    STATE.load(Ordering::Relaxed) >= CLONED && is_child(CLONED)
}

#[cold]
fn is_child(flags: usize) -> bool {
    (STATE.load(Ordering::Relaxed) & flags) != 0
        || matches!(MARK.get(), (1.., parent) if parent != process_id())
}

fn process_id() -> i64 {
    // SAFETY: takes no arguments.
    unsafe { sys::raw_syscall(libc::SYS_getpid, [0; 6]) }
}

/// Whether a scheduler has started, in this process or before a fork.
pub(crate) fn has_scheduler() -> bool {
    SCHEDULER_PROCESS.load(Ordering::Relaxed) != 0
}

/// Whether the workers are another process's. Unlike [`is_forked_child`] it makes a system call,
/// and holds in the fork handlers that run before [`after_fork`].
pub(crate) fn has_lost_workers() -> bool {
    has_scheduler() && SCHEDULER_PROCESS.load(Ordering::Relaxed) != process_id()
}

/// Called before the first scheduler starts.
pub(crate) fn install_fork_handler() {
    SCHEDULER_PROCESS.store(process_id(), Ordering::Relaxed);
    // SAFETY: the handler takes no lock. Without memory the call fails and forks go undetected.
    unsafe { libc::pthread_atfork(None, None, Some(after_fork)) };
}

/// # Safety
/// The caller is the only thread of a forked child.
pub(crate) unsafe extern "C" fn after_fork() {
    STATE.fetch_or(FORKED, Ordering::Relaxed);
    if let Some(carrier) = with_current(|current| current.map(|current| current.carrier())) {
        // SAFETY: this is the child's only thread.
        unsafe { crate::tls::keep_carrier(carrier) };
    }
    become_thread();
    context::set_worker(ptr::null(), ptr::null());
}

/// Makes the caller a plain thread to the runtime and the hooks. Returns the fiber that it was.
fn become_thread() -> *const Inner {
    let fiber = with_current(|current| {
        current
            .inspect(|current| current.inner().install_signal_stack())
            .map_or(ptr::null(), |current| ptr::from_ref(current.inner()))
    });
    context::set_current(ptr::null());
    fiber
}

/// A call that makes a child without running fork handlers.
///
/// The child may share the caller's thread-locals, and may run none of the hooks' code before the
/// program's. So the caller stops being a fiber for the call, and leaves a mark by which the child
/// recognises itself. The value fits a register: a child of `vfork` overwrites the stack.
#[derive(Debug, Clone, Copy)]
#[repr(transparent)]
#[must_use]
pub struct Cloning(*const Inner);

impl Cloning {
    /// Call it right before the system call. Async-signal-safe, as are the other methods.
    pub fn begin() -> Self {
        let (count, parent) = MARK.get();
        MARK.set((count + 1, if count == 0 { process_id() } else { parent }));
        STATE.fetch_add(CLONING, Ordering::Relaxed);
        Self(become_thread())
    }

    /// Ends it in the parent, when no child uses the caller's thread-locals any more.
    ///
    /// # Safety
    /// The caller has begun it, and ends it once.
    pub unsafe fn end(self) {
        let (count, parent) = MARK.get();
        MARK.set((count - 1, parent));
        STATE.fetch_sub(CLONING, Ordering::Relaxed);
        context::set_current(self.0);
    }

    /// Ends it in a parent that runs beside its child in the same memory. The mark stays.
    ///
    /// # Safety
    /// As for [`Cloning::end`]. A fiber has a dedicated thread, because the child finds it too.
    pub unsafe fn end_beside_child(self) {
        context::set_current(self.0);
    }

    /// Ends it in a child with its own memory, which may start a scheduler if its parent had none.
    ///
    /// # Safety
    /// The caller is that child.
    pub unsafe fn end_in_child(self) {
        // SAFETY: the child has a copy of the mark, and is no fiber.
        unsafe { Self(ptr::null()).end() };
        if has_scheduler() {
            STATE.fetch_or(CLONED, Ordering::Relaxed);
            context::set_worker(ptr::null(), ptr::null());
        }
    }
}
