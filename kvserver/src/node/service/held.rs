//! Holds the responses that did not fit into the response of their bundle, until the follower sends
//! their requests alone. The session table would not do: it keeps only replies of a few mebibytes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_hook::spawn_named;

/// A follower fetches its response at once, unless it has failed.
const HOLD_TIME: Duration = Duration::from_secs(5);

/// A client id and a request number.
type RequestId = (u128, u64);

#[derive(Default)]
pub(super) struct HeldResponses(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Each response, with the time since which it is held.
    responses: BTreeMap<RequestId, (Bytes, Instant)>,
    /// A task runs [`drop_old_responses`]. Invariant: true if there is a response.
    has_sweeper: bool,
}

impl HeldResponses {
    pub fn hold(&self, id: RequestId, response: Bytes) {
        let mut state = self.0.lock();
        state.responses.insert(id, (response, Instant::now()));
        let had_sweeper = std::mem::replace(&mut state.has_sweeper, true);
        drop(state);
        if !had_sweeper {
            let state = Arc::downgrade(&self.0);
            spawn_named("held-responses", move || drop_old_responses(&state));
        }
    }

    pub fn take(&self, id: RequestId) -> Option<Bytes> {
        self.0.lock().responses.remove(&id).map(|(response, _)| response)
    }
}

/// Runs until no response is held, or the node has stopped.
fn drop_old_responses(state: &Weak<Mutex<State>>) {
    loop {
        std::thread::sleep(HOLD_TIME);
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        state.responses.retain(|_, (_, since)| since.elapsed() < HOLD_TIME);
        if state.responses.is_empty() {
            state.has_sweeper = false;
            return;
        }
    }
}
