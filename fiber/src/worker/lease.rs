//! A thread's right to its worker, which another thread can revoke while the worker is not in use.
//!
//! The holder pays two stores and a load for each turn. It announces a use, then looks for a claim.
//! A successor announces its claim, then looks for a use. An [asymmetric fence](asymmetric_fence)
//! makes one of them see the other. For `thread.rs` and `handoff.rs`.

use crate::asymmetric_fence;
use core::sync::atomic::Ordering;
#[cfg(not(loom))]
use {
    crate::sys::yield_thread,
    core::sync::atomic::{AtomicBool, AtomicU8},
};
#[cfg(loom)]
use {
    loom::sync::atomic::{AtomicBool, AtomicU8},
    loom::thread::yield_now as yield_thread,
};

const HELD: u8 = 0;
/// A successor is about to revoke the lease, or to withdraw.
const CLAIMED: u8 = 1;
const REVOKED: u8 = 2;

pub(super) struct Lease {
    /// Only the holder writes it.
    is_in_use: AtomicBool,
    /// Only successors write it, one at a time.
    state: AtomicU8,
}

impl Lease {
    /// Begins in use.
    pub(super) fn new() -> Self {
        Self { is_in_use: AtomicBool::new(true), state: AtomicU8::new(HELD) }
    }

    #[inline(always)]
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }

    /// Called by the holder. Returns false if the lease is revoked. Async-signal-safe.
    #[inline(always)]
    pub(super) fn begin_use(&self) -> bool {
        self.is_in_use.store(true, Ordering::Relaxed);
        asymmetric_fence::light_for_try_heavy();
        self.state.load(Ordering::Relaxed) == HELD || self.survives_claim()
    }

    /// Called by the holder. With `continues`, the lease stays in use.
    #[inline(always)]
    pub(super) fn end_use(&self, continues: bool) {
        self.is_in_use.store(continues, Ordering::Release);
    }

    /// A claim lasts for one heavy fence.
    #[cold]
    fn survives_claim(&self) -> bool {
        loop {
            match self.state.load(Ordering::Acquire) {
                CLAIMED => yield_thread(),
                state => return state == HELD,
            }
        }
    }

    /// Revokes the lease if it is not in use and `may_revoke` agrees. That function and the caller
    /// see all that the holder has done to the worker.
    ///
    /// The caller keeps the holder from freeing the lease, by the lock in `handoff.rs`.
    pub(super) fn revoke_if(&self, may_revoke: impl FnOnce() -> bool) -> bool {
        self.state.store(CLAIMED, Ordering::Relaxed);
        let is_revoked = asymmetric_fence::try_heavy()
            && !self.is_in_use.load(Ordering::Acquire)
            && may_revoke();
        self.state.store(if is_revoked { REVOKED } else { HELD }, Ordering::Release);
        is_revoked
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::cell::UnsafeCell;
    use std::sync::Arc;

    /// Loom reports unordered accesses to `uses`, which represents the worker.
    struct Worker {
        lease: Lease,
        uses: UnsafeCell<u32>,
    }

    // SAFETY: loom checks each access to the cell.
    unsafe impl Sync for Worker {}

    impl Worker {
        fn add_uses(&self, count: u32) -> u32 {
            // SAFETY: as above.
            self.uses.with_mut(|uses| unsafe {
                *uses += count;
                *uses
            })
        }
    }

    #[test]
    fn loom_holder_and_successor_never_share_the_worker() {
        loom::model(|| {
            let worker = Arc::new(Worker { lease: Lease::new(), uses: UnsafeCell::new(0) });
            let theirs = Arc::clone(&worker);
            let successor = loom::thread::spawn(move || {
                let is_revoked = theirs.lease.revoke_if(|| true);
                is_revoked.then(|| theirs.add_uses(1)).is_some()
            });
            let mut uses = 0;
            let mut is_held = true;
            while is_held && uses < 2 {
                worker.add_uses(1);
                uses += 1;
                worker.lease.end_use(false);
                is_held = worker.lease.begin_use();
            }
            assert_eq!(successor.join().unwrap(), !is_held);
            assert_eq!(worker.add_uses(0), uses + u32::from(!is_held));
        });
    }
}
