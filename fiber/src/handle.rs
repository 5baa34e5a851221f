//! The API that mirrors `std::thread`: `spawn`, `Builder`, `JoinHandle`, `sleep` and `park`.

use crate::ambient::Heritage;
use crate::context::with_current;
use crate::fiber::{Current, Fiber, Tls, WaitKind, Wake};
use crate::interrupt::{Interrupt, check_interrupt};
use crate::name::Name;
use crate::reference::FiberRef;
use crate::scheduler;
use crate::stack::STACK_BYTES_DEFAULT;
use crate::sync::Awaiting;
use crate::task::Task;
use crate::thread::Identity;
use core::any::Any;
use core::marker::PhantomData;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// Configures a new fiber; mirrors `std::thread::Builder`.
///
/// ```
/// let handle = squall_fiber::Builder::new().name("adder").stack_bytes(64 * 1024).spawn(|| 1 + 1);
/// assert_eq!(handle.fiber().name(), Some("adder"));
/// assert_eq!(handle.join().unwrap(), 2);
/// ```
#[derive(Clone)]
pub struct Builder {
    pub(crate) name: Option<Name>,
    pub(crate) stack_bytes: usize,
    pub(crate) tls: Tls,
    pub(crate) worker: Option<usize>,
    pub(crate) extension: Option<&'static (dyn Any + Send + Sync)>,
    pub(crate) heritage: Heritage,
}

impl_debug!(Builder, |this|
    name: this.name.as_deref(), stack_bytes: this.stack_bytes, tls: this.tls, worker: this.worker);

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl Builder {
    /// Starts with no name, 256 KiB of stack, private thread-locals and any worker.
    pub fn new() -> Self {
        Self {
            name: None,
            stack_bytes: STACK_BYTES_DEFAULT,
            tls: Tls::default(),
            worker: None,
            extension: None,
            heritage: Heritage::OfSpawner,
        }
    }

    /// Names the fiber in lists and overflow reports. With private thread-locals,
    /// `std::thread::current().name()` and panic messages have the name too.
    ///
    /// Profiles merge similar fibers: `client 7 addr=[::1]:80` becomes `client #`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(Name::new(&name.into()));
        self
    }

    /// Sets the stack size, rounded up to a power of two from 16 KiB to 1 GiB. Only touched pages
    /// take memory. A larger size logs a warning.
    pub fn stack_bytes(mut self, bytes: usize) -> Self {
        if bytes > 1 << 30 {
            crate::warning!(
                "a stack of {bytes} bytes is above the limit, so the fiber gets 1 GiB: check the \
                 unit, or use a thread"
            );
        }
        self.stack_bytes = bytes;
        self
    }

    /// Selects private or shared thread-locals.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Pins it to one worker (modulo their number). The fibers that it spawns may run on any,
    /// unless [`crate::move_to_worker`] has placed it or its spawner.
    pub fn worker(mut self, index: usize) -> Self {
        self.worker = Some(index);
        self
    }

    /// Sets [`crate::Current::extension`] for the fiber and its descendants.
    pub fn extension(mut self, extension: &'static (dyn Any + Send + Sync)) -> Self {
        self.extension = Some(extension);
        self
    }

    /// Starts the fiber in the caller's scheduler, or in the default one outside a fiber.
    ///
    /// # Panics
    /// When the default scheduler is needed and cannot be started.
    ///
    /// # Blocking
    /// Never.
    pub fn spawn<F, T>(self, f: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // SAFETY: nothing is borrowed.
        unsafe { self.spawn_unchecked(f) }
    }

    /// # Safety
    /// The fiber is joined before anything that `f` or its result borrows ends.
    #[inline(always)]
    pub(crate) unsafe fn spawn_unchecked<T: Send>(
        self,
        f: impl FnOnce() -> T + Send,
    ) -> JoinHandle<T> {
        let fiber = scheduler::spawn_here(self, Task::new(f));
        // SAFETY: the task was just made of `f`.
        unsafe { JoinHandle::new(fiber) }
    }

    /// Like [`spawn_local`], with this builder's settings except the worker.
    ///
    /// # Panics
    /// Outside a fiber, and in a fiber with a dedicated thread.
    ///
    /// # Blocking
    /// Never.
    pub fn spawn_local<F, T>(mut self, f: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + 'static,
        T: 'static,
    {
        // Both fibers stay on this thread, because they share values that are not `Send`.
        let worker = with_current(|current| current.map(Current::pin_here));
        self.worker = Some(worker.expect("a local fiber is spawned by a fiber"));
        let f = move || {
            with_current(|current| current.map(Current::pin_here));
            f()
        };
        let fiber = scheduler::spawn_here(self, Task::new(f));
        // SAFETY: the task was just made of `f`.
        unsafe { JoinHandle::new(fiber) }
    }
}

/// Starts a fiber that may share values that are not `Send`, such as an `Rc`, with its spawner.
/// Both stay on the spawner's worker permanently, so they never run in parallel.
///
/// Each still has its own thread-locals, except with [`Tls::Shared`]. Do not share a value that is
/// not `Send` because it refers to a thread-local.
///
/// ```
/// use std::cell::RefCell;
/// use std::rc::Rc;
///
/// let fiber = squall_fiber::spawn(|| {
///     let names = Rc::new(RefCell::new(Vec::new()));
///     let others: Vec<_> = ["left", "right"]
///         .into_iter()
///         .map(|name| {
///             let names = Rc::clone(&names);
///             squall_fiber::spawn_local(move || names.borrow_mut().push(name))
///         })
///         .collect();
///     for other in others {
///         other.join().unwrap();
///     }
///     names.take().len()
/// });
/// assert_eq!(fiber.join().unwrap(), 2);
/// ```
///
/// The handle of a result that is not `Send` is not `Send` either:
///
/// ```compile_fail
/// let handle = squall_fiber::spawn_local(|| std::rc::Rc::new(1));
/// squall_fiber::spawn(move || handle.join());
/// ```
///
/// # Panics
/// Outside a fiber, and in a fiber with a dedicated thread.
///
/// # Blocking
/// Never.
pub fn spawn_local<F, T>(f: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + 'static,
    T: 'static,
{
    Builder::new().spawn_local(f)
}

/// Starts a fiber with the default [`Builder`]; mirrors `std::thread::spawn`.
///
/// ```
/// let handle = squall_fiber::spawn(|| "done");
/// assert_eq!(handle.join().unwrap(), "done");
/// ```
///
/// # Panics
/// As [`Builder::spawn`].
///
/// # Blocking
/// Never.
pub fn spawn<F, T>(f: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    Builder::new().spawn(f)
}

/// Owns the right to a fiber's result. Dropping it detaches the fiber.
pub struct JoinHandle<T> {
    fiber: Fiber,
    identity: Option<Arc<Identity>>,
    result: PhantomData<fn() -> T>,
}

// SAFETY: the handle gives access to a `T` that was made on another thread, once.
unsafe impl<T: Send> Send for JoinHandle<T> {}
// SAFETY: through `&JoinHandle` only the fiber's identity can be reached.
unsafe impl<T: Send> Sync for JoinHandle<T> {}

impl<T> JoinHandle<T> {
    /// # Safety
    /// The fiber's task was made of a function that returns a `T`, and this is its only handle.
    pub(crate) unsafe fn new(fiber: FiberRef) -> Self {
        Self { fiber: Fiber(fiber), identity: None, result: PhantomData }
    }

    pub(crate) fn with_identity(mut self, identity: Arc<Identity>) -> Self {
        self.identity = Some(identity);
        self
    }
}

impl<T> Drop for JoinHandle<T> {
    fn drop(&mut self) {
        self.fiber.0.detach();
    }
}

impl_debug!(<T> JoinHandle<T>, |this| fiber: this.fiber);

impl<T> JoinHandle<T> {
    /// Waits for the fiber to end.
    ///
    /// # Errors
    /// The payload of the panic that ended it.
    ///
    /// # Blocking
    /// Suspends the calling fiber; outside a fiber, blocks the thread.
    pub fn join(self) -> thread::Result<T> {
        let inner = &self.fiber.0;
        inner.join();
        // SAFETY: the fiber has ended, and `join` takes the only handle.
        unsafe { self.take_result() }.expect("a fiber that has ended has left its result")
    }

    /// # Safety
    /// The fiber has ended, and there is no concurrent call.
    pub(crate) unsafe fn take_result(&self) -> Option<thread::Result<T>> {
        // SAFETY: by the contract, and `T` is the fiber's result by the contract of `new`.
        unsafe { self.fiber.0.task.take_result() }
    }

    /// As [`JoinHandle::join`], for at most `timeout`. Unlike that, it can be interrupted.
    ///
    /// # Errors
    /// Returns the handle if the fiber has not ended: on timeout, or if the caller is interrupted.
    ///
    /// # Blocking
    /// Suspends the calling fiber; outside a fiber, blocks the thread.
    pub fn join_timeout(self, timeout: Duration) -> Result<thread::Result<T>, Self> {
        let has_ended = self.fiber.0.completion.wait_timeout(self.fiber.0.id, timeout);
        if has_ended { Ok(self.join()) } else { Err(self) }
    }

    /// Prepares the wait for the fiber's end for [`select`](crate::sync::select()).
    pub fn finishing(&self) -> Awaiting<'_, ()> {
        self.fiber.0.completion.awaiting()
    }

    /// Whether the fiber has ended, so that [`JoinHandle::join`] would not wait.
    pub fn is_finished(&self) -> bool {
        self.fiber.0.completion.is_done()
    }

    /// Calls [`Fiber::cancel`]. Join the fiber to wait for its end.
    ///
    /// ```
    /// let hour = std::time::Duration::from_secs(3600);
    /// let fiber = squall_fiber::spawn(move || squall_fiber::sleep(hour));
    /// fiber.cancel();
    /// fiber.join().unwrap(); // long before the hour is over
    /// ```
    ///
    /// # Blocking
    /// Never.
    pub fn cancel(&self) {
        self.fiber.cancel();
    }

    /// Returns a handle to the fiber.
    pub fn fiber(&self) -> &Fiber {
        &self.fiber
    }

    /// Returns what `std::thread::current` gives in the fiber.
    ///
    /// # Panics
    /// Unless [`crate::thread`] has spawned the fiber.
    ///
    /// # Blocking
    /// Suspends the calling fiber or blocks the thread until the fiber has started.
    #[track_caller]
    pub fn thread(&self) -> &Thread {
        Identity::thread_of(self.identity.as_deref())
    }
}

/// Returns the calling fiber, or `None` in a plain thread.
pub fn current() -> Option<Fiber> {
    with_current(|current| current.map(|current| current.handle()))
}

/// Lets the other fibers of this worker run first; outside a fiber, yields the thread. After a
/// millisecond that includes the fibers whose sockets and timers have become ready.
///
/// # Blocking
/// Suspends the fiber.
#[inline]
pub fn yield_now() {
    with_current(|current| match current {
        Some(current) if current.may_suspend() => current.yield_now(),
        _ => thread::yield_now(),
    });
}

/// Sleeps for `duration`. Cancellation and [`crate::with_deadline`] end a fiber's sleep early.
///
/// # Blocking
/// Suspends the fiber or blocks the thread.
pub fn sleep(duration: Duration) {
    with_current(|current| match current {
        Some(current) if current.may_suspend() => {
            // A deadline past the end of the clock never comes.
            let deadline = Instant::now().checked_add(duration);
            current
                .begin_wait(WaitKind::Sleep, duration.as_nanos().min(u64::MAX as u128) as u64)
                .block_interruptible(deadline);
        }
        _ => thread::sleep(duration),
    });
}

/// As [`sleep`], but reports an early end, so that `?` leaves a retry loop.
///
/// # Errors
/// What interrupted the sleep, or was pending when it began.
///
/// # Blocking
/// Suspends the fiber or blocks the thread.
pub fn try_sleep(duration: Duration) -> Result<(), Interrupt> {
    with_current(|current| match current {
        Some(current) if current.may_suspend() => {
            let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
            let end = Instant::now().checked_add(duration);
            match current.begin_wait(WaitKind::Sleep, nanoseconds).block_interruptible(end) {
                Wake::Cancelled => Err(Interrupt::Cancelled),
                Wake::Expired => Err(Interrupt::DeadlineExceeded),
                Wake::Ready | Wake::TimedOut | Wake::Closed => Ok(()),
            }
        }
        _ => check_interrupt().map(|()| thread::sleep(duration)),
    })
}

/// As [`try_sleep`], until a point in time.
///
/// # Errors
/// As [`try_sleep`].
///
/// # Blocking
/// As [`try_sleep`].
pub fn try_sleep_until(end: Instant) -> Result<(), Interrupt> {
    try_sleep(end.saturating_duration_since(Instant::now()))
}

/// Waits for [`Fiber::unpark`], unless that was called since the last `park`. Outside a fiber,
/// parks the thread. Returns early after cancellation or a [`crate::with_deadline`], and while a
/// [`Tls::Shared`] fiber panics.
///
/// # Blocking
/// Suspends the fiber.
pub fn park() {
    with_current(|current| match current {
        Some(current) if current.may_suspend() => current.park(None),
        Some(_) => {}
        None => thread::park(),
    });
}

/// As [`park`], but no longer than `timeout`.
///
/// # Blocking
/// Suspends the fiber.
pub fn park_timeout(timeout: Duration) {
    with_current(|current| match current {
        Some(current) if current.may_suspend() => current.park(Instant::now().checked_add(timeout)),
        Some(_) => {}
        None => thread::park_timeout(timeout),
    });
}
