//! Enforces `maxmemory-clients`: disconnects clients that have stalled, the largest first.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use squall_hook::Rounded;

use super::client::Client;
use super::counters::Dismissal;
use super::memory::{Account, ClientMemory};

/// A client has stalled when it has read nothing for this long.
const STALL_MIN: Duration = Duration::from_secs(3);

/// The clients with an output buffer, by id. Includes those that have left the node's list, and
/// whose last replies are not sent yet.
#[derive(Debug, Default)]
pub(super) struct BufferedClients(Mutex<BTreeMap<u64, Arc<Client>>>);

/// Keeps a client among the [`BufferedClients`].
#[derive(Debug)]
pub(super) struct BufferedClient {
    pub client: Arc<Client>,
    all: Arc<BufferedClients>,
}

impl BufferedClients {
    pub fn insert(self: &Arc<Self>, client: &Arc<Client>) -> BufferedClient {
        self.0.lock().insert(client.id, Arc::clone(client));
        BufferedClient { client: Arc::clone(client), all: Arc::clone(self) }
    }

    /// Disconnects the largest stalled client, if the limit requires it.
    fn make_room(&self, memory: &ClientMemory) {
        let mut clients = self.0.lock();
        // Without the clients that are disconnected already: they are about to free their memory.
        let bytes: usize = clients.values().map(|client| client.account.bytes()).sum();
        let stalled = clients
            .values()
            .filter(|client| has_stalled(&client.account) && !client.state().is_unevictable);
        let Some(client) = stalled.max_by_key(|client| client.account.bytes()).cloned() else {
            return;
        };
        let Some(bytes_max) = memory.limit().filter(|bytes_max| bytes >= *bytes_max) else {
            return;
        };
        clients.remove(&client.id);
        drop(clients);
        memory.dismissals.count(Dismissal::Evicted);
        log::warn!(
            "{} is disconnected: it holds {} bytes and has read no reply for {}; all clients hold \
             {bytes} bytes, the limit is {bytes_max} (maxmemory-clients)",
            client.identity(),
            client.account.bytes(),
            Rounded(client.account.stalled_for()),
        );
        client.shut_down(Shutdown::Both);
    }
}

impl BufferedClient {
    /// Enforces the node's limit for a client that waits for memory. It must have stalled itself,
    /// so that a burst of large replies does not end a smaller client that has paused earlier.
    pub fn enforce_limit(&self) {
        let account = &self.client.account;
        if account.node.is_full() && has_stalled(account) {
            self.all.make_room(&account.node);
        }
    }
}

impl Drop for BufferedClient {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.client.id);
    }
}

fn has_stalled(account: &Account) -> bool {
    account.bytes() > 0 && account.stalled_for() >= STALL_MIN
}
