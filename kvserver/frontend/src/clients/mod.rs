//! The clients of one node, as other tasks see and reach them: their sockets, buffers and
//! mailboxes. Nothing here executes a command.

mod client;
mod counters;
mod input;
mod mailbox;
mod memory;
mod output_buffer;
mod stalled;

use std::collections::BTreeMap;
use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use squall_kvserver_core::host::paced;
use squall_rpc::tls::Stream;

pub use self::client::Addresses;
pub(crate) use self::client::{
    Client, ClientState, Login, Proof, QueuedCommands, SubscriptionCounts,
};
use self::counters::Dismissals;
pub(crate) use self::counters::{Dismissal, Traffic};
pub(crate) use self::mailbox::{BlockedMail, Input, Mail, Pushed};
use self::memory::ClientMemory;
pub use self::output_buffer::OutputBuffer;
use self::stalled::BufferedClients;

/// A client's id has a serial number in its lowest bits, and its node above them. Ids stay below
/// 2^53, for clients that parse them as doubles.
const ID_SERIAL_BITS: u32 = 40;
const ID_NODE_BITS: u32 = 13;

/// The connected clients of one node.
#[derive(Debug, Default)]
pub struct Clients {
    /// By id.
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
    total: AtomicU64,
    /// The traffic of the clients that have left. Changes only while `connected` is locked.
    departed: Mutex<Traffic>,
    /// Differs by node, so that an id from another node names no client here.
    id_base: u64,
    pub(crate) memory: Arc<ClientMemory>,
    buffered: Arc<BufferedClients>,
}

impl Clients {
    pub(crate) fn of_node(node: u64) -> Self {
        let node_part = node.saturating_sub(1) % (1 << ID_NODE_BITS);
        Self { id_base: node_part << ID_SERIAL_BITS, ..Self::default() }
    }

    /// Counts the connected clients.
    pub fn connected(&self) -> usize {
        self.connected.lock().len()
    }

    /// Counts all connections since the start.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Returns the traffic of all connections since the start. It never decreases.
    pub(crate) fn traffic(&self) -> Traffic {
        let connected = self.connected.lock();
        let departed = *self.departed.lock();
        connected.values().map(|client| client.state().traffic).fold(departed, Traffic::plus)
    }

    pub(crate) fn dismissals(&self) -> &Dismissals {
        &self.memory.dismissals
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.connected.lock().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.connected.lock().values().cloned().collect()
    }

    /// Adds a client with a new id.
    pub(crate) fn register(
        &self,
        addresses: Addresses,
        stream: Option<Arc<Stream>>,
    ) -> Arc<Client> {
        let serial = self.total.fetch_add(1, Relaxed) + 1;
        let id = self.id_base + serial;
        let client = Arc::new(Client::new(id, addresses, stream, &self.memory));
        self.connected.lock().insert(id, Arc::clone(&client));
        client
    }

    /// Creates the writer of a client, which may pause for as long as it may be idle.
    pub(crate) fn output_buffer(
        &self,
        stream: Arc<Stream>,
        client: &Arc<Client>,
        bytes_max: usize,
        idle_timeout: Option<Duration>,
    ) -> io::Result<OutputBuffer> {
        OutputBuffer::of_client(stream, self.buffered.insert(client), bytes_max, idle_timeout)
    }

    /// Removes a client, and ends the waits of its connection. May be called repeatedly.
    pub(crate) fn unregister(&self, client: &Client) {
        let mut connected = self.connected.lock();
        if connected.remove(&client.id).is_some() {
            let mut departed = self.departed.lock();
            *departed = departed.plus(client.state().traffic);
        }
        drop(connected);
        let is_reading = client.mailbox.close();
        if is_reading {
            client.shut_down(Shutdown::Read);
        }
    }

    /// Disconnects blocked clients, subscribers, and clients that expect invalidations.
    pub(crate) fn disconnect_waiting(&self) {
        let mut count = 0;
        for client in paced(self.all()) {
            if client.state().waits_for_others() {
                self.disconnect(&client);
                count += 1;
            }
        }
        if count > 0 {
            log::info!("{count} waiting Redis clients are disconnected: the node has no leader");
        }
    }

    /// Closes both directions at once. The connection of a blocked client outlasts that until a
    /// leader has ended its wait, and puts back what it gets.
    pub(crate) fn disconnect(&self, client: &Client) {
        self.unregister(client);
        client.shut_down(Shutdown::Both);
    }

    /// Ends the input of a client that has lost its access. A client that deletes its own user
    /// still receives the reply.
    pub(crate) fn expel(&self, client: &Client) {
        self.unregister(client);
        client.shut_down(Shutdown::Read);
    }
}
