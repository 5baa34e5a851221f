//! Where this glibc stores the attributes of condition variables and semaphores.

use core::ffi::{c_int, c_void};
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicUsize, Ordering};
use libc::{pthread_cond_t, sem_t};

/// Each is `byte offset << 8 | bit mask`, or 0 if not found.
pub(super) static COND_MONOTONIC: AtomicUsize = AtomicUsize::new(0);
pub(super) static COND_SHARED: AtomicUsize = AtomicUsize::new(0);
pub(super) static SEMAPHORE_SHARED: AtomicUsize = AtomicUsize::new(0);

/// Call once, before `main`.
pub(crate) fn find_attributes() {
    const PRIVATE: c_int = libc::PTHREAD_PROCESS_PRIVATE;
    const SHARED: c_int = libc::PTHREAD_PROCESS_SHARED;
    let condition = |clock, shared| {
        let mut attributes = MaybeUninit::<libc::pthread_condattr_t>::uninit();
        let mut condition = MaybeUninit::<pthread_cond_t>::zeroed();
        // SAFETY: all memory is local. An unused condition variable need not be destroyed.
        unsafe {
            libc::pthread_condattr_init(attributes.as_mut_ptr());
            libc::pthread_condattr_setclock(attributes.as_mut_ptr(), clock);
            libc::pthread_condattr_setpshared(attributes.as_mut_ptr(), shared);
            libc::pthread_cond_init(condition.as_mut_ptr(), attributes.as_ptr());
            core::mem::transmute::<pthread_cond_t, [u8; size_of::<pthread_cond_t>()]>(
                condition.assume_init(),
            )
        }
    };
    let semaphore = |shared| {
        let mut semaphore = MaybeUninit::<sem_t>::zeroed();
        // SAFETY: as above.
        unsafe {
            libc::sem_init(semaphore.as_mut_ptr(), shared, 0);
            core::mem::transmute::<sem_t, [u8; size_of::<sem_t>()]>(semaphore.assume_init())
        }
    };
    fn difference(one: &[u8], other: &[u8]) -> usize {
        let place = one.iter().zip(other).position(|(a, b)| a != b);
        place.map_or(0, |place| (place << 8) | usize::from(one[place] ^ other[place]))
    }
    let plain = condition(libc::CLOCK_REALTIME, PRIVATE);
    let monotonic = difference(&plain, &condition(libc::CLOCK_MONOTONIC, PRIVATE));
    COND_MONOTONIC.store(monotonic, Ordering::Relaxed);
    COND_SHARED
        .store(difference(&plain, &condition(libc::CLOCK_REALTIME, SHARED)), Ordering::Relaxed);
    SEMAPHORE_SHARED.store(difference(&semaphore(0), &semaphore(1)), Ordering::Relaxed);
}

/// # Safety
/// `object` is of the type that the attribute was found in.
pub(super) unsafe fn has(object: *mut c_void, attribute: &AtomicUsize) -> bool {
    let attribute = attribute.load(Ordering::Relaxed);
    // SAFETY: by the contract; the place was found in such an object.
    let byte = unsafe { object.cast::<u8>().add(attribute >> 8).read_volatile() };
    (byte & attribute as u8) != 0
}
