//! `std::thread`'s signatures on fibers: replace `use std::thread` by `use squall::thread`.
//!
//! ```
//! use squall::thread;
//!
//! let builder = thread::Builder::new().name("adder".into()).stack_size(1 << 20);
//! let adder = builder.spawn(|| thread::current().name().map(str::to_owned))?;
//! assert_eq!(adder.join().unwrap().as_deref(), Some("adder"));
//! # Ok::<(), std::io::Error>(())
//! ```

pub use crate::{JoinHandle, Scope, ScopedJoinHandle, scope, spawn};
// These work in a fiber as they are.
pub use std::thread::{
    Result, Thread, ThreadId, available_parallelism, current, panicking, park, park_timeout, sleep,
    yield_now,
};

use std::io;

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
        Ok(self.0.spawn(f))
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
        Ok(self.0.spawn_scoped(scope, f))
    }
}
