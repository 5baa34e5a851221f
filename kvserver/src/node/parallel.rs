//! Runs work for several groups or nodes in parallel, with a task for each.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use squall_hook::Builder;
use squall_kvserver_frontend::IsWanted;

/// How often the waiting task checks whether its client has left.
const WANTED_POLL: Duration = Duration::from_millis(50);

/// Runs `work` for each item in parallel, and returns the results in their order.
///
/// Only this task may call `is_wanted`, so the others see its latest result.
pub(super) fn in_parallel<T: Send, R: Send>(
    mut items: Vec<T>,
    is_wanted: IsWanted,
    work: impl Fn(T, IsWanted) -> R + Sync,
) -> Vec<R> {
    let Some(last) = items.pop() else { return Vec::new() };
    let (work, is_abandoned) = (&work, &AtomicBool::new(false));
    let check = || {
        is_abandoned.fetch_or(!is_wanted(), Relaxed);
        !is_abandoned.load(Relaxed)
    };
    squall_hook::scope(|scope| {
        // The channel closes when the last task ends.
        let (running, ended) = mpsc::channel::<()>();
        let spawn = |item| {
            let running = running.clone();
            scope.spawn(move || {
                let _running = running;
                work(item, &|| !is_abandoned.load(Relaxed))
            })
        };
        let tasks = Vec::from_iter(items.into_iter().map(spawn));
        drop(running);
        let of_last = work(last, &check);
        while ended.recv_timeout(WANTED_POLL) == Err(RecvTimeoutError::Timeout) {
            check();
        }
        let joined = tasks.into_iter().map(|task| task.join().expect("a request does not panic"));
        joined.chain([of_last]).collect()
    })
}

/// Runs `work` on a task with a larger stack, and passes on whether it is wanted.
pub(super) fn with_stack<R: Send>(
    stack_bytes: usize,
    is_wanted: IsWanted,
    work: impl FnOnce(IsWanted) -> R + Send,
) -> R {
    let is_abandoned = &AtomicBool::new(false);
    squall_hook::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let task = Builder::new().stack_bytes(stack_bytes).spawn_scoped(scope, move || {
            let _running = running;
            work(&|| !is_abandoned.load(Relaxed))
        });
        while ended.recv_timeout(WANTED_POLL) == Err(RecvTimeoutError::Timeout) {
            is_abandoned.fetch_or(!is_wanted(), Relaxed);
        }
        task.join().expect("a request does not panic")
    })
}
