//! `std::thread` on fibers. `squall::thread` exports it.
//!
//! Its fibers differ in one way: each creates its [`Thread`] when it starts, and hands it to its
//! join handle. That would add half to the cost of any other spawn.

use crate::completion::Completion;
use crate::fiber::WaitKind;
use crate::handle::JoinHandle;
use crate::scope::{Scope, ScopedJoinHandle, open_scope};
use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};

/// Whether a fiber's handle can return its [`Thread`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Fiber,
    Thread,
}

/// Carries a fiber's [`Thread`] to its handle.
pub(crate) struct Identity {
    thread: OnceLock<Thread>,
    is_known: Completion,
}

impl Identity {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { thread: OnceLock::new(), is_known: Completion::new() })
    }

    /// Called by the fiber, with its code.
    pub(crate) fn publish_during<T>(&self, f: impl FnOnce() -> T) -> T {
        let thread = self.thread.get_or_init(thread::current);
        self.is_known.set();
        let _unparking = crate::current().map(|fiber| fiber.also_unpark(thread.clone()));
        f()
    }

    #[track_caller]
    pub(crate) fn thread_of(identity: Option<&Self>) -> &Thread {
        let identity = identity.expect(
            "only a fiber that `squall::thread` has spawned has a `Thread`: use that module, or \
             `fiber().unpark()` with `squall::park`",
        );
        identity.is_known.wait(WaitKind::Once, core::ptr::from_ref(identity) as u64);
        identity.thread.get().expect("it is set before the completion")
    }
}

/// Starts a fiber whose handle has [`JoinHandle::thread`].
///
/// # Panics
/// As [`crate::Builder::spawn`].
///
/// # Blocking
/// Never.
pub fn spawn<F, T>(f: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    // SAFETY: nothing is borrowed.
    unsafe { Builder::new().start(f) }
}

/// As [`crate::scope()`], with fibers whose handles have [`ScopedJoinHandle::thread`].
///
/// # Panics
/// As [`crate::scope()`].
///
/// # Blocking
/// As [`crate::scope()`].
pub fn scope<'env, F, T>(f: F) -> T
where
    F: for<'scope> FnOnce(&'scope Scope<'scope, 'env>) -> T,
{
    open_scope(Style::Thread, f)
}

/// [`crate::Builder`] with the methods and argument types of `std::thread::Builder`.
#[derive(Debug, Default)]
pub struct Builder(crate::Builder);

impl Builder {
    /// Starts with the defaults of [`crate::Builder::new`].
    pub fn new() -> Self {
        Self::default()
    }

    /// Names the fiber, as [`crate::Builder::name`] does.
    pub fn name(self, name: String) -> Self {
        Self(self.0.name(name))
    }

    /// Sets the stack's size in bytes, as [`crate::Builder::stack_bytes`] does.
    pub fn stack_size(self, bytes: usize) -> Self {
        Self(self.0.stack_bytes(bytes))
    }

    /// Starts the fiber.
    ///
    /// # Errors
    /// None. The result has std's type.
    ///
    /// # Panics
    /// As [`crate::Builder::spawn`].
    ///
    /// # Blocking
    /// Never.
    pub fn spawn<F, T>(self, f: F) -> io::Result<JoinHandle<T>>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // SAFETY: nothing is borrowed.
        Ok(unsafe { self.start(f) })
    }

    /// Starts a fiber that may borrow from outside the scope.
    ///
    /// # Errors
    /// None. The result has std's type.
    ///
    /// # Panics
    /// As [`crate::Builder::spawn`].
    ///
    /// # Blocking
    /// Never.
    pub fn spawn_scoped<'scope, F, T>(
        self,
        scope: &'scope Scope<'scope, '_>,
        f: F,
    ) -> io::Result<ScopedJoinHandle<'scope, T>>
    where
        F: FnOnce() -> T + Send + 'scope,
        T: Send + 'scope,
    {
        Ok(scope.start(self.0, Style::Thread, f))
    }

    /// As [`Builder::spawn`], without limits on lifetimes.
    ///
    /// # Safety
    /// The fiber is joined before anything that `f` or its result borrows ends.
    ///
    /// # Errors
    /// None. The result has std's type.
    ///
    /// # Panics
    /// As [`crate::Builder::spawn`].
    ///
    /// # Blocking
    /// Never.
    pub unsafe fn spawn_unchecked<F, T>(self, f: F) -> io::Result<JoinHandle<T>>
    where
        F: FnOnce() -> T + Send,
        T: Send,
    {
        // SAFETY: by the contract.
        Ok(unsafe { self.start(f) })
    }

    /// # Safety
    /// As for [`Builder::spawn_unchecked`].
    unsafe fn start<T: Send>(self, f: impl FnOnce() -> T + Send) -> JoinHandle<T> {
        let identity = Identity::new();
        let own = Arc::clone(&identity);
        // SAFETY: by the contract.
        unsafe { self.0.spawn_unchecked(move || own.publish_during(f)) }.with_identity(identity)
    }
}
