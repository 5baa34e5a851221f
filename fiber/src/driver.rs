//! How an idle worker waits: on a futex here, in epoll with `squall-iomanager`.

use crate::{Current, sys};
use core::any::Any;
use core::sync::atomic::{AtomicU32, Ordering};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Waits on behalf of one worker. That worker's thread may change.
pub trait Driver: Send + Any {
    /// Waits for [`Unpark::unpark`], an event or `timeout`, and wakes the fibers whose events
    /// arrived. `Some(ZERO)` does not wait; `None` has no limit. May return early.
    ///
    /// # Blocking
    /// Blocks the worker's thread.
    fn poll(&mut self, timeout: Option<Duration>);

    /// Returns a handle that ends a `poll` from another thread.
    fn unparker(&self) -> Arc<dyn Unpark>;

    /// Lets a fiber downcast its worker's driver.
    fn as_any(&self) -> &dyn Any;

    /// Whether a poll can find events. False if only `unpark` can end it.
    fn has_events(&self) -> bool;

    /// Releases resources after the worker's last `poll`.
    fn close(&mut self);

    /// Releases what belongs to the worker's thread. Unless [`Driver::close`] follows, another
    /// thread continues with this driver. If a fiber keeps the thread, its successor makes this
    /// call.
    fn leave_thread(&mut self) {}

    /// Reads the clock of the worker's timers. A simulation has its own.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Returns the clocks of the fibers that have an extension, if they differ from
    /// [`Driver::now`]. Called once.
    #[doc(hidden)]
    fn program_clocks(&self) -> Option<&'static dyn ProgramClocks> {
        None
    }

    /// Whether [`Driver::pick`] replaces first-in, first-out order. Called once.
    fn picks(&self) -> bool {
        false
    }

    /// Returns the index of the next fiber among `runnable` (at least 1). For simulations.
    fn pick(&mut self, runnable: usize) -> usize {
        let _ = runnable;
        0
    }
}

/// The clocks of simulated programs. Each deadline of a wait is on the clock of its program.
#[doc(hidden)]
pub trait ProgramClocks: Sync {
    /// Converts a deadline to the clock of [`Driver::now`].
    fn true_time(&self, current: Current<'_>, deadline: Instant) -> Instant;

    /// Runs after a timeout, and suspends the fiber while its program is paused.
    fn hold_if_paused(&self, current: Current<'_>);
}

/// Ends a [`Driver::poll`], also one that is about to begin.
pub trait Unpark: Send + Sync {
    /// Ends the current or next poll.
    fn unpark(&self);
}

/// The driver of a scheduler without I/O: a futex.
#[derive(Debug, Default)]
pub(crate) struct ThreadDriver {
    word: Arc<Word>,
}

#[derive(Debug, Default)]
struct Word(AtomicU32);

const EMPTY: u32 = 0;
const NOTIFIED: u32 = 1;

impl Driver for ThreadDriver {
    fn poll(&mut self, timeout: Option<Duration>) {
        let word = &self.word.0;
        if word.swap(EMPTY, Ordering::Acquire) == EMPTY && timeout != Some(Duration::ZERO) {
            sys::futex_wait(word, EMPTY, timeout);
            word.store(EMPTY, Ordering::Release);
        }
    }

    fn unparker(&self) -> Arc<dyn Unpark> {
        Arc::<Word>::clone(&self.word)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn has_events(&self) -> bool {
        false
    }

    fn close(&mut self) {}
}

impl Unpark for Word {
    fn unpark(&self) {
        self.0.store(NOTIFIED, Ordering::Release);
        sys::futex_wake(&self.0, 1);
    }
}

/// Whether the caller is a fiber of a simulation. A thread that it started would be a fiber too.
pub(crate) fn is_simulated() -> bool {
    crate::in_fiber() && crate::context::with_scheduler(|it| it.is_some_and(|it| it.is_simulated()))
}

/// Fails in a simulation, where the runtime cannot start threads of its own.
pub(crate) fn require_real_threads() -> io::Result<()> {
    const MESSAGE: &str = "a simulated program has no real threads: use `spawn`";
    if is_simulated() { Err(io::Error::new(io::ErrorKind::Unsupported, MESSAGE)) } else { Ok(()) }
}

impl Current<'_> {
    /// Whether a simulation may make the fiber wait here, between any two instructions. The result
    /// covers the runtime's locks only with debug assertions.
    #[doc(hidden)]
    pub fn is_preemptible(self) -> bool {
        self.has_private_tls()
            && self.inner().state.is_running()
            && !crate::lock::is_held()
            && !std::thread::panicking()
            && self.may_suspend()
    }
}
