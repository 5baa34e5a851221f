//! Bounds the admin port's connections, and the memory of their requests.
//!
//! A new connection is never refused: it displaces an old one that has not sent its request or read
//! its response. So idle connections cannot keep out health probes and scrapes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Shutdown};
use std::sync::Arc;

use squall_kvserver_frontend::sync::StdMutex;
use squall_rpc::tls::Stream;

const CONNECTIONS_MAX: usize = 256;
/// Requests that may run for long, and are not displaced meanwhile.
const BUSY_MAX: usize = 64;
/// The bodies of all requests together. A body holds the password, so it precedes the login.
const BODY_BYTES_MAX: usize = 8 << 20;

/// The open connections, the oldest first. The holder closes sockets.
#[derive(Default)]
pub(super) struct Slots(StdMutex<BTreeMap<u64, Entry>>);

struct Entry {
    stream: Arc<Stream>,
    peer: IpAddr,
    /// The size of the request's body. The sum over all entries is at most [`BODY_BYTES_MAX`].
    body_bytes: usize,
    /// The connection's request is being served, so a new connection does not displace it.
    is_busy: bool,
}

/// One connection's entry, which a drop removes.
pub(super) struct Slot {
    slots: Arc<Slots>,
    id: u64,
}

impl Slots {
    /// Adds a connection. `id` must exceed all earlier ones.
    pub fn admit(self: &Arc<Self>, id: u64, stream: Arc<Stream>, peer: IpAddr) -> Slot {
        let mut entries = self.0.lock();
        if entries.len() >= CONNECTIONS_MAX {
            // The host with the most connections loses one.
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            for entry in entries.values() {
                *counts.entry(entry.peer).or_default() += 1;
            }
            displace(&mut entries, |entry| counts[&entry.peer]);
        }
        entries.insert(id, Entry { stream, peer, body_bytes: 0, is_busy: false });
        Slot { slots: self.clone(), id }
    }
}

impl Slot {
    /// Makes room for a body at the cost of the largest others. Returns whether there is room.
    pub fn reserve(&self, body_bytes: usize) -> bool {
        let mut entries = self.slots.0.lock();
        let busy = entries.values().filter(|entry| entry.is_busy);
        let busy_bytes: usize = busy.map(|entry| entry.body_bytes).sum();
        if busy_bytes + body_bytes > BODY_BYTES_MAX || !entries.contains_key(&self.id) {
            return false;
        }
        let mut bytes = body_bytes + entries.values().map(|entry| entry.body_bytes).sum::<usize>();
        while bytes > BODY_BYTES_MAX
            && let Some(displaced) = displace(&mut entries, |entry| entry.body_bytes)
        {
            bytes -= displaced.body_bytes;
        }
        // The connection itself may have been displaced.
        let Some(entry) = entries.get_mut(&self.id) else { return false };
        entry.body_bytes = body_bytes;
        true
    }

    /// Protects the connection while `work` runs. Returns `None` if too many others are protected.
    pub fn busy<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        {
            let mut entries = self.slots.0.lock();
            if entries.values().filter(|entry| entry.is_busy).count() >= BUSY_MAX {
                return None;
            }
            entries.get_mut(&self.id)?.is_busy = true;
        }
        let result = work();
        self.slots.0.lock().entry(self.id).and_modify(|entry| entry.is_busy = false);
        Some(result)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // The socket closes after the lock is released.
        let _entry = self.slots.0.lock().remove(&self.id);
    }
}

/// Disconnects the oldest of the connections with the highest `rank`, except busy ones.
fn displace(entries: &mut BTreeMap<u64, Entry>, rank: impl Fn(&Entry) -> usize) -> Option<Entry> {
    let candidates = entries.iter().filter(|(_, entry)| !entry.is_busy);
    // Of equal ones `min_by_key` returns the first, and `max_by_key` the last.
    let (&id, _) = candidates.min_by_key(|(_, entry)| Reverse(rank(entry)))?;
    let entry = entries.remove(&id)?;
    // Wakes its fiber. An error means that the connection is closed already.
    let _ = entry.stream.socket().shutdown(Shutdown::Both);
    Some(entry)
}
