//! Ends the library's threads when the program's fibers have ended, so that the process is
//! single-threaded again. For the monitor, `pthread_create`, `unshare` and `setns`.

use crate::report::Reason;
use crate::thread::Thread;
use crate::{carrier, monitor, runtime};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use squall_fiber::rest;
use std::time::{Duration, Instant};

/// The time without a fiber after which the threads end by themselves. Restarts are then rare.
const IDLE_TIME: Duration = Duration::from_millis(250);

/// The threads inside [`with_workers`].
static CREATING: AtomicU32 = AtomicU32::new(0);
static CREATED: AtomicU64 = AtomicU64::new(0);

/// Calls `create` while the workers run. They keep running for a fiber that it lists.
pub(crate) fn with_workers<R>(create: impl FnOnce() -> R) -> Result<R, Reason> {
    CREATED.fetch_add(1, Ordering::Relaxed);
    CREATING.fetch_add(1, Ordering::SeqCst);
    let restart = || runtime::with_worker_mask(rest::end).map(|()| _ = monitor::kernel_thread());
    let started = if rest::is_gated() { restart() } else { Ok(()) };
    let result = started.map(|()| create()).map_err(|_| Reason::NoWorkers);
    CREATING.fetch_sub(1, Ordering::SeqCst);
    result
}

/// In this order, because a creator lists its fiber before it stops counting.
fn is_idle() -> bool {
    CREATING.load(Ordering::SeqCst) == 0 && Thread::find(|_| true).is_none()
}

/// Ends the threads if no fiber is left. Returns whether they have ended or are about to.
pub(crate) fn begin() -> bool {
    let is_on = runtime::get().is_some() && rest::begin(is_idle);
    if is_on {
        carrier::dismiss_spares();
    }
    is_on
}

/// The monitor's record of how long no fiber has lived.
#[derive(Default)]
pub(crate) struct IdleTimer {
    created: u64,
    since: Option<Instant>,
}

impl IdleTimer {
    pub(crate) fn check(&mut self) {
        let created = CREATED.load(Ordering::Relaxed);
        if core::mem::replace(&mut self.created, created) != created || !is_idle() {
            self.since = None;
        } else if self.since.get_or_insert_with(Instant::now).elapsed() >= IDLE_TIME {
            begin();
        }
    }
}
