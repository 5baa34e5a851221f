//! Records who has taken a lock, for the report of a deadlock.

use crate::context::with_current;
use core::sync::atomic::{AtomicUsize, Ordering};

/// The address of a fiber, or one of the constants. It is the first field of each lock whose
/// waiters show [`WaitKind::Lock`](crate::WaitKind::Lock). It is valid while the lock is held.
#[repr(transparent)]
pub(crate) struct Holder(AtomicUsize);

impl Holder {
    pub(crate) const THREAD: usize = 0;
    /// Readers leave no record.
    pub(crate) const READERS: usize = 1;

    pub(super) const fn new() -> Self {
        Self(AtomicUsize::new(Self::READERS))
    }

    #[inline(always)]
    pub(super) fn set_to_caller(&self) {
        let address = |fiber: crate::Current<'_>| core::ptr::from_ref(fiber.inner()).addr();
        self.0.store(with_current(|it| it.map_or(Self::THREAD, address)), Ordering::Relaxed);
    }

    #[inline(always)]
    pub(super) fn set_to_readers(&self) {
        self.0.store(Self::READERS, Ordering::Relaxed);
    }
}
