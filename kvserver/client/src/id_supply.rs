//! Hands out unique numbers from a range that one `NEXTID` has reserved.

use std::ops::Range;
use std::time::Duration;

use squall_rpc::sync::Mutex;

use crate::runtime::uptime;
use crate::{KvClient, KvClientError};

const RANGE_MIN: u64 = 16;
/// A range has this many times the numbers that were used of the one before. Always taking the
/// most would use up a millisecond of the cluster's numbers with each request.
const GROWTH: u64 = 4;

/// A supply of unique numbers that rarely needs a request. Fibers and threads can share it.
///
/// Its numbers increase. Each is also above all numbers that any client had received `age_max`
/// before the call, because the supply discards an older range.
///
/// # Examples
///
/// ```no_run
/// use squall_client::{ClusterConfig, IdSupply, KvClient};
///
/// let config = ClusterConfig::load("test.conf".as_ref())?;
/// let ids = IdSupply::new(KvClient::new(&config)?);
/// assert!(ids.next_id()? < ids.next_id()?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct IdSupply {
    client: KvClient,
    age_max: Duration,
    /// Locked during the request for a range, so that waiting callers share it.
    reserved: Mutex<Reserved>,
}

#[derive(Default)]
struct Reserved {
    unused: Range<u64>,
    /// Where the range began; at most `unused.start`.
    first: u64,
    /// The uptime just before its request.
    requested_at: Duration,
}

impl IdSupply {
    /// Creates an empty supply that keeps a range for up to 1 s.
    pub fn new(client: KvClient) -> Self {
        Self { client, age_max: Duration::from_secs(1), reserved: Mutex::default() }
    }

    /// Sets how long a range is used, counted from its request.
    pub fn with_age_max(self, age_max: Duration) -> Self {
        Self { age_max, ..self }
    }

    /// Returns a number that no other call on any client returns.
    ///
    /// # Errors
    /// The errors of [`KvClient::next_ids`]. Repeating the call is always safe.
    ///
    /// # Blocking
    /// Suspends the calling fiber or thread while any caller fetches a range.
    pub fn next_id(&self) -> Result<u64, KvClientError> {
        // Read before the lock, so that callers which waited for a slow request can use its range.
        let now = uptime();
        let mut reserved = self.reserved.lock();
        if reserved.unused.is_empty() || now >= reserved.requested_at.saturating_add(self.age_max) {
            let used = reserved.unused.start - reserved.first;
            let count = (used * GROWTH).clamp(RANGE_MIN, KvClient::ID_RANGE_MAX);
            let requested_at = uptime();
            let unused = self.client.next_ids(count)?;
            *reserved = Reserved { first: unused.start, unused, requested_at };
        }
        Ok(reserved.unused.next().expect("an empty range was replaced"))
    }
}
