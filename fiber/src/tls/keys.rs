//! Runs the destructors of pthread keys when a fiber ends. glibc does so only for its own threads.
//!
//! Allocators release their thread caches this way, and create their keys before any hook could see
//! it. So the destructors come from glibc's own table. For `tls/` only.

use crate::sys;
use core::ffi::c_void;
use core::ptr;
use core::sync::atomic::{AtomicUsize, Ordering};

/// glibc's `PTHREAD_KEYS_MAX`.
const KEYS_MAX: usize = 1024;
/// POSIX's `PTHREAD_DESTRUCTOR_ITERATIONS`: destructors may set values again.
const ROUNDS: usize = 4;

pub(super) type Destructor = Option<unsafe extern "C" fn(*mut c_void)>;

/// glibc's `struct pthread_key_struct`.
#[repr(C)]
struct Key {
    /// Counts creations and deletions. glibc takes the lowest free key, so 0 ends the used ones.
    sequence: AtomicUsize,
    destructor: AtomicUsize,
}

pub(super) struct Keys(&'static [Key; KEYS_MAX]);

impl Keys {
    pub(super) fn find() -> Option<Self> {
        // SAFETY: glibc exports the table for debuggers.
        Some(Self(unsafe { &*sys::symbol(c"__pthread_keys")?.cast() }))
    }

    /// Destroys the caller's values and leaves every key empty for the block's next fiber.
    pub(super) fn destroy_values(&self) {
        for round in 0..=ROUNDS {
            let mut values = self.values().peekable();
            if values.peek().is_none() {
                return;
            }
            // A value without a destructor stays to the end: another destructor may read it.
            for (key, value, destructor) in
                values.filter(|value| value.2.is_some() || round == ROUNDS)
            {
                // SAFETY: the key's creator has registered the destructor for such values.
                unsafe {
                    libc::pthread_setspecific(key, ptr::null());
                    if let Some(destructor) = destructor.filter(|_| round < ROUNDS) {
                        destructor(value);
                    }
                }
            }
        }
    }

    fn values(&self) -> impl Iterator<Item = (libc::pthread_key_t, *mut c_void, Destructor)> {
        let used = self.0.iter().take_while(|entry| entry.sequence.load(Ordering::Relaxed) != 0);
        // SAFETY: a deleted key has no value, and the table holds null or a destructor.
        (0..).zip(used).filter_map(|(key, entry)| unsafe {
            let value = ptr::NonNull::new(libc::pthread_getspecific(key))?.as_ptr();
            let destructor = entry.destructor.load(Ordering::Relaxed);
            Some((key, value, core::mem::transmute::<usize, Destructor>(destructor)))
        })
    }
}
