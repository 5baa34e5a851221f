//! The driver of a simulation's only worker: when idle, it jumps to the next event.

use crate::kernel::Kernel;
use core::any::Any;
use squall_fiber::{Driver, Unpark};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) struct SimDriver {
    pub(crate) kernel: Arc<Kernel>,
}

impl Driver for SimDriver {
    /// Advances time to the next timer or network event instead of sleeping.
    ///
    /// # Panics
    /// If every fiber waits and no event is scheduled.
    fn poll(&mut self, timeout: Option<Duration>) {
        let mut state = self.kernel.lock();
        if timeout != Some(Duration::ZERO) {
            let timer = timeout.map(|timeout| state.now + timeout.as_nanos() as u64);
            let Some(next) = timer.into_iter().chain(state.next_event_at()).min() else {
                let (seed, now) = (state.seed, Duration::from_nanos(state.now));
                drop(state);
                panic!(
                    "seed {seed}: every fiber waits, and nothing more will happen after {now:?}"
                );
            };
            if next > state.now {
                state.advance(next);
            }
        }
        state.run_due_events();
    }

    fn unparker(&self) -> Arc<dyn Unpark> {
        Arc::new(NoUnpark)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn has_events(&self) -> bool {
        true
    }

    fn close(&mut self) {}

    fn now(&self) -> Instant {
        let now = self.kernel.lock().now;
        self.kernel.instant(now)
    }

    fn picks(&self) -> bool {
        true
    }

    fn pick(&mut self, runnable: usize) -> usize {
        self.kernel.lock().pick(runnable)
    }
}

/// The worker never sleeps, so there is nothing to unpark.
struct NoUnpark;

impl Unpark for NoUnpark {
    fn unpark(&self) {}
}
