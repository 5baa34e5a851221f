//! Applies a connection's replies and invalidations to the table, in the order of the stream.
//!
//! Does no I/O and reads no clock. The lease counts from when its barrier was *sent*, so no delay
//! in the node, the network or this process can extend it.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc;
use std::time::Duration;

use super::table::Table;
use crate::Reply;
use crate::reply_text::reply_text;

/// The reply of `PTTL` for a key without an expiry.
const NO_EXPIRY: i64 = -1;

/// What the replies to a request do to the table.
#[derive(Clone)]
pub(super) enum Effect {
    /// Caches this key from the replies of `GET` and `PTTL`.
    Fill(Box<[u8]>),
    /// Drops this key, which the request writes.
    Write(Box<[u8]>),
    /// Renews the lease, because the request is a barrier.
    Renew,
    Nothing,
}

impl Effect {
    pub fn is_write(&self) -> bool {
        matches!(self, Effect::Write(_))
    }
}

/// A request that was sent and lacks at least one reply.
struct Pending {
    effect: Effect,
    /// The uptime just before the request was sent.
    sent_at: Duration,
    commands: usize,
    /// Fewer than `commands`.
    replies: Vec<Reply>,
    caller: mpsc::SyncSender<Vec<Reply>>,
}

pub(super) struct State {
    pub table: Table,
    /// The requests on the open connection, oldest first.
    pending: VecDeque<Pending>,
    lease: Duration,
}

impl State {
    pub fn new(bytes_max: usize, lease: Duration) -> Self {
        Self { table: Table::new(bytes_max), pending: VecDeque::new(), lease }
    }

    /// Registers the next request of the stream. The receiver gets one reply per command.
    pub fn expect_replies(
        &mut self,
        commands: usize,
        effect: Effect,
        sent_at: Duration,
    ) -> mpsc::Receiver<Vec<Reply>> {
        debug_assert!(commands > 0);
        let (caller, receiver) = mpsc::sync_channel(1);
        self.pending.push_back(Pending { effect, sent_at, commands, replies: Vec::new(), caller });
        receiver
    }

    /// Applies `invalidate [KEY...]`. Any other message drops all keys.
    pub fn on_push(&mut self, push: &Reply) {
        let Reply::Array(items) = push else { return self.invalidate_all() };
        let [_, Reply::Array(keys)] = &items[..] else { return self.invalidate_all() };
        for key in keys {
            match key {
                Reply::Bulk(key) => self.invalidate(key),
                _ => self.invalidate_all(),
            }
        }
    }

    fn invalidate(&mut self, key: &[u8]) {
        self.table.invalidate(key);
        self.cancel_fills(|filled| filled == key);
    }

    fn invalidate_all(&mut self) {
        self.table.invalidate_all();
        self.cancel_fills(|_| true);
    }

    /// The node may have read such a key before the change, and it sends no second invalidation.
    fn cancel_fills(&mut self, has_changed: impl Fn(&[u8]) -> bool) {
        for pending in &mut self.pending {
            if matches!(&pending.effect, Effect::Fill(key) if has_changed(key)) {
                pending.effect = Effect::Nothing;
            }
        }
    }

    /// Adds a reply to the oldest request, and completes the request with its last one.
    pub fn on_reply(&mut self, reply: Reply) -> io::Result<()> {
        let Some(mut pending) = self.pending.pop_front() else {
            let reply = reply_text(&reply);
            return Err(io::Error::other(format!("a reply without a request: {reply}")));
        };
        pending.replies.push(reply);
        if pending.replies.len() < pending.commands {
            self.pending.push_front(pending);
            return Ok(());
        }
        match pending.effect {
            Effect::Fill(key) => self.fill(key, &pending.replies, pending.sent_at),
            Effect::Write(key) => self.table.invalidate(&key),
            Effect::Renew if !pending.replies.iter().any(Reply::is_error) => {
                self.table.lease_end = end_of(pending.sent_at, self.lease);
            }
            Effect::Renew | Effect::Nothing => {}
        }
        // The caller may have timed out.
        _ = pending.caller.send(pending.replies);
        Ok(())
    }

    fn fill(&mut self, key: Box<[u8]>, get_and_pttl: &[Reply], sent_at: Duration) {
        match get_and_pttl {
            [Reply::Nil, _] => self.table.insert(key, None, Duration::MAX),
            [Reply::Bulk(value), Reply::Integer(pttl @ NO_EXPIRY..)] => {
                let lifetime = match u64::try_from(*pttl) {
                    // `PTTL` may be rounded up.
                    Ok(ms) => Duration::from_millis(ms.saturating_sub(1)),
                    Err(_) => Duration::MAX,
                };
                self.table.insert(key, Some(value.clone()), end_of(sent_at, lifetime));
            }
            _ => self.table.invalidate(&key),
        }
    }

    /// Empties the table, whose invalidations no longer arrive, and fails the pending requests.
    pub fn on_close(&mut self) {
        self.table.invalidate_all();
        self.pending.clear();
    }
}

/// Ends a period 1 % early: clocks drift, and the leader slews log time by up to 0.8 %.
fn end_of(start: Duration, period: Duration) -> Duration {
    start.saturating_add(period - period / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(100);

    #[test]
    fn invalidation_cancels_only_the_fill_of_its_key() {
        let of = |key| Reply::Array(vec![Reply::bulk(key)]);
        for (keys, entries) in [(of("key"), 0), (Reply::Nil, 0), (of("other"), 1)] {
            let mut state = State::new(1000, LEASE);
            state.expect_replies(2, Effect::Fill((*b"key").into()), Duration::ZERO);
            state.on_reply(Reply::bulk("old")).unwrap();
            state.on_push(&Reply::Array(vec![Reply::bulk("invalidate"), keys]));
            state.on_reply(Reply::Integer(NO_EXPIRY)).unwrap();
            assert_eq!(state.table.stats().entries, entries);
        }
    }

    #[test]
    fn lease_counts_from_the_sending_of_a_successful_barrier() {
        let mut state = State::new(1000, LEASE);
        for (revision, end) in [(Reply::error("LIMIT"), 0), (Reply::Integer(1), 104)] {
            state.expect_replies(2, Effect::Renew, Duration::from_secs(5));
            state.on_reply(revision).unwrap();
            state.on_reply(Reply::OK).unwrap();
            assert_eq!(state.table.lease_end, Duration::from_secs(end));
        }
        assert!(state.on_reply(Reply::OK).is_err());
    }
}
