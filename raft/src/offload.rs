//! Moves long computations off the fiber workers.

/// Runs a computation: on a thread of the blocking pool if `is_long`, else in place.
///
/// Nothing preempts a fiber that computes, so a long computation would stop the heartbeats and
/// votes of its worker. A simulation runs it in place: computing takes no time there.
///
/// # Panics
/// With the panic of `work`.
///
/// # Blocking
/// If `is_long`, suspends the fiber until `work` returns.
pub fn offload_if<R: Send>(is_long: bool, work: impl FnOnce() -> R + Send) -> R {
    if is_long && squall_hook::in_world_or(|_, _| false, || true) {
        squall_fiber::run_blocking(work)
    } else {
        work()
    }
}
