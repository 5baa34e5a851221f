//! Placement: a program decides which worker runs a fiber, in place of the scheduler.
//!
//! A *placed* fiber is pinned, and passes its placement on to the fibers that it spawns
//! (`scheduler.rs`). The descriptors that it reads follow it (`descriptor.rs` in the I/O manager).

use crate::context::{self, with_current};
use crate::fiber::{Current, Inner, Suspend};
use crate::loan;

/// Why [`move_to_worker`] has left the caller as it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// The caller is a plain thread, or a fiber with a dedicated thread.
    #[error("only a fiber that runs on a worker can move to one")]
    NoWorker,
    /// It has [`Tls::Shared`](crate::Tls::Shared), takes part in [`crate::spawn_local`], or has
    /// state that the kernel ties to its worker's thread, as after `fork`.
    #[error("the fiber must stay on its worker (Tls::Shared, spawn_local, fork or ptrace)")]
    BoundToWorker,
    /// It cannot suspend.
    #[error("the fiber runs a signal handler")]
    InSignalHandler,
}

/// Moves the calling fiber to the worker `index`, modulo their number, and keeps it there until the
/// next call.
///
/// The fibers that it spawns from then on are placed there, too, unless
/// [`Builder::worker`](crate::Builder::worker) names another worker. A socket moves with the fiber
/// at its next wait for input. So a placed fiber wakes no other worker, and none steals it. It
/// keeps its stack, its thread-locals and its locks.
///
/// ```
/// use squall_fiber::{move_to_worker, placement, spawn, worker_count};
///
/// let fiber = spawn(|| {
///     let last = worker_count() - 1;
///     move_to_worker(last).unwrap();
///     assert_eq!(spawn(placement).join().unwrap(), Some(last));
/// });
/// fiber.join().unwrap();
/// ```
///
/// # Errors
/// See [`MoveError`].
///
/// # Blocking
/// Suspends the fiber, unless it is on that worker already.
pub fn move_to_worker(index: usize) -> Result<(), MoveError> {
    with_current(|current| current.ok_or(MoveError::NoWorker)?.move_to(index))
}

/// Returns the index with which [`move_to_worker`] has placed the caller or its spawner, as it was
/// given. `None` if the scheduler chooses the caller's worker, and outside a fiber.
///
/// # Blocking
/// Never.
#[inline]
pub fn placement() -> Option<usize> {
    with_current(|current| current?.inner().placement())
}

/// Counts the workers of the caller's scheduler; 0 outside a fiber.
///
/// # Blocking
/// Never.
pub fn worker_count() -> usize {
    context::with_scheduler(|shared| shared.map_or(0, |shared| shared.workers.len()))
}

impl Inner {
    /// Called by the fiber itself. It tests `pinned` first, which a wake-up has just loaded.
    #[inline(always)]
    pub(crate) fn placement(&self) -> Option<usize> {
        if self.pinned.get() { self.placement.get() } else { None }
    }
}

impl Current<'_> {
    fn move_to(self, index: usize) -> Result<(), MoveError> {
        loan::give_back(self);
        let fiber = self.inner();
        let here = self.worker_thread().ok_or(MoveError::NoWorker)?.worker().index;
        let worker = index % worker_count();
        if worker != here {
            let is_bound = fiber.dedicated.is_forbidden.get() || fiber.binds_thread.get();
            if is_bound || !self.has_private_tls() {
                return Err(MoveError::BoundToWorker);
            }
            if !self.may_suspend() {
                return Err(MoveError::InSignalHandler);
            }
        }
        // Before the move, so that no third worker steals the fiber on its way.
        fiber.pinned.set(true);
        fiber.placement.set(Some(index));
        if worker != here {
            // SAFETY: `Current` exists only inside the fiber that it names.
            unsafe { fiber.suspend(Suspend::Move { worker }) };
        }
        Ok(())
    }
}
