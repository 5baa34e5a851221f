//! Group commit: gathers the requests that tasks make at about the same time into a *bundle*, so
//! that they share the fixed cost of a log entry, a read or an RPC.
//!
//! Each worker has its own bundles. The first request opens one. Its task lets the other ready
//! tasks join, waits until the bundle is worth its cost (`gate.rs`), and then runs it for all of
//! them. A task that fills a bundle runs it at once, and a lone client does not wait at all. The
//! writes of a partition also wait for those of the others (`waves.rs`).

mod gate;
#[cfg(test)]
mod tests;
mod waves;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use squall_fiber::sync::{Task, WaitGroup};
use squall_kvserver_frontend::PerWorker;

use self::gate::{Gate, pending_event};
use self::waves::{Era, Wave, Waves};

/// A larger request gains little from a bundle, and would delay the others.
pub(super) const REQUEST_BYTES_MAX: usize = 16 << 10;
/// A bundle is full at this size. With its last request, a fiber still decodes it quickly.
const FULL_BYTES: usize = 96 << 10;

/// Joins the bundlers of a node's partitions.
pub(super) type SharedWaves = Arc<PerWorker<Arc<Waves>>>;

/// Bundles requests of type `Q`, whose results have type `R`.
pub(super) struct Bundler<Q, R> {
    lanes: PerWorker<Arc<Lane<Q, R>>>,
    waves: Option<SharedWaves>,
}

/// The part of a bundler that one worker uses.
struct Lane<Q, R> {
    /// Its lock precedes that of `waves`.
    state: Mutex<State<Q, R>>,
    waves: Option<Arc<Waves>>,
}

struct State<Q, R> {
    /// The bundle that requests join. Invariant: not empty, and below [`FULL_BYTES`].
    open: Option<Bundle<Q, R>>,
    gate: Gate,
    /// The size of the latest bundle, which the next one probably has, too.
    capacity: usize,
}

struct Bundle<Q, R> {
    requests: Vec<Q>,
    bytes: usize,
    results: Arc<Results<R>>,
    /// Its drop, also by a panic, causes [`Results::end`].
    running: Task,
}

struct Results<R> {
    /// Empty until the bundle has run. Then each task takes its own.
    values: Mutex<Vec<Option<R>>>,
    end: WaitGroup,
}

/// The claim to the result of one request.
pub(super) struct Ticket<R> {
    results: Arc<Results<R>>,
    position: usize,
}

/// What the task of a request must do for its bundle.
enum Duty<Q, R> {
    /// The request has opened it.
    Gather { results: Arc<Results<R>>, wave: Option<Wave> },
    /// The request has filled it.
    Run(Bundle<Q, R>, InFlight),
}

/// Requests that run.
#[derive(Clone, Copy)]
struct InFlight {
    requests: usize,
    /// `None` without waves.
    era: Option<Era>,
}

/// Stops counting a bundle as in flight, also after a panic. That may release the next bundle.
struct InFlightGuard<'a, Q, R>(&'a Lane<Q, R>, InFlight);

impl<Q, R> Default for Bundler<Q, R> {
    fn default() -> Self {
        Self::new(None)
    }
}

impl<Q, R> Bundler<Q, R> {
    pub fn new(waves: Option<SharedWaves>) -> Self {
        Self { lanes: PerWorker::default(), waves }
    }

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
        let lane = self.lane();
        let mut state = lane.state.lock();
        if let Some(in_flight) = lane.begin_lone_request(&mut state) {
            drop(state);
            let _guard = InFlightGuard(lane, in_flight);
            return run(vec![request]).into_iter().next();
        }
        let (ticket, duty) = lane.add(state, request, bytes);
        if let Some(duty) = duty {
            lane.fulfil(duty, run);
        }
        ticket.wait()
    }

    /// As [`Self::execute`], but does not wait, so that a task can have requests in several
    /// bundles. Where the caller would run the bundle, a new task runs what `runner` returns.
    pub fn join<All, Run>(
        &self,
        request: Q,
        bytes: usize,
        runner: impl FnOnce() -> Run,
    ) -> Ticket<R>
    where
        Q: Send + 'static,
        R: Send + 'static,
        All: IntoIterator<Item = R>,
        Run: FnOnce(Vec<Q>) -> All + Send + 'static,
    {
        let lane = self.lane();
        let (ticket, duty) = lane.add(lane.state.lock(), request, bytes);
        if let Some(duty) = duty {
            let (lane, run) = (Arc::clone(lane), runner());
            squall_hook::spawn(move || lane.fulfil(duty, run));
        }
        ticket
    }

    #[inline]
    fn lane(&self) -> &Arc<Lane<Q, R>> {
        self.lanes.own_or_else(|| {
            let state = Mutex::new(State { open: None, gate: Gate::default(), capacity: 0 });
            Arc::new(Lane { state, waves: self.waves.as_ref().map(|all| Arc::clone(all.own())) })
        })
    }
}

impl<Q, R> Lane<Q, R> {
    /// Counts one request as in flight, if it will probably have no company.
    fn begin_lone_request(&self, state: &mut State<Q, R>) -> Option<InFlight> {
        if !state.gate.is_quiet() {
            return None;
        }
        let era = match &self.waves {
            Some(waves) => Some(waves.begin_lone_request()?),
            None => None,
        };
        state.gate.add_waiting();
        state.gate.begin_bundle(1);
        Some(InFlight { requests: 1, era })
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn add(
        &self,
        mut state: MutexGuard<State<Q, R>>,
        request: Q,
        bytes: usize,
    ) -> (Ticket<R>, Option<Duty<Q, R>>) {
        debug_assert!(bytes <= REQUEST_BYTES_MAX);
        let State { open, gate, capacity } = &mut *state;
        let bundle = open.get_or_insert_with(|| Bundle::with_capacity(*capacity));
        let ticket =
            Ticket { results: Arc::clone(&bundle.results), position: bundle.requests.len() };
        bundle.requests.push(request);
        bundle.bytes += bytes;
        gate.add_waiting();
        let wave = self.waves.as_ref().map(|waves| waves.add_waiting());
        let duty = if bundle.bytes >= FULL_BYTES {
            // The task that has opened it must stop gathering.
            gate.wake();
            self.waves.iter().for_each(|waves| waves.release());
            self.close(&mut state).map(|(bundle, in_flight)| Duty::Run(bundle, in_flight))
        } else {
            (ticket.position == 0).then(|| Duty::Gather { results: ticket.results.clone(), wave })
        };
        (ticket, duty)
    }

    fn fulfil<All: IntoIterator<Item = R>>(
        &self,
        duty: Duty<Q, R>,
        run: impl FnOnce(Vec<Q>) -> All,
    ) {
        let closed = match duty {
            Duty::Gather { results, wave } => self.gather(&results, wave),
            Duty::Run(bundle, in_flight) => Some((bundle, in_flight)),
        };
        let Some((Bundle { requests, results, running: _running, .. }, in_flight)) = closed else {
            return;
        };
        // The guard drops first, so that the next bundle is on its way while these tasks reply.
        let _guard = InFlightGuard(self, in_flight);
        let values = run(requests).into_iter().map(Some).collect();
        *results.values.lock() = values;
    }

    /// Waits for others to join the bundle with these `results`, and closes it. Returns `None` if
    /// one of them has filled it.
    #[inline(never)] // As `add`.
    fn gather(
        &self,
        results: &Arc<Results<R>>,
        mut wave: Option<Wave>,
    ) -> Option<(Bundle<Q, R>, InFlight)> {
        let is_open = |state: &State<Q, R>| {
            state.open.as_ref().is_some_and(|open| Arc::ptr_eq(&open.results, results))
        };
        let mut state = self.state.lock();
        if state.gate.is_worthwhile() {
            MutexGuard::unlocked(&mut state, squall_fiber::yield_now);
        }
        while is_open(&state) && !state.gate.is_worthwhile() {
            let change = state.gate.listen();
            if MutexGuard::unlocked(&mut state, || change.wait()).is_err() {
                // The task was cancelled. The others still need their bundle.
                break;
            }
            wave = self.waves.as_ref().map(|waves| waves.next());
        }
        if let Some((waves, wave)) = self.waves.as_ref().zip(wave).filter(|_| is_open(&state)) {
            MutexGuard::unlocked(&mut state, || waves.wait_for(wave));
        }
        if is_open(&state) { self.close(&mut state) } else { None }
    }

    fn close(&self, state: &mut State<Q, R>) -> Option<(Bundle<Q, R>, InFlight)> {
        let bundle = state.open.take()?;
        let requests = bundle.requests.len();
        state.capacity = requests;
        state.gate.begin_bundle(requests);
        let era = self.waves.as_ref().map(|waves| waves.begin_bundle(requests));
        Some((bundle, InFlight { requests, era }))
    }
}

impl<Q, R> Bundle<Q, R> {
    fn with_capacity(requests: usize) -> Self {
        let (end, running) = pending_event();
        let results = Arc::new(Results { values: Mutex::default(), end });
        Self { requests: Vec::with_capacity(requests), bytes: 0, results, running }
    }
}

impl<R> Ticket<R> {
    /// Waits for the result, which is as that of [`Bundler::execute`].
    pub fn wait(self) -> Option<R> {
        self.results.end.wait().ok()?;
        self.results.values.lock().get_mut(self.position)?.take()
    }
}

impl<Q, R> Drop for InFlightGuard<'_, Q, R> {
    fn drop(&mut self) {
        let Self(lane, InFlight { requests, era }) = *self;
        lane.state.lock().gate.end_bundle(requests);
        if let Some((waves, era)) = lane.waves.as_ref().zip(era) {
            waves.end_bundle(requests, era);
        }
    }
}
