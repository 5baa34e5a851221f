//! Returns the allocator's free memory to the system. For programs that have freed much of it.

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
