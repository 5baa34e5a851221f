//! One-time initialisation.

use super::shim::{AtomicU32, Ordering, SpinLock, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake_all};
use crate::fiber::WaitKind;
use core::cell::UnsafeCell;
use core::convert::Infallible;
use core::fmt;

/// Not started, or the last attempt has failed.
const NEW: u32 = 0;
const RUNNING: u32 = 1;
const DONE: u32 = 2;

/// Runs an initialisation once. After a panic the next caller retries, as with std's `OnceLock`.
///
/// ```
/// use squall_fiber::sync::Once;
///
/// static START: Once = Once::new();
/// START.call_once(|| println!("only one of all fibers prints this"));
/// assert!(START.is_completed());
/// ```
pub struct Once {
    /// Changes only under the lock. `DONE` is final.
    state: AtomicU32,
    queue: SpinLock<Queue<()>>,
}

impl Once {
    constructor! {
        /// Creates one that has not run.
        pub fn new() -> Self {
            Self { state: AtomicU32::new(NEW), queue: SpinLock::new(Queue::new()) }
        }
    }

    /// Whether the initialisation has run. If so, its writes are visible to the caller.
    #[inline]
    pub fn is_completed(&self) -> bool {
        self.state.load(Ordering::Acquire) == DONE
    }

    /// Runs `f` unless an initialisation has completed. One has when this returns.
    ///
    /// # Panics
    /// When `f` does.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread, uninterruptibly, while another caller initialises.
    /// A recursive call deadlocks.
    #[inline]
    pub fn call_once(&self, f: impl FnOnce()) {
        if !self.is_completed() {
            let Ok(()) = self.run(|| {
                f();
                Ok::<(), Infallible>(())
            });
        }
    }

    /// After an error the next caller retries.
    #[cold]
    fn run<E>(&self, f: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        loop {
            let queue = self.queue.lock();
            match self.state.load(Ordering::Acquire) {
                DONE => return Ok(()),
                NEW => {
                    self.state.store(RUNNING, Ordering::Relaxed);
                    drop(queue);
                    let mut attempt = Attempt { once: self, outcome: NEW };
                    let result = f();
                    if result.is_ok() {
                        attempt.outcome = DONE;
                    }
                    return result;
                }
                _ => {
                    let reason = (Reason::new(WaitKind::Once, self), WaitLimit::ENDLESS);
                    let _ = wait(&self.queue, queue, |queue| queue, (End::Back, ()), reason, || ());
                }
            }
        }
    }
}

impl Default for Once {
    fn default() -> Self {
        Self::new()
    }
}

impl_debug!(Once, |this| is_completed: this.is_completed());

/// Ends an initialisation, also on a panic, and wakes the waiters.
struct Attempt<'a> {
    once: &'a Once,
    outcome: u32,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let queue = self.once.queue.lock();
        self.once.state.store(self.outcome, Ordering::Release);
        // If a new attempt starts meanwhile, the woken waiters queue again.
        wake_all(&self.once.queue, queue, |queue| queue.grant(|()| ()));
    }
}

/// A value that is written once and read without a lock.
///
/// ```
/// use squall_fiber::sync::OnceCell;
///
/// static GREETING: OnceCell<String> = OnceCell::new();
/// assert_eq!(GREETING.get(), None);
/// assert_eq!(GREETING.get_or_init(|| "hello".to_owned()), "hello");
/// assert_eq!(GREETING.get_or_init(|| unreachable!()), "hello");
/// ```
pub struct OnceCell<T> {
    once: Once,
    /// `Some` if and only if `once` is completed.
    value: UnsafeCell<Option<T>>,
}

// SAFETY: the value may be written by one thread and dropped or taken by another.
unsafe impl<T: Send> Send for OnceCell<T> {}
// SAFETY: as above, and several threads get `&T`.
unsafe impl<T: Send + Sync> Sync for OnceCell<T> {}

impl<T> OnceCell<T> {
    constructor! {
        /// Creates an empty cell.
        pub fn new() -> Self {
            Self { once: Once::new(), value: UnsafeCell::new(None) }
        }
    }

    /// Returns the value, if set.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn get(&self) -> Option<&T> {
        // SAFETY: a completed cell has its value, which is not written while `self` is shared.
        self.once.is_completed().then(|| unsafe { (*self.value.get()).as_ref().unwrap_unchecked() })
    }

    /// Returns the value, if set.
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.value.get_mut().as_mut()
    }

    /// Returns the value. Calls `f` first if the cell is empty.
    ///
    /// # Panics
    /// When `f` does; then there is still no value.
    ///
    /// # Blocking
    /// As [`Once::call_once`].
    #[inline]
    pub fn get_or_init(&self, f: impl FnOnce() -> T) -> &T {
        let Ok(value) = self.get_or_try_init(|| Ok::<T, Infallible>(f()));
        value
    }

    /// Like [`OnceCell::get_or_init`], but `f` may fail.
    ///
    /// # Errors
    /// The error of `f`. The cell stays empty, and the next caller retries.
    ///
    /// # Panics
    /// As [`OnceCell::get_or_init`].
    ///
    /// # Blocking
    /// As [`Once::call_once`].
    #[inline]
    pub fn get_or_try_init<E>(&self, f: impl FnOnce() -> Result<T, E>) -> Result<&T, E> {
        if !self.once.is_completed() {
            self.once.run(|| {
                let value = f()?;
                // SAFETY: `run` admits one writer, and no reader before it is done.
                unsafe { *self.value.get() = Some(value) };
                Ok(())
            })?;
        }
        Ok(self.get().expect("the initialisation has succeeded"))
    }

    /// Writes the value.
    ///
    /// # Errors
    /// Returns `value` if the cell is set.
    ///
    /// # Blocking
    /// As [`Once::call_once`].
    pub fn set(&self, value: T) -> Result<(), T> {
        let mut value = Some(value);
        self.get_or_init(|| value.take().expect("an initialisation runs at most once"));
        value.map_or(Ok(()), Err)
    }

    /// Takes the value out.
    pub fn take(&mut self) -> Option<T> {
        core::mem::take(self).into_inner()
    }

    /// Unwraps the value, if set.
    pub fn into_inner(self) -> Option<T> {
        self.value.into_inner()
    }
}

impl<T> Default for OnceCell<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> From<T> for OnceCell<T> {
    fn from(value: T) -> Self {
        let cell = Self::new();
        // A new cell is empty.
        let _ = cell.set(value);
        cell
    }
}

impl<T: fmt::Debug> fmt::Debug for OnceCell<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_tuple("OnceCell");
        match self.get() {
            Some(value) => debug.field(value),
            None => debug.field(&format_args!("<empty>")),
        };
        debug.finish()
    }
}
