//! A thread that one fiber borrows, for calls that only a kernel thread can make: waits for other
//! processes, and locks whose owner the kernel must know. For the hooks; the interface is not
//! stable.
//!
//! The fiber stays on the thread after the call, because often the next one follows. It returns to
//! the workers when it suspends, or when it needs a worker and calls [`give_back`]. While it
//! [`holds`] a lock under the thread's id, the thread stays reserved for it.

use crate::dedicated::{self, DedicateError};
use crate::fiber::{Current, Inner, Suspend};
use crate::lock::Lock;
use crate::reference::FiberRef;
use crate::signal_stack::AlternateStack;
use crate::{child, foreign, heap, rest, tls};
use core::cell::Cell;
use std::sync::mpsc;
use std::{io, thread};

const SPARES_MAX: usize = 16;

static SPARES: Lock<heap::Vec<mpsc::Sender<FiberRef>>> = Lock::new(heap::vec());

/// The fiber's part. The cells belong to the holder of exclusive access.
#[derive(Default)]
pub(crate) struct Loan {
    /// The fiber runs on a borrowed thread, or has reserved one.
    pub(crate) is_open: Cell<bool>,
    /// The kernel knows the fiber's list of robust mutexes as that of its thread.
    has_robust_list: Cell<bool>,
    holds: Cell<u32>,
}

/// What a thread does when its fiber has left.
#[derive(PartialEq, Eq)]
pub(crate) enum Afterwards {
    AwaitsFiber,
    IsSpare,
    Ends,
}

impl Loan {
    /// Called by the fiber's thread, before it passes the fiber to a worker.
    pub(crate) fn settle(&self) -> Afterwards {
        if self.is_open.get() && self.holds.get() != 0 {
            return Afterwards::AwaitsFiber;
        }
        if self.has_robust_list.take() {
            tls::register_robust_list();
        }
        if self.is_open.take() { Afterwards::IsSpare } else { Afterwards::Ends }
    }
}

fn serve(mut fiber: FiberRef) {
    let _signal_stack = AlternateStack::install();
    loop {
        match dedicated::run(&fiber) {
            Afterwards::AwaitsFiber => continue,
            Afterwards::IsSpare => drop(fiber),
            Afterwards::Ends => return,
        }
        let (spare, receiver) = mpsc::channel();
        let mut spares = SPARES.lock();
        if spares.len() >= SPARES_MAX || rest::is_on() {
            return;
        }
        spares.push(spare);
        drop(spares);
        let Ok(next) = receiver.recv() else { return };
        fiber = next;
    }
}

/// Ends the spare threads, at the start of a rest.
pub(crate) fn dismiss_spares() {
    let spares = core::mem::replace(&mut *SPARES.lock(), heap::vec());
    drop(spares);
}

fn borrow(current: Current<'_>) -> Result<(), DedicateError> {
    if !current.has_private_tls() {
        return Err(DedicateError::BoundToWorker);
    }
    if !current.may_suspend() {
        return Err(DedicateError::InSignalHandler);
    }
    if foreign::is_enabled() {
        // fiberize has found no carrier.
        return Err(io::Error::from_raw_os_error(libc::EAGAIN).into());
    }
    if child::has_lost_workers() {
        // After a suspension the child would run its parent's fibers.
        return Err(DedicateError::InForkedChild);
    }
    let loan = &current.inner().dedicated.loan;
    if !loan.is_open.get() {
        let (fiber, spare) = (current.handle().0, SPARES.lock().pop());
        // SAFETY: the caller's own errno.
        let errno = unsafe { *libc::__errno_location() };
        match spare {
            Some(spare) => spare.send(fiber).expect("a spare waits for a fiber"),
            None => {
                thread::Builder::new().name("squall-loan".into()).spawn(|| serve(fiber))?;
            }
        }
        // SAFETY: as above.
        unsafe { *libc::__errno_location() = errno };
        loan.is_open.set(true);
    }
    // SAFETY: `Current` exists only inside the fiber that it names.
    unsafe { current.inner().suspend(Suspend::Dedicate) };
    Ok(())
}

/// Calls `f` on a thread that runs no other fiber meanwhile. `f` must not call the program's code:
/// the fiber may be bound to its worker.
///
/// # Errors
/// The fiber has shared thread-locals or runs a signal handler, the process is a forked child, or
/// the system refuses a thread.
///
/// # Blocking
/// Suspends the fiber if it is on a worker.
pub fn on_thread<R>(current: Current<'_>, f: impl FnOnce() -> R) -> Result<R, DedicateError> {
    let fiber = current.inner();
    if !fiber.dedicated.is_active.get() {
        borrow(current)?;
    }
    let result = f();
    if fiber.pinned.get() {
        give_back(current);
    }
    Ok(result)
}

/// Whether the fiber runs on a thread that it will give back.
#[inline]
pub fn is_on_borrowed_thread(current: Current<'_>) -> bool {
    let dedicated = &current.inner().dedicated;
    dedicated.loan.is_open.get() && dedicated.is_active.get()
}

/// Continues on a worker if the fiber is on a borrowed thread. Returns whether it has moved.
///
/// # Blocking
/// Suspends the fiber if it moves.
#[inline]
pub fn give_back(current: Current<'_>) -> bool {
    #[cold]
    fn leave(current: Current<'_>) -> bool {
        // SAFETY: `Current` exists only inside the fiber that it names.
        current.may_suspend().then(|| unsafe { current.inner().suspend(Suspend::End) }).is_some()
    }
    is_on_borrowed_thread(current) && leave(current)
}

/// Calls `f` while glibc and the kernel take the fiber for its thread.
///
/// # Panics
/// Outside [`on_thread`].
pub fn with_thread_id<R>(current: Current<'_>, f: impl FnOnce() -> R) -> R {
    let dedicated = &current.inner().dedicated;
    assert!(dedicated.is_active.get(), "a fiber on a worker has no thread id");
    if !dedicated.loan.has_robust_list.replace(true) {
        tls::register_robust_list();
    }
    // SAFETY: the carrier lives as long as it runs the fiber.
    unsafe { tls::with_id_of(current.carrier(), f) }
}

/// Counts the locks that the fiber holds under its thread's id.
pub fn holds(current: Current<'_>) -> u32 {
    current.inner().dedicated.loan.holds.get()
}

/// Counts one more lock. Call it inside [`on_thread`].
pub fn hold(current: Current<'_>) {
    current.inner().dedicated.loan.holds.set(holds(current).saturating_add(1));
}

/// Counts one lock less. Call it inside [`on_thread`].
pub fn release(current: Current<'_>) {
    current.inner().dedicated.loan.holds.set(holds(current).saturating_sub(1));
}

/// Makes the borrowed or reserved thread the fiber's for life. False if there is none.
///
/// # Safety
/// Called by the fiber, which may suspend.
pub(crate) unsafe fn keep(fiber: &Inner) -> bool {
    let was_open = fiber.dedicated.loan.is_open.take();
    if was_open && !fiber.dedicated.is_active.get() {
        // SAFETY: by the contract.
        unsafe { fiber.suspend(Suspend::Dedicate) };
    }
    was_open
}

/// Returns an ending fiber to the workers. If it still holds locks, the thread with their id ends.
///
/// # Safety
/// Called by the fiber, which has a thread.
#[cold]
pub(crate) unsafe fn end(fiber: &Inner) {
    // SAFETY: by the contract.
    unsafe {
        if fiber.dedicated.loan.holds.get() != 0 {
            keep(fiber);
        }
        fiber.suspend(Suspend::End);
    }
}
