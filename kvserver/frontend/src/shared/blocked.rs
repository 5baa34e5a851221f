//! The clients of this node that wait in a blocking command, so that the applier can wake them.
//!
//! The waits themselves are replicated state (`state_machine/waiters/`). There a wait names its
//! node and a token, and here the token leads to the client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use squall_resp::Frame;

use crate::clients::Client;
use crate::sync::StdMutex;

#[derive(Default)]
pub struct BlockedClients {
    /// Held while an event is posted, which may wait for the mailbox. So no event for a command
    /// arrives after [`Self::remove`].
    by_token: StdMutex<BTreeMap<u64, Arc<Client>>>,
    next_token: AtomicU64,
}

impl BlockedClients {
    /// Returns a new token, under which a wakeup reaches this client.
    pub fn insert(&self, client: &Arc<Client>) -> u64 {
        let token = self.next_token.fetch_add(1, Relaxed);
        self.by_token.lock().insert(token, Arc::clone(client));
        token
    }

    pub fn remove(&self, token: u64) {
        self.by_token.lock().remove(&token);
    }

    /// Hands a client its reply, or makes it repeat its command.
    pub fn wake(&self, token: u64, reply: Option<Frame>) {
        if let Some(client) = self.by_token.lock().get(&token) {
            client.mailbox.post(|mail| {
                mail.blocked.must_repeat = true;
                mail.blocked.reply = reply;
            });
        }
    }

    /// Makes every client repeat its command, because this node may have missed its wakeup.
    pub fn wake_all(&self) {
        for client in self.by_token.lock().values() {
            client.mailbox.post(|mail| mail.blocked.must_repeat = true);
        }
    }

    /// Ends the wait of a client with `reply`, and returns whether it was blocked.
    pub fn unblock(&self, client_id: u64, reply: Frame) -> bool {
        let by_token = self.by_token.lock();
        let Some(client) = by_token.values().find(|client| client.id == client_id) else {
            return false;
        };
        client.mailbox.post(|mail| mail.blocked.unblocked = Some(reply));
        true
    }
}
