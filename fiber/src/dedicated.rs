//! A thread for one fiber alone. The hooks request it before a call that changes what the kernel
//! keeps for each thread: namespaces, seccomp filters, capabilities, affinity, priority.
//!
//! The fiber keeps its stack, its thread-locals and its handle. Its hooked calls block the thread.
//! When it has ended, a worker frees its memory, and the thread ends with all that was changed.

use crate::fiber::{Current, Inner, Runnable, Suspend, Wake};
use crate::loan::{self, Afterwards, Loan};
use crate::reference::FiberRef;
use crate::signal_stack::{AlternateStack, StackMemory};
use crate::thread_state::CarrierState;
use crate::tls::MallocCache;
use crate::worker::{Tenure, WorkerThread};
use crate::{arch, context, sys};
use core::cell::Cell;
use core::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::Instant;
use std::{io, thread};

/// Why a fiber cannot have a thread of its own.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DedicateError {
    /// It has [`Tls::Shared`](crate::Tls::Shared), or takes part in [`crate::spawn_local`].
    #[error("it must stay on its worker (Tls::Shared or spawn_local)")]
    BoundToWorker,
    /// It cannot suspend.
    #[error("it runs a signal handler")]
    InSignalHandler,
    /// It runs a `pthread_atfork` handler in the child.
    #[error("it runs in a forked child")]
    InForkedChild,
    /// The system refuses another thread.
    #[error("no thread can be started: {0}")]
    NoThread(#[from] io::Error),
}

/// The fiber's part. The cells belong to the holder of exclusive access.
#[derive(Default)]
pub(crate) struct Dedicated {
    /// 1 when exclusive access has passed to the thread.
    turn: AtomicU32,
    /// The fiber runs on its own thread.
    pub(crate) is_active: Cell<bool>,
    /// The fibers that it spawns get threads that inherit from its thread.
    pub(crate) is_inherited: Cell<bool>,
    /// The fiber shares values that are not `Send` with others on its worker, which it holds.
    pub(crate) is_forbidden: Cell<bool>,
    /// Holds the frame of the signal handler in which the fiber has left its worker.
    pub(crate) handler_stack: Cell<Option<StackMemory>>,
    pub(crate) loan: Loan,
}

/// A new thread that waits for its fiber. It has inherited the kernel's state from its creator.
pub(crate) struct DedicatedThread(mpsc::Sender<FiberRef>);

impl DedicatedThread {
    pub(crate) fn start() -> io::Result<Self> {
        crate::driver::require_real_threads()?;
        let (sender, receiver) = mpsc::channel();
        thread::Builder::new()
            .name("squall-fiber".into())
            .spawn(move || receiver.recv().map(carry))?;
        Ok(Self(sender))
    }

    /// The fiber moves here when it suspends with [`Suspend::Dedicate`].
    pub(crate) fn assign(self, fiber: FiberRef) {
        self.0.send(fiber).expect("the thread waits for its fiber");
    }
}

/// Whether a fiber that the caller spawns needs a thread of its own.
pub(crate) fn is_inherited() -> bool {
    context::with_current(|current| {
        current.is_some_and(|current| current.inner().dedicated.is_inherited.get())
    })
}

/// Passes a runnable fiber to its thread.
#[cold]
pub(crate) fn pass(fiber: Runnable) {
    let turn = &raw const fiber.dedicated.turn;
    fiber.dedicated.turn.store(1, Ordering::Release);
    sys::futex_wake(turn, 1);
}

/// Waits for exclusive access to the fiber. Ends its wait at the deadline.
fn await_turn(fiber: &Inner, mut deadline: Option<Instant>) {
    while fiber.dedicated.turn.swap(0, Ordering::Acquire) == 0 {
        let now = Instant::now();
        if deadline.take_if(|deadline| *deadline <= now).is_some() {
            fiber.wake(fiber.state.generation(), Wake::TimedOut);
        }
        sys::futex_wait(&fiber.dedicated.turn, 0, deadline.map(|deadline| deadline - now));
    }
}

pub(crate) fn carry(fiber: FiberRef) {
    let _signal_stack = AlternateStack::install();
    run(&fiber);
}

/// Runs the fiber from its [`Suspend::Dedicate`] until it returns to the workers.
pub(crate) fn run(fiber: &Inner) -> Afterwards {
    let own_pointer = arch::thread_pointer();
    arch::FloatState::DEFAULT.install();
    let carrier = CarrierState::default();
    await_turn(fiber, None);
    fiber.dedicated.is_active.set(true);
    fiber.thread_id.store(sys::thread_id(), Ordering::Relaxed);
    // SAFETY: this thread has exclusive access after each `await_turn`. It touches no thread-local
    // under the fiber's thread pointer.
    unsafe {
        // The fiber may exchange its block during a turn (`tls/pooled.rs`).
        let tls = || (*fiber.memory.get()).tls.as_ref().expect("it has private TLS");
        let coroutine = (*fiber.memory.get()).coroutine.expect("it has started");
        fiber.carrier.set(libc::pthread_self());
        MallocCache::of_this_thread().inspect(|cache| cache.lend_to(tls()));
        loop {
            fiber.trace.resumed();
            fiber.thread_state.install(&carrier);
            fiber.install_signal_stack();
            arch::set_thread_pointer(tls().thread_pointer());
            coroutine.resume();
            arch::set_thread_pointer(own_pointer);
            fiber.thread_state.remove(&carrier);
            fiber.trace.waits(crate::metrics::coarse_now_ms());
            match fiber.switch.suspend.get() {
                Suspend::End => break,
                // The worker resumes the fiber, which suspends again if it is in a wait.
                _ if fiber.dedicated.loan.is_open.get() => break,
                Suspend::Wait { deadline } if fiber.state.park() => await_turn(fiber, deadline),
                _ => sys::yield_thread(),
            }
        }
        fiber.dedicated.is_active.set(false);
        fiber.dedicated.handler_stack.take();
        let afterwards = fiber.dedicated.loan.settle();
        // The worker must adopt it again, because this thread's malloc cache ends here.
        fiber.switch.tenure.set(Tenure::NONE);
        fiber.scheduler().workers[fiber.home.load(Ordering::Relaxed)]
            .push_remote(Runnable::new(fiber));
        afterwards
    }
}

impl Current<'_> {
    /// Moves the fiber to a new thread that runs nothing else, for the rest of its life.
    ///
    /// ```
    /// let fiber = squall_fiber::spawn(|| {
    ///     squall_fiber::with_current(|current| current.unwrap().dedicate_thread())
    /// });
    /// assert_eq!(fiber.join().unwrap().is_ok(), squall_fiber::private_tls_support().is_ok());
    /// ```
    ///
    /// # Errors
    /// See [`DedicateError`].
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn dedicate_thread(self) -> Result<(), DedicateError> {
        let dedicated = &self.inner().dedicated;
        if dedicated.is_active.get() {
            dedicated.loan.is_open.set(false);
            return Ok(());
        }
        if !self.has_private_tls() || dedicated.is_forbidden.get() {
            return Err(DedicateError::BoundToWorker);
        }
        if !self.may_suspend() {
            return Err(DedicateError::InSignalHandler);
        }
        // SAFETY: `Current` exists only inside the fiber that it names.
        unsafe {
            if !loan::keep(self.inner()) {
                DedicatedThread::start()?.assign(self.handle().0);
                self.inner().suspend(Suspend::Dedicate);
            }
        }
        Ok(())
    }

    /// Does as [`Current::dedicate_thread`], also for each fiber that this one spawns later. Their
    /// threads inherit from this one, so a spawn does not leave a sandbox.
    ///
    /// # Errors
    /// See [`DedicateError`].
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn isolate(self) -> Result<(), DedicateError> {
        self.dedicate_thread().inspect(|()| self.inner().dedicated.is_inherited.set(true))
    }

    /// Whether a suspension would let other fibers run. If not, a call should block the thread.
    #[inline(always)]
    pub fn can_free_worker(self) -> bool {
        !self.inner().dedicated.is_active.get() && self.may_suspend()
    }

    /// Returns the thread that runs the fiber. It may change when the fiber suspends.
    pub fn carrier(self) -> libc::pthread_t {
        self.worker_thread().map_or_else(|| self.inner().carrier.get(), WorkerThread::pthread)
    }
}
