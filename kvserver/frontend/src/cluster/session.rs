//! What the node keeps for one connection between its requests.

use std::net::SocketAddr;
use std::time::Instant;

use squall_client::latency::StageTimes;

/// The backend's state for one connection.
#[derive(Clone, Debug)]
pub struct ClientSession {
    /// The reply of `CLIENT ID`.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// Set by the backend: the id of the replicated session; initially 0.
    pub client_id: u128,
    /// Set by the backend: the number of the session's last request.
    pub seq: u64,
    /// When the current batch arrived or the previous one finished, whichever was later.
    pub received: Instant,
    /// Set by the backend: the stage durations of the last batch, if known.
    pub times: Option<StageTimes>,
}

impl ClientSession {
    /// The `client_id` while the connection has no replicated session.
    const NO_SESSION: u128 = 0;

    #[doc(hidden)]
    pub fn new(id: u64, peer: SocketAddr) -> Self {
        let received = Instant::now();
        Self { id, peer, client_id: Self::NO_SESSION, seq: 0, received, times: None }
    }

    /// Gives up the replicated session, without returning it to the node's pool.
    pub(crate) fn forget(&mut self) {
        self.client_id = Self::NO_SESSION;
    }
}
