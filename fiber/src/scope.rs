//! Fibers that may borrow from the caller; mirrors `std::thread::scope`.

use crate::completion::Completion;
use crate::fiber::{Fiber, WaitKind};
use crate::handle::Builder;
use crate::region::{Inheritance, Region};
use crate::scheduler;
use crate::sync::Awaiting;
use crate::task::Task;
use crate::thread::{Identity, Style};
use core::marker::PhantomData;
use core::panic::AssertUnwindSafe;
use core::sync::atomic::{AtomicUsize, Ordering};
use std::panic::{catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

struct Data {
    /// The running fibers, and one for the scope's own body.
    running: AtomicUsize,
    /// Fibers that panicked and were not joined.
    panicked: AtomicUsize,
    all_ended: Completion,
    /// Only for a scope inside a region.
    inheritance: Option<Inheritance>,
    style: Style,
}

impl Data {
    fn leave(&self) {
        if self.running.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.all_ended.set();
        }
    }
}

/// Spawns fibers that end before [`scope`] returns.
pub struct Scope<'scope, 'env: 'scope> {
    data: Arc<Data>,
    /// Both lifetimes are invariant, as in std: otherwise a borrow could end too early.
    scope: PhantomData<&'scope mut &'scope ()>,
    env: PhantomData<&'env mut &'env ()>,
}

impl_debug!(Scope<'_, '_>);

/// Calls `f` with a scope, and waits for every fiber spawned in it.
///
/// The fibers are independent, as threads are; those of a [`group`](crate::group()) end as one.
/// Only inside a group or [`CancellationToken::run`](crate::CancellationToken::run) do they inherit
/// the caller's cancellation and deadline.
///
/// ```
/// let mut numbers = [1, 2, 3];
/// squall_fiber::scope(|scope| {
///     for number in &mut numbers {
///         scope.spawn(move || *number *= 2);
///     }
/// });
/// assert_eq!(numbers, [2, 4, 6]);
/// ```
///
/// # Panics
/// If `f` panics, or a fiber panicked that was not joined.
///
/// # Blocking
/// Suspends the calling fiber until the others have ended; outside a fiber, blocks the thread.
pub fn scope<'env, F, T>(f: F) -> T
where
    F: for<'scope> FnOnce(&'scope Scope<'scope, 'env>) -> T,
{
    open_scope(Style::Fiber, f)
}

pub(crate) fn open_scope<'env, F, T>(style: Style, f: F) -> T
where
    F: for<'scope> FnOnce(&'scope Scope<'scope, 'env>) -> T,
{
    let region = Region::open_nested();
    let data = Arc::new(Data {
        running: AtomicUsize::new(1),
        panicked: AtomicUsize::new(0),
        all_ended: Completion::new(),
        inheritance: region.as_ref().map(Region::inheritance),
        style,
    });
    let scope = Scope { data: Arc::clone(&data), scope: PhantomData, env: PhantomData };
    let result = catch_unwind(AssertUnwindSafe(|| f(&scope)));
    data.leave();
    // Also when `f` panicked: the fibers borrow from frames that the panic is about to unwind.
    data.all_ended.wait(WaitKind::Join, 0);
    match result {
        Err(payload) => resume_unwind(payload),
        Ok(_) if data.panicked.load(Ordering::Relaxed) > 0 => panic!("a scoped fiber panicked"),
        Ok(value) => value,
    }
}

impl<'scope> Scope<'scope, '_> {
    /// Starts a fiber that may borrow what outlives the scope.
    ///
    /// # Blocking
    /// Never.
    pub fn spawn<F, T>(&'scope self, f: F) -> ScopedJoinHandle<'scope, T>
    where
        F: FnOnce() -> T + Send + 'scope,
        T: Send + 'scope,
    {
        Builder::new().spawn_scoped(self, f)
    }
}

impl Builder {
    /// Like [`Scope::spawn`], with this builder's settings.
    ///
    /// ```
    /// let mut number = 1;
    /// squall_fiber::scope(|scope| {
    ///     squall_fiber::Builder::new().name("doubler").spawn_scoped(scope, || number *= 2);
    /// });
    /// assert_eq!(number, 2);
    /// ```
    ///
    /// # Blocking
    /// Never.
    pub fn spawn_scoped<'scope, F, T>(
        self,
        scope: &'scope Scope<'scope, '_>,
        f: F,
    ) -> ScopedJoinHandle<'scope, T>
    where
        F: FnOnce() -> T + Send + 'scope,
        T: Send + 'scope,
    {
        scope.start(self, scope.data.style, f)
    }
}

impl<'scope> Scope<'scope, '_> {
    pub(crate) fn start<T: Send + 'scope>(
        &'scope self,
        builder: Builder,
        style: Style,
        f: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        let identity = (style == Style::Thread).then(Identity::new);
        let own = identity.clone();
        let f = move || match own {
            Some(own) => own.publish_during(f),
            None => f(),
        };
        self.data.running.fetch_add(1, Ordering::Relaxed);
        let result = Arc::new(crate::lock::Lock::new(None));
        let (data, writer) = (Arc::clone(&self.data), Arc::clone(&result));
        let entry: Box<dyn FnOnce() + Send + 'scope> = Box::new(move || {
            let outcome = catch_unwind(AssertUnwindSafe(|| match &data.inheritance {
                Some(inheritance) => inheritance.apply(f),
                None => f(),
            }));
            if outcome.is_err() {
                data.panicked.fetch_add(1, Ordering::Relaxed);
            }
            *writer.lock() = Some(outcome);
            // The result may borrow too, so an unwanted one is dropped before the scope ends.
            drop(writer);
            data.leave();
        });
        // SAFETY: only the lifetime changes. `scope` neither returns nor unwinds before this
        // closure calls `leave`, after its last use of a borrow.
        let entry: Box<dyn FnOnce() + Send> = unsafe { core::mem::transmute(entry) };
        let fiber = Fiber(scheduler::spawn_here(builder, Task::new(entry)));
        ScopedJoinHandle {
            fiber,
            identity,
            result,
            data: Arc::clone(&self.data),
            scope: PhantomData,
        }
    }
}

/// Owns the right to a scoped fiber's result.
pub struct ScopedJoinHandle<'scope, T> {
    fiber: Fiber,
    identity: Option<Arc<Identity>>,
    result: Arc<crate::lock::Lock<Option<thread::Result<T>>>>,
    data: Arc<Data>,
    scope: PhantomData<&'scope ()>,
}

impl_debug!(<T> ScopedJoinHandle<'_, T>, |this| fiber: this.fiber);

impl<T> ScopedJoinHandle<'_, T> {
    /// As [`ScopedJoinHandle::join`], for at most `timeout`. Unlike that, it can be interrupted.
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

    /// Whether the fiber has ended, so that [`ScopedJoinHandle::join`] would not wait.
    pub fn is_finished(&self) -> bool {
        self.fiber.0.completion.is_done()
    }

    /// As [`Fiber::cancel`]. The scope still waits for the fiber to end.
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
    /// Unless [`crate::thread`] has opened the scope or spawned the fiber.
    ///
    /// # Blocking
    /// Suspends the calling fiber or blocks the thread until the fiber has started.
    #[track_caller]
    pub fn thread(&self) -> &Thread {
        Identity::thread_of(self.identity.as_deref())
    }

    /// Waits for the fiber to end.
    ///
    /// # Errors
    /// The payload of the panic that ended it; the scope then does not panic for it.
    ///
    /// # Blocking
    /// Suspends the calling fiber; outside a fiber, blocks the thread.
    pub fn join(self) -> thread::Result<T> {
        self.fiber.0.join();
        let result = self.result.lock().take().expect("a fiber that has ended has left its result");
        if result.is_err() {
            self.data.panicked.fetch_sub(1, Ordering::Relaxed);
        }
        result
    }
}
