//! Groups: scopes that end as one. This file has the API and decides a group's outcome.
//!
//! A group is a region of its owner (`region.rs`), a roster of members that inherit the region
//! (`roster.rs`), and a place for the first error. It keeps nothing of a member that has ended.

mod first_ok;
mod results;
mod roster;

pub use first_ok::{AllFailed, first_ok};
pub use results::{JoinSet, Member};

use crate::entry::in_a_fiber;
use crate::handle::Builder;
use crate::interrupt::{earliest, with_deadline_if_any};
use crate::lock::Lock;
use crate::region::Region;
use crate::scheduler::Scheduler;
use crate::sync::{WaitError, WaitLimit};
use crate::token::CancellationToken;
use core::marker::PhantomData;
use core::panic::AssertUnwindSafe;
use core::ptr::NonNull;
use results::{Promise, Results};
use roster::{Job, Roster};
use std::panic::{catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Calls `body` with a group of fibers that ends as one, and waits for all its members.
///
/// - Members may borrow from the caller, and may spawn more members.
/// - The first error or panic, of a member or of `body`, cancels the members and `body`.
/// - The caller's cancellation and deadline reach the members, and their groups and scopes.
/// - The group's cancellation ends with the group: the caller can then wait again.
///
/// Nothing interrupts a plain thread, so there `body` runs in a new fiber.
///
/// ```
/// use std::io;
/// use std::time::Duration;
///
/// let (left, right) = ("20", "22");
/// let sum = squall_fiber::group(|group| {
///     let left = group.spawn(|| left.parse::<i32>().map_err(io::Error::other));
///     let right = group.spawn(|| right.parse::<i32>().map_err(io::Error::other));
///     Ok(left.join()? + right.join()?)
/// });
/// assert_eq!(sum.unwrap(), 42);
///
/// let failed = squall_fiber::group(|group| {
///     group.spawn(|| Ok(squall_fiber::try_sleep(Duration::MAX)?));
///     group.spawn(|| Err::<(), _>(io::Error::other("no route")));
///     Ok(())
/// });
/// assert_eq!(failed.unwrap_err().to_string(), "no route");
/// ```
///
/// A member cannot borrow what `body` owns, because it may outlive that:
///
/// ```compile_fail,E0373
/// let _ = squall_fiber::group(|group| {
///     let local = 1;
///     group.spawn(|| Ok::<_, ()>(local + 1));
///     Ok(())
/// });
/// ```
///
/// # Errors
/// The first error. Later ones are dropped: the cancellation has caused most of them.
///
/// # Panics
/// With the payload of the first panic, after all members have ended.
///
/// # Blocking
/// Suspends the fiber or blocks the thread until all members have ended.
pub fn group<'env, F, T, E>(body: F) -> Result<T, E>
where
    F: for<'scope> FnOnce(&'scope Group<'scope, 'env, E>) -> Result<T, E> + Send,
    T: Send,
    E: Send + 'env,
{
    GroupBuilder::new().run(body)
}

/// Calls `body` with a [`group`] whose members fail alone, such as the connections of a server.
///
/// A member's error goes to `on_error`, which runs in that member. Its panic is printed, as that of
/// a thread. Neither affects the others. The body's error or panic still ends the group. Errors
/// after the group's cancellation are dropped.
///
/// ```
/// use std::sync::Mutex;
///
/// let errors = Mutex::new(Vec::new());
/// let on_error = |error: std::io::Error| errors.lock().unwrap().push(error.to_string());
/// let values = squall_fiber::supervise(on_error, |group| {
///     let members = group.join_set();
///     members.spawn(|| Err(std::io::Error::other("no route")));
///     members.spawn(|| panic!("a bug"));
///     members.spawn(|| Ok(42));
///     Ok(members.join_all()?)
/// });
/// assert_eq!(values.unwrap(), [42]);
/// assert_eq!(errors.into_inner().unwrap(), ["no route"]);
/// ```
///
/// # Errors
/// The error of `body`.
///
/// # Panics
/// With the panic of `body`, after all members have ended.
///
/// # Blocking
/// As [`group`].
pub fn supervise<'env, F, T, E>(on_error: impl Fn(E) + Sync, body: F) -> Result<T, E>
where
    F: for<'scope> FnOnce(&'scope Group<'scope, 'env, E>) -> Result<T, E> + Send,
    T: Send,
    E: Send + 'env,
{
    GroupBuilder::new().supervise(on_error, body)
}

/// Configures a [`group`].
///
/// ```
/// use squall_fiber::{CancellationToken, GroupBuilder, Interrupt};
/// use std::time::Duration;
///
/// let stop = CancellationToken::new();
/// let builder = GroupBuilder::new().limit(2).token(&stop).timeout(Duration::from_millis(10));
/// let outcome = builder.run(|group| {
///     for _ in 0..10 {
///         group.spawn(|| squall_fiber::try_sleep(Duration::MAX));
///     }
///     Ok(())
/// });
/// assert_eq!(outcome, Err(Interrupt::DeadlineExceeded));
/// ```
#[derive(Debug, Clone, Default)]
#[must_use = "a builder does nothing until it runs"]
pub struct GroupBuilder {
    running_max: Option<usize>,
    token: Option<CancellationToken>,
    timeout: Option<Duration>,
    deadline: Option<Instant>,
    for_threads: Option<&'static Scheduler>,
}

impl GroupBuilder {
    /// Starts with no limit, token or deadline.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets at most `members` run at a time; see [`Group::spawn`]. The body does not count.
    ///
    /// # Panics
    /// If `members` is 0.
    #[track_caller]
    pub fn limit(mut self, members: usize) -> Self {
        assert!(members > 0, "a group with a limit of 0 members could run none");
        self.running_max = Some(members);
        self
    }

    /// Lets `token` cancel the group. The group never cancels `token`.
    pub fn token(mut self, token: &CancellationToken) -> Self {
        self.token = Some(token.clone());
        self
    }

    /// Gives the body and the members a deadline, `timeout` after the group's start.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Gives the body and the members a deadline, as [`crate::with_deadline_at`] does.
    pub fn deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// As [`group`], with this builder's settings.
    ///
    /// # Errors
    /// As [`group`].
    ///
    /// # Panics
    /// As [`group`].
    ///
    /// # Blocking
    /// As [`group`].
    pub fn run<'env, F, T, E>(self, body: F) -> Result<T, E>
    where
        F: for<'scope> FnOnce(&'scope Group<'scope, 'env, E>) -> Result<T, E> + Send,
        T: Send,
        E: Send + 'env,
    {
        self.run_with(None, body)
    }

    /// As [`supervise`], with this builder's settings.
    ///
    /// # Errors
    /// As [`supervise`].
    ///
    /// # Panics
    /// As [`supervise`].
    ///
    /// # Blocking
    /// As [`group`].
    pub fn supervise<'env, F, T, E>(self, on_error: impl Fn(E) + Sync, body: F) -> Result<T, E>
    where
        F: for<'scope> FnOnce(&'scope Group<'scope, 'env, E>) -> Result<T, E> + Send,
        T: Send,
        E: Send + 'env,
    {
        let on_error: &(dyn Fn(E) + Sync + '_) = &on_error;
        // SAFETY: only the lifetime changes. All members end before `run_with` returns or unwinds.
        let on_error = unsafe { core::mem::transmute::<&_, NonNull<dyn Fn(E) + Sync>>(on_error) };
        self.run_with(Some(ErrorHandler(on_error)), body)
    }

    fn run_with<'env, F, T, E>(self, on_error: Option<ErrorHandler<E>>, body: F) -> Result<T, E>
    where
        F: for<'scope> FnOnce(&'scope Group<'scope, 'env, E>) -> Result<T, E> + Send,
        T: Send,
        E: Send + 'env,
    {
        in_a_fiber(|| {
            let OpenGroup { shared, region } = self.open_with(on_error);
            let group = Group::new(Arc::clone(&shared));
            let roster = &shared.roster;
            let outcome = roster.catch(|| {
                with_deadline_if_any(roster.deadline(), || body(&group))
                    .inspect_err(|_| group.cancel())
            });
            // Also after a panic: the members borrow from frames that it is about to unwind.
            OpenGroup { shared, region }.close().unwrap_or_else(|panic| resume_unwind(panic))?;
            outcome.expect("`close` has returned the body's panic")
        })
    }

    /// Starts a group without a closure, for the C interface.
    #[doc(hidden)]
    pub fn open<E>(self) -> OpenGroup<E> {
        self.open_with(None)
    }

    fn open_with<E>(self, on_error: Option<ErrorHandler<E>>) -> OpenGroup<E> {
        let region = Region::open(self.token.as_ref());
        let mut inheritance = region.inheritance();
        let timeout = self.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        inheritance.deadline = earliest(inheritance.deadline, earliest(timeout, self.deadline));
        let running_max = self.running_max.unwrap_or(usize::MAX);
        let roster = Roster::new(inheritance, running_max, self.for_threads);
        let shared = Arc::new(Shared { roster, first_error: Lock::new(None), on_error });
        OpenGroup { shared, region }
    }

    /// Replaces the default scheduler for members that plain threads spawn. `hook/c` has its own.
    #[doc(hidden)]
    pub fn scheduler_for_threads(mut self, scheduler: &'static Scheduler) -> Self {
        self.for_threads = Some(scheduler);
        self
    }
}

/// A group whose body is whatever its owner does until [`OpenGroup::close`]. The builder's deadline
/// applies to the members only. Groups, shields and deadlines of one fiber must nest.
#[doc(hidden)]
pub struct OpenGroup<E> {
    shared: Arc<Shared<E>>,
    region: Region,
}

impl<E> OpenGroup<E> {
    /// Returns a handle that any thread may use.
    pub fn group(&self) -> Group<'static, 'static, E> {
        Group::new(Arc::clone(&self.shared))
    }

    /// Whether the owner has closed the groups that it opened after this one.
    pub fn is_innermost(&self) -> bool {
        self.region.is_innermost()
    }

    /// Waits for all members. Returns the first panic, or else the first error.
    pub fn close(self) -> std::thread::Result<Result<(), E>> {
        let panic = self.shared.roster.wait_for_all();
        drop(self.region);
        // For the holders of the group's token and handles.
        self.shared.roster.stop();
        let error = self.shared.first_error.lock().take();
        panic.map_or(Ok(error.map_or(Ok(()), Err)), Err)
    }
}

struct Shared<E> {
    roster: Arc<Roster>,
    /// The error of the member that has stopped the group.
    first_error: Lock<Option<E>>,
    /// Set if the members fail alone.
    on_error: Option<ErrorHandler<E>>,
}

/// The function of [`supervise`]. It is valid while a member runs.
struct ErrorHandler<E>(NonNull<dyn Fn(E) + Sync>);

// SAFETY: it stands for a shared reference to a function that is `Sync`.
unsafe impl<E> Send for ErrorHandler<E> {}
// SAFETY: as above.
unsafe impl<E> Sync for ErrorHandler<E> {}

impl<E: Send> Shared<E> {
    /// Wraps a member's code so that it reports its outcome.
    ///
    /// # Safety
    /// What `f`, `T` and `E` borrow outlives the group, and the job goes to the group's roster.
    unsafe fn job<T: Send>(
        self: &Arc<Self>,
        results: &Arc<Results<T>>,
        f: impl FnOnce() -> Result<T, E> + Send,
    ) -> Job {
        let (group, promise) = (Arc::clone(self), results.promise());
        let job: Box<dyn FnOnce() + Send + '_> = Box::new(move || match &group.on_error {
            None => group.run_as_one(promise, f),
            Some(on_error) => group.run_alone(on_error, promise, f),
        });
        // SAFETY: only the lifetime changes. The roster drops each job before the group ends.
        unsafe { core::mem::transmute(job) }
    }

    /// A broken promise drops last: its waiter must not fail the group before the cause does.
    fn run_as_one<T>(&self, promise: Promise<T>, f: impl FnOnce() -> Result<T, E>) {
        match self.roster.catch(|| run_member(f)) {
            Some(Ok(value)) => promise.keep(value),
            Some(Err(error)) if self.roster.stop() => *self.first_error.lock() = Some(error),
            Some(Err(_)) | None => {}
        }
    }

    fn run_alone<T>(
        &self,
        on_error: &ErrorHandler<E>,
        promise: Promise<T>,
        f: impl FnOnce() -> Result<T, E>,
    ) {
        let is_cancelled = || self.roster.token().is_cancelled();
        // SAFETY: the caller is a member.
        let handle = |error| (!is_cancelled()).then(|| unsafe { on_error.0.as_ref() }(error));
        match catch_unwind(AssertUnwindSafe(|| run_member(f).map_err(handle))) {
            Ok(Ok(value)) => promise.keep(value),
            _ if is_cancelled() => {}
            _ => promise.withdraw(),
        }
    }
}

/// The simulation knows this frame, and preempts what runs above it. Without it a member's code
/// could be inlined into the runtime's.
#[inline(never)]
fn run_member<R>(f: impl FnOnce() -> R) -> R {
    // A tail call would remove the frame.
    core::hint::black_box(f())
}

/// Spawns fibers that end before [`group`] returns. They and the body fail with errors of type `E`.
pub struct Group<'scope, 'env: 'scope, E> {
    shared: Arc<Shared<E>>,
    /// Both lifetimes are invariant, as in std: otherwise a borrow could end too early.
    scope: PhantomData<&'scope mut &'scope ()>,
    env: PhantomData<&'env mut &'env ()>,
}

impl_debug!(<E> Group<'_, '_, E>, |this| running: this.running());

impl<E> Group<'_, '_, E> {
    fn new(shared: Arc<Shared<E>>) -> Self {
        Self { shared, scope: PhantomData, env: PhantomData }
    }

    /// Cancels the members and the body, because the rest of their work is not needed. From now on
    /// the members' errors are dropped, and [`group`] returns what the body returns.
    ///
    /// # Blocking
    /// Never.
    pub fn cancel(&self) {
        self.shared.roster.stop();
    }

    /// Returns a token that is cancelled when the group is cancelled or has ended. It lets threads
    /// and detached fibers stop with the group, or cancel it. A deadline does not cancel it.
    pub fn token(&self) -> &CancellationToken {
        self.shared.roster.token()
    }

    /// Waits until no member runs, for at most `timeout`: a grace period before [`Group::cancel`].
    ///
    /// # Errors
    /// Why the wait ended while members ran.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread. A member that calls it waits for itself.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<(), WaitError> {
        self.shared.roster.wait(WaitLimit::at_most(timeout), || (self.running() == 0).then_some(()))
    }

    /// Counts the members that have started and not ended.
    pub fn running(&self) -> usize {
        self.shared.roster.running()
    }
}

impl<'scope, E: Send + 'scope> Group<'scope, '_, E> {
    /// Starts a member. If `f` fails or panics, the group fails, except in [`supervise`]. After
    /// that, and after [`Group::cancel`], no member starts: `f` is dropped.
    ///
    /// # Blocking
    /// At the [limit](GroupBuilder::limit), the body waits until a member ends. A member never
    /// waits: the group queues `f`. So members that join queued members can deadlock.
    pub fn spawn<F, T>(&self, f: F) -> Member<'scope, T>
    where
        F: FnOnce() -> Result<T, E> + Send + 'scope,
        T: Send + 'scope,
    {
        Builder::new().spawn_member(self, f)
    }

    /// As [`Group::spawn`], unless the group is at its limit.
    ///
    /// # Errors
    /// Returns `f` at the limit.
    ///
    /// # Blocking
    /// Never.
    pub fn try_spawn<F, T>(&self, f: F) -> Result<Member<'scope, T>, F>
    where
        F: FnOnce() -> Result<T, E> + Send + 'scope,
        T: Send + 'scope,
    {
        let Some(seat) = self.shared.roster.try_seat() else { return Err(f) };
        let results = Results::new();
        // SAFETY: `'scope` outlives the group.
        seat.start(Builder::new(), unsafe { self.shared.job(&results, f) });
        Ok(Member::new(results))
    }

    /// Creates an empty set of members, whose values arrive as they finish.
    ///
    /// ```
    /// let sum = squall_fiber::group(|group| {
    ///     let squares = group.join_set();
    ///     (1..=3).for_each(|n| squares.spawn(move || Ok(n * n)));
    ///     let mut sum = 0;
    ///     while let Some(square) = squares.join_next()? {
    ///         sum += square;
    ///     }
    ///     std::io::Result::Ok(sum)
    /// });
    /// assert_eq!(sum.unwrap(), 14);
    /// ```
    pub fn join_set<T: Send + 'scope>(&self) -> JoinSet<'scope, T, E> {
        // SAFETY: it is this group's `'scope`.
        unsafe { JoinSet::new(Arc::clone(&self.shared)) }
    }
}

impl Builder {
    /// Like [`Group::spawn`], with this builder's settings.
    ///
    /// # Blocking
    /// As [`Group::spawn`].
    pub fn spawn_member<'scope, F, T, E>(
        self,
        group: &Group<'scope, '_, E>,
        f: F,
    ) -> Member<'scope, T>
    where
        F: FnOnce() -> Result<T, E> + Send + 'scope,
        T: Send + 'scope,
        E: Send + 'scope,
    {
        let results = Results::new();
        // SAFETY: `'scope` outlives the group.
        group.shared.roster.admit(self, unsafe { group.shared.job(&results, f) });
        Member::new(results)
    }
}
