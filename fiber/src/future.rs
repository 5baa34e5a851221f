//! Lets a fiber wait for a future ([`block_on`]) and any executor await a [`JoinHandle`].

use crate::context::{with_current, with_last_worker};
use crate::fiber::{WaitKind, Wake, Waker};
use crate::handle::JoinHandle;
use crate::lock::Lock;
use crate::sys;
use core::future::{Future, IntoFuture};
use core::pin::{Pin, pin};
use core::sync::atomic::{AtomicU32, Ordering};
use core::task::{self, Context, Poll};
use std::sync::Arc;
use std::thread;

/// Runs a future to its end.
///
/// ```
/// let fibers: Vec<_> = (0..10).map(|n| squall_fiber::spawn(move || n * n)).collect();
/// let sum = squall_fiber::block_on(async {
///     let mut sum = 0;
///     for fiber in fibers {
///         sum += fiber.await.unwrap();
///     }
///     sum
/// });
/// assert_eq!(sum, 285);
/// ```
///
/// # Blocking
/// Suspends the fiber or blocks the thread. Nothing interrupts the wait.
pub fn block_on<F: IntoFuture>(future: F) -> F::Output {
    let mut future = pin!(future.into_future());
    let signal = Arc::new(Signal { state: AtomicU32::new(EMPTY), fiber: Lock::new(None) });
    let waker = task::Waker::from(Arc::clone(&signal));
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        signal.wait();
    }
}

const EMPTY: u32 = 0;
const NOTIFIED: u32 = 1;
/// The waiter sleeps or is about to. A fiber has stored its waker.
const SLEEPING: u32 = 2;

/// The wake-ups of one [`block_on`]. Not the park token, which the future's own code may consume.
struct Signal {
    state: AtomicU32,
    fiber: Lock<Option<Waker>>,
}

impl Signal {
    fn wait(&self) {
        // Acquires what was written before the wake-up.
        while self.state.swap(EMPTY, Ordering::Acquire) != NOTIFIED {
            let fall_asleep = || {
                self.state
                    .compare_exchange(EMPTY, SLEEPING, Ordering::AcqRel, Ordering::Relaxed)
                    .is_ok()
            };
            with_current(|current| match current {
                Some(current) if current.may_suspend() => {
                    let wait = current.begin_wait(WaitKind::Park, 0);
                    *self.fiber.lock() = Some(wait.waker());
                    if fall_asleep() {
                        wait.block(None);
                    } else {
                        wait.abandon();
                    }
                }
                _ => {
                    // Clears the waker of a wait from before the fiber began to panic.
                    *self.fiber.lock() = None;
                    if fall_asleep() {
                        sys::futex_wait(&self.state, SLEEPING, None);
                    }
                }
            });
        }
    }
}

impl std::task::Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(NOTIFIED, Ordering::AcqRel) != SLEEPING {
            return;
        }
        let fiber = self.fiber.lock().take();
        match fiber {
            Some(fiber) => drop(fiber.wake(Wake::Ready)),
            None => sys::futex_wake(&self.state, 1),
        }
    }
}

/// Ready when the fiber has ended, with what [`JoinHandle::join`] returns.
///
/// # Panics
/// When polled again after that.
impl<T> Future for JoinHandle<T> {
    type Output = thread::Result<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.fiber().0.completion.add_task(context.waker()) {
            return Poll::Pending;
        }
        // SAFETY: the fiber has ended, and the handle is borrowed mutably.
        Poll::Ready(
            unsafe { self.take_result() }
                .expect("a join handle is polled no more once it was ready"),
        )
    }
}

/// Wakes a task that awaits a fiber. The executor may take a lock that a fiber of this worker
/// holds, and the worker must not wait for it. So a new fiber makes the call.
pub(crate) fn wake_task(waker: task::Waker) {
    with_last_worker(|worker| match worker {
        Some((shared, worker)) => shared.run_in_a_fiber(worker.index, || waker.wake()),
        None => waker.wake(),
    });
}
