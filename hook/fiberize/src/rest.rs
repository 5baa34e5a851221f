//! Ends the library's threads when the program's fibers have ended, so that the process is
//! single-threaded again. For sysmon, `pthread_create`, `unshare` and `setns`.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use squall_fiber::rest;

use crate::report::Reason;
use crate::thread::Thread;
use crate::{carrier, runtime, sysmon};

/// The time without a fiber after which the threads end by themselves. Restarts are then rare.
const IDLE_TIME: Duration = Duration::from_millis(250);

/// The threads inside [`with_workers`].
static CREATING: AtomicU32 = AtomicU32::new(0);
/// Counts the calls of [`with_workers`], so that [`IdleTimer`] notices a short-lived fiber.
static CREATED: AtomicU64 = AtomicU64::new(0);

/// Calls `create` while the workers run. They keep running for a fiber that it lists.
pub(crate) fn with_workers<R>(create: impl FnOnce() -> R) -> Result<R, Reason> {
    CREATED.fetch_add(1, Ordering::Relaxed);
    CREATING.fetch_add(1, Ordering::SeqCst);
    let result = end_rest().map(|()| create());
    CREATING.fetch_sub(1, Ordering::SeqCst);
    result
}

fn end_rest() -> Result<(), Reason> {
    if rest::is_gated() {
        runtime::with_worker_mask(rest::end).map_err(|_| Reason::NoWorkers)?;
        // Waits until sysmon runs, for the same reason as the first start does.
        sysmon::kernel_thread();
    }
    Ok(())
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

/// Sysmon's record of how long no fiber has lived.
#[derive(Default)]
pub(crate) struct IdleTimer {
    /// `CREATED` at the last check.
    created: u64,
    since: Option<Instant>,
}

impl IdleTimer {
    pub(crate) fn check(&mut self) {
        let created = CREATED.load(Ordering::Relaxed);
        let has_created = created != self.created;
        self.created = created;
        if has_created || !is_idle() {
            self.since = None;
            return;
        }
        let since = self.since.get_or_insert_with(Instant::now);
        if since.elapsed() >= IDLE_TIME {
            begin();
        }
    }
}
