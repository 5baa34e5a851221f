//! Limits the free memory that glibc's allocator keeps. For programs that run for a long time.

use std::env;

/// Limits the number of glibc's heaps, unless the environment sets that. Call it before threads or
/// fibers start.
///
/// Each new thread or fiber gets a heap of its own, up to eight for each core of the host. A heap
/// keeps megabytes at its end, which neither another heap nor [`release_free_memory`] can take.
#[doc(hidden)]
pub fn limit_heaps(heaps_max: usize) {
    let is_tuned = env::var("GLIBC_TUNABLES").is_ok_and(|text| text.contains("malloc.arena_max"));
    if !is_tuned && env::var_os("MALLOC_ARENA_MAX").is_none() {
        let heaps_max = heaps_max.try_into().unwrap_or(libc::c_int::MAX);
        // SAFETY: the call changes no allocated memory.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, heaps_max) };
    }
}

/// Returns the free pages inside glibc's heap to the system. `free` does so only at the heap's end.
/// Has no effect with another allocator, or in a simulation.
///
/// ```
/// drop(Vec::from_iter((0..1000).map(|_| vec![1_u8; 10_000])));
/// squall_hook::release_free_memory();
/// ```
///
/// # Blocking
/// Suspends the fiber. Meanwhile, other threads may wait in `malloc`.
pub fn release_free_memory() {
    if crate::in_world_or(|_, _| false, || true) {
        // SAFETY: the call changes no allocated memory.
        squall_fiber::run_blocking(|| unsafe { libc::malloc_trim(0) });
    }
}
