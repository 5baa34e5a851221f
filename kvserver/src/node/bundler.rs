//! Group commit: gathers the requests that tasks make at about the same time into a *bundle*, so
//! that they share the fixed cost of a log entry, a read or an RPC.
//!
//! The first request opens a bundle. Its task lets the other ready tasks join, and then runs the
//! bundle for all of them. A task that fills a bundle runs it at once. Nothing waits for a timer,
//! and a lone client does not wait at all.

use std::sync::Arc;
use std::thread::{self, Thread};

use parking_lot::{Mutex, MutexGuard};

/// A larger request gains little from a bundle, and would delay the others.
pub(super) const REQUEST_BYTES_MAX: usize = 16 << 10;
/// A bundle is full at this size. With its last request, a fiber still decodes it quickly.
const FULL_BYTES: usize = 96 << 10;

/// Bundles requests of type `Q`, whose results have type `R`.
pub(super) struct Bundler<Q, R>(Mutex<State<Q, R>>);

struct State<Q, R> {
    /// The bundle that requests join. Invariant: below [`FULL_BYTES`].
    open: Bundle<Q, R>,
    /// The requests of the bundles that run.
    in_flight: usize,
    /// The latest bundle had several requests, so more are likely to come.
    had_company: bool,
}

struct Bundle<Q, R> {
    requests: Vec<Q>,
    /// The task of each request.
    tasks: Vec<Thread>,
    bytes: usize,
    results: Arc<Results<R>>,
}

/// `None` until the bundle has run. Then each task takes its result.
type Results<R> = Mutex<Option<Vec<Option<R>>>>;

/// Requests that run. The end, also by a panic, may release the next bundle.
struct Flight<'a, Q, R> {
    bundler: &'a Bundler<Q, R>,
    requests: usize,
}

/// The tasks of a bundle that runs. Its end wakes them, also after a panic.
struct Members<R> {
    tasks: Vec<Thread>,
    /// The position of the task that runs it.
    runner: usize,
    results: Arc<Results<R>>,
}

impl<Q, R> Default for Bundler<Q, R> {
    fn default() -> Self {
        Self(Mutex::new(State { open: Bundle::with_capacity(0), in_flight: 0, had_company: false }))
    }
}

impl<Q, R> Bundle<Q, R> {
    fn with_capacity(requests: usize) -> Self {
        Self {
            requests: Vec::with_capacity(requests),
            tasks: Vec::with_capacity(requests),
            bytes: 0,
            results: Arc::default(),
        }
    }
}

impl<Q, R> State<Q, R> {
    /// A bundle has a fixed cost, so it must be at least half as large as the requests in flight.
    /// Clients that wait for their replies then form two or three large bundles.
    fn is_worthwhile(&self) -> bool {
        self.open.requests.len() >= self.in_flight / 2
    }

    /// Whether a request that arrives now will probably have no company.
    fn is_quiet(&self) -> bool {
        !self.had_company && self.in_flight == 0 && self.open.requests.is_empty()
    }

    /// Wakes the task of the open bundle's first request, if its wait has just ended.
    fn wake_opener(&self, was_worthwhile: bool) {
        if let Some(opener) = self.open.tasks.first()
            && !was_worthwhile
            && self.is_worthwhile()
        {
            opener.unpark();
        }
    }
}

impl<Q, R> Bundler<Q, R> {
    /// Adds a request of `bytes` to a bundle, and waits for its result. One task of the bundle
    /// calls its `run`, which returns the results in the order of the requests.
    ///
    /// Returns `None` if `run` has panicked in another task, or has returned too few results.
    pub fn execute<All: IntoIterator<Item = R>>(
        &self,
        request: Q,
        bytes: usize,
        run: impl FnOnce(Vec<Q>) -> All,
    ) -> Option<R> {
        debug_assert!(bytes <= REQUEST_BYTES_MAX);
        let mut state = self.0.lock();
        if state.is_quiet() {
            let _flight = self.begin_flight(state, 1);
            return run(vec![request]).into_iter().next();
        }
        let was_worthwhile = state.is_worthwhile();
        let position = state.open.requests.len();
        let results = Arc::clone(&state.open.results);
        state.open.requests.push(request);
        state.open.tasks.push(thread::current());
        state.open.bytes += bytes;
        if state.open.bytes >= FULL_BYTES || (position == 0 && Self::gather(&mut state, &results)) {
            let (requests, members, _flight) = self.close(state, position);
            let results = run(requests).into_iter().map(Some).collect();
            *members.results.lock() = Some(results);
        } else {
            if position > 0 {
                state.wake_opener(was_worthwhile);
            }
            drop(state);
        }
        loop {
            if let Some(results) = &mut *results.lock() {
                return results.get_mut(position)?.take();
            }
            // Wakeups can be spurious.
            thread::park();
        }
    }

    /// Waits for others to join the bundle with these `results`. Returns whether it is still open.
    fn gather(state: &mut MutexGuard<State<Q, R>>, results: &Arc<Results<R>>) -> bool {
        let is_open = |state: &State<Q, R>| Arc::ptr_eq(&state.open.results, results);
        if state.is_worthwhile() {
            MutexGuard::unlocked(state, thread::yield_now);
        }
        while is_open(state) && !state.is_worthwhile() {
            MutexGuard::unlocked(state, thread::park);
        }
        is_open(state)
    }

    /// Closes the open bundle, for the task at position `runner` to run it. The flight must end
    /// before the members do, so that the next bundle is on its way while this one's tasks reply.
    fn close(
        &self,
        mut state: MutexGuard<State<Q, R>>,
        runner: usize,
    ) -> (Vec<Q>, Members<R>, Flight<'_, Q, R>) {
        let count = state.open.requests.len();
        let Bundle { requests, tasks, results, .. } =
            std::mem::replace(&mut state.open, Bundle::with_capacity(count));
        (requests, Members { tasks, runner, results }, self.begin_flight(state, count))
    }

    fn begin_flight(
        &self,
        mut state: MutexGuard<State<Q, R>>,
        requests: usize,
    ) -> Flight<'_, Q, R> {
        state.in_flight += requests;
        state.had_company = requests > 1;
        Flight { bundler: self, requests }
    }
}

impl<Q, R> Drop for Flight<'_, Q, R> {
    fn drop(&mut self) {
        let mut state = self.bundler.0.lock();
        let was_worthwhile = state.is_worthwhile();
        state.in_flight -= self.requests;
        state.wake_opener(was_worthwhile);
    }
}

impl<R> Drop for Members<R> {
    fn drop(&mut self) {
        self.results.lock().get_or_insert_default();
        for (position, task) in self.tasks.iter().enumerate() {
            if position != self.runner {
                task.unpark();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    type Numbers = Bundler<usize, usize>;

    fn wait_until(bundler: &Numbers, holds: impl Fn(&State<usize, usize>) -> bool) {
        while !holds(&bundler.0.lock()) {
            thread::yield_now();
        }
    }

    /// Runs `count` requests that can only leave together, and returns their results.
    fn behind_a_large_bundle(
        count: usize,
        bytes: usize,
        in_flight: usize,
        run: impl Fn(Vec<usize>) -> Vec<usize> + Sync,
    ) -> Vec<thread::Result<Option<usize>>> {
        let bundler = &Numbers::default();
        bundler.0.lock().in_flight = in_flight;
        thread::scope(|scope| {
            let run = &run;
            let tasks: Vec<_> = (0..count)
                .map(|number| scope.spawn(move || bundler.execute(number, bytes, run)))
                .collect();
            tasks.into_iter().map(|task| task.join()).collect()
        })
    }

    fn doubled(numbers: Vec<usize>) -> Vec<usize> {
        numbers.into_iter().map(|number| 2 * number).collect()
    }

    #[test]
    fn each_task_gets_its_own_result() {
        let bundler = &Numbers::default();
        thread::scope(|scope| {
            for task in 0..8 {
                scope.spawn(move || {
                    for number in (task..4000).step_by(8) {
                        let bytes = number * 4;
                        assert_eq!(bundler.execute(number, bytes, doubled), Some(2 * number));
                    }
                });
            }
        });
        assert_eq!(bundler.0.lock().in_flight, 0);
    }

    #[test]
    fn a_bundle_leaves_when_it_is_worthwhile_or_full() {
        let full = FULL_BYTES / REQUEST_BYTES_MAX;
        for (count, bytes, in_flight) in [(5, 1, 10), (full, REQUEST_BYTES_MAX, 1000)] {
            let run = |numbers: Vec<usize>| vec![numbers.len(); numbers.len()];
            for size in behind_a_large_bundle(count, bytes, in_flight, run) {
                assert_eq!(size.unwrap(), Some(count));
            }
        }
    }

    #[test]
    fn the_end_of_a_bundle_releases_the_next() {
        let bundler = &Numbers::default();
        let (finish, finished) = mpsc::channel();
        // With the first request, these are too many for the second to leave alone.
        bundler.0.lock().in_flight = 3;
        thread::scope(|scope| {
            scope.spawn(move || bundler.execute(1, 1, |_| vec![finished.recv().unwrap()]));
            wait_until(bundler, |state| state.in_flight == 4);
            let second = scope.spawn(|| bundler.execute(2, 1, doubled));
            wait_until(bundler, |state| state.open.requests == [2]);
            finish.send(0).unwrap();
            assert_eq!(second.join().unwrap(), Some(4));
        });
    }

    #[test]
    fn a_panic_ends_the_waits_of_the_others() {
        let results = behind_a_large_bundle(3, 1, 6, |_| panic!("on purpose"));
        assert_eq!(results.iter().filter(|result| matches!(result, Ok(None))).count(), 2);
    }
}
