//! Receives the broadcasts of other nodes, and keeps those of each sender in order.
//!
//! A sender uses calls while this node responds, and one-way messages while it does not. They take
//! different connections, and either kind may be late. So each carries a [`Stamp`], and a published
//! message is dropped if one with a higher stamp was delivered. The first calls after a silence
//! wait for the one-way messages before them, so that a pause loses few.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use squall_fiber::offload_if;
use squall_kvserver_core::command::is_large_message;
use squall_kvserver_frontend::SharedState;
use squall_kvserver_frontend::sync::{Condvar, StdMutex};
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

/// The one-way messages may be lost. Well below the sender's timeout.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// It takes too long for a fiber to encode or copy a broadcast of this size.
const LARGE_BYTES_MIN: usize = 1 << 20;

/// Follows the results of published messages, where earlier releases ignore it: the node has no
/// subscribers, and promises that this lasts; see the front end's `shared/vacancy.rs`.
pub(super) const VACANT: &[u8] = b"V";

/// Follows the request in the body, where earlier releases ignore it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stamp {
    /// Identifies a run of the sender's process.
    pub run: u64,
    /// Each one-way message has the next number. The calls between two silences share one.
    pub number: u64,
}

impl Stamp {
    pub fn append_to(self, request: &[u8]) -> Bytes {
        let parts = [request, &self.run.to_le_bytes(), &self.number.to_le_bytes()];
        offload_if(request.len() >= LARGE_BYTES_MIN, || parts.concat().into())
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        Some(Self { run: rest.try_get_u64_le().ok()?, number: rest.try_get_u64_le().ok()? })
    }
}

#[derive(Default)]
pub(crate) struct Inbox {
    senders: Mutex<BTreeMap<NodeId, Arc<Sender>>>,
}

#[derive(Default)]
struct Sender {
    /// The highest stamp so far. Its lock covers the delivery.
    latest: StdMutex<Stamp>,
    advanced: Condvar,
}

/// The kind of RPC that has carried a broadcast.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    Call,
    /// The receiver must not wait: that would block Raft's messages.
    OneWay,
}

impl Inbox {
    /// Executes the requests of a broadcast, and returns the encoded response.
    pub fn receive(
        &self,
        front_state: &SharedState,
        from: NodeId,
        carrier: Carrier,
        mut body: Bytes,
    ) -> Bytes {
        let decoded = offload_if(is_large_message(body.len()), || Frame::decode(&mut body));
        let Ok(requests) = decoded else { return encode_broadcast(&Frame::EMPTY).into() };
        let respond = || front_state.respond(&requests);
        let Some(stamp) = Stamp::take(&mut body) else {
            return encode_broadcast(&respond()).into();
        };
        let sender = Arc::clone(self.senders.lock().entry(from).or_default());
        let results = sender.in_order(stamp, carrier, respond).unwrap_or(Frame::EMPTY);
        let mut response = encode_broadcast(&results);
        if carrier == Carrier::Call && front_state.promise_vacancy() {
            response.extend_from_slice(VACANT);
        }
        response.into()
    }
}

impl Sender {
    /// Runs `deliver`, unless `stamp` was overtaken.
    fn in_order<R>(&self, stamp: Stamp, carrier: Carrier, deliver: impl Fn() -> R) -> Option<R> {
        // One-way messages that were sent before this call have not arrived.
        let is_early = |latest: &mut Stamp| {
            carrier == Carrier::Call
                && latest.run == stamp.run
                && latest.number < stamp.number.saturating_sub(1)
        };
        let (mut latest, _) =
            self.advanced.wait_timeout_while(self.latest.lock(), WAIT_MAX, is_early);
        if latest.run == stamp.run && latest.number > stamp.number {
            return None;
        }
        let has_advanced = latest.number != stamp.number;
        *latest = stamp;
        if has_advanced {
            self.advanced.notify_all();
        }
        Some(deliver())
    }
}

/// Encodes a request or a response.
pub(super) fn encode_broadcast(frame: &Frame) -> Vec<u8> {
    let mut body = Vec::new();
    offload_if(frame.encoded_bytes_min() >= LARGE_BYTES_MIN, || frame.encode_lossless(&mut body));
    body
}

#[cfg(test)]
mod tests {
    use super::Carrier::{Call, OneWay};
    use super::*;

    fn delivers(sender: &Sender, carrier: Carrier, run: u64, number: u64) -> bool {
        sender.in_order(Stamp { run, number }, carrier, || ()).is_some()
    }

    #[test]
    fn overtaken_messages_are_dropped() {
        let sender = Sender::default();
        assert!(delivers(&sender, Call, 7, 0) && delivers(&sender, Call, 7, 0));
        assert!(delivers(&sender, OneWay, 7, 2));
        assert!(!delivers(&sender, Call, 7, 0), "a call that has timed out");
        assert!(!delivers(&sender, OneWay, 7, 1), "from a former connection");
        assert!(delivers(&sender, Call, 7, 9), "the messages before it are lost");
        assert!(!delivers(&sender, OneWay, 7, 8));
        assert!(delivers(&sender, Call, 8, 0), "the sender has restarted");
    }
}
