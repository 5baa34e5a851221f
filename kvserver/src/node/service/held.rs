//! Holds the responses that did not fit into the response of their bundle, until the follower sends
//! their requests alone. The session table would not do: it keeps only replies of a few mebibytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use squall_hook::spawn_named;

/// A follower asks at once, unless it has failed.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// A client id and a request number.
type RequestId = (u128, u64);

#[derive(Default)]
pub(super) struct HeldResponses(Arc<Mutex<BTreeMap<RequestId, Bytes>>>);

impl HeldResponses {
    pub fn hold(&self, id: RequestId, response: Bytes) {
        self.0.lock().insert(id, response);
        let responses = Arc::downgrade(&self.0);
        spawn_named("held-response", move || {
            std::thread::sleep(HOLD_TIME);
            if let Some(responses) = responses.upgrade() {
                responses.lock().remove(&id);
            }
        });
    }

    pub fn take(&self, id: RequestId) -> Option<Bytes> {
        self.0.lock().remove(&id)
    }
}
