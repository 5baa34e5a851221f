//! Runs a blocking command whose keys are in several partitions.
//!
//! The connection tries the command as a transaction, which never waits. If that finds nothing, it
//! leaves a listener at each key, and tries again when one wakes it. Only a try takes elements, so
//! a listener may be lost, late or repeated without harm to the data.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{iter, slice};

use squall_kvserver_core::command::prelude::{Outcome, Parsed};
use squall_kvserver_core::command::{Batch, Call, Group, Listener, Waiting, guarded};
use squall_resp::Frame;

use super::Connection;
use super::blocking::REPEAT_INTERVAL;
use super::delivery::{Delivery, RETRY_PAUSE, Served};
use super::replies::Replies;
use crate::clients::BlockedMail;
use crate::{BackendError, BatchKind, Division, IsWanted, Part, Selected};

/// How long a request about listeners waits for a leader.
const LEADER_WAIT: Duration = Duration::from_millis(50);

/// A wait, from its first try to its reply.
struct Wait {
    /// Its only call is the command.
    batch: Batch,
    token: u64,
    deadline: Option<Instant>,
    served: Served,
}

/// Why a try has no reply.
enum Miss {
    /// At one moment, no key had anything.
    Empty,
    /// Another client was faster.
    Overtaken,
    /// A partition has no leader, and the try has had no effect.
    NoLeader,
}

impl Connection<'_> {
    /// Executes the command, and writes its reply.
    #[inline(never)] // Its frame would deepen the stack of every blocked connection.
    pub(super) fn run_scattered(
        &mut self,
        call: Call,
        deadline: Option<Instant>,
        served: Served,
    ) -> Delivery {
        let shared = &self.front.shared;
        let token = shared.blocked.insert(&self.client);
        let waiting = Waiting::Allowed { owner: shared.owner, token };
        let batch = Batch { waiting, ..self.batch(vec![call]) };
        let mut wait = Wait { batch, token, deadline, served };
        let reply = self.try_until_served(&mut wait);
        shared.blocked.remove(token);
        self.client.mailbox.post(|mail| mail.blocked = BlockedMail::default());
        let delivery = self.reply_after_wait(&wait.batch, reply, wait.served);
        if wait.served == Served::AfterWait {
            self.flush();
            self.send_listeners(&wait, |listener| Listener { wanted: None, ..listener });
        }
        delivery
    }

    fn try_until_served(&mut self, wait: &mut Wait) -> Frame {
        loop {
            let miss = match self.try_scattered(wait) {
                Ok(reply) => return reply,
                Err(miss) => miss,
            };
            let is_late = wait.deadline.is_some_and(|deadline| deadline <= Instant::now());
            match miss {
                // A client that has begun to wait outlasts an election, as in one partition.
                Miss::NoLeader if is_late || wait.served == Served::AtOnce => {
                    return BackendError::NoLeader.into();
                }
                Miss::NoLeader => self.disconnect_if_stranded(&wait.batch),
                Miss::Empty if is_late => return Frame::NilArray,
                // If an element is left, the listener has its turn at once.
                Miss::Empty | Miss::Overtaken => {}
            }
            wait.served = Served::AfterWait;
            let listens = self.send_listeners(wait, |listener| listener);
            let repeat_at = Instant::now() + if listens { REPEAT_INTERVAL } else { RETRY_PAUSE };
            let wake_at = wait.deadline.map_or(repeat_at, |deadline| deadline.min(repeat_at));
            self.wait_until(wake_at, |mail| mail.blocked.has_event());

            let mail = self.client.mailbox.post(|mail| mail.blocked.take());
            if self.is_closing {
                // It has not timed out. If the node stops, the client sees the connection end.
                self.replies = Replies::Off;
                return Frame::NilArray;
            }
            if let Some(reply) = mail.unblocked {
                return reply;
            }
        }
    }

    fn try_scattered(&mut self, wait: &mut Wait) -> Result<Frame, Miss> {
        self.session.received = Instant::now();
        let Batch { calls, waiting, .. } = &mut wait.batch;
        let result = self.confirm_access(calls).and_then(|()| match &mut calls[0] {
            read if read.is_query() => self.read_streams(read).map(Some),
            read if read.spec.group == Group::Stream => self.take(read, waiting).map(Some),
            pop => self.pop_first(pop, waiting),
        });
        match result {
            Ok(None) => Err(Miss::Overtaken),
            Ok(Some(Frame::NilArray)) => Err(Miss::Empty),
            Err(error) if error == BackendError::NoLeader.into() => Err(Miss::NoLeader),
            Ok(Some(reply)) | Err(reply) => Ok(reply),
        }
    }

    /// Runs a pop or a move on as few keys as it can. Returns `None` if those have become empty.
    fn pop_first(&mut self, call: &Call, waiting: &Waiting) -> Parsed<Option<Frame>> {
        let sources = Vec::from_iter(call.wanted().into_iter().map(|(key, _)| key));
        let reads = sources.iter().map(|key| Call::of("exists", slice::from_ref(key)));
        let found = self.execute_apart(reads.collect(), BatchKind::Read);
        let first = found.iter().position(|exists| *exists == Some(true.into()));
        // A key without a reply may exist.
        let Some(first) = first.or(found.contains(&None).then_some(sources.len() - 1)) else {
            let at_one_moment = self.own_batch(vec![Call::of("exists", &sources)]);
            return match self.execute_all(&Arc::new(at_one_moment))?.remove(0) {
                Frame::Integer(existing) => Ok((existing == 0).then_some(Frame::NilArray)),
                error => Err(error),
            };
        };
        let call =
            if call.pops_first() { call.with_popped_keys(0..first + 1) } else { call.clone() };
        Ok(match self.take(&call, waiting)? {
            Frame::Nil | Frame::NilArray => (first + 1 == sources.len()).then_some(Frame::NilArray),
            reply => Some(reply),
        })
    }

    /// Runs a command without waiting. Its reply has a receipt.
    fn take(&mut self, call: &Call, waiting: &Waiting) -> Outcome {
        let transaction = guarded(self.database, iter::empty(), call.scattered_try())?;
        let mut batch = Batch { waiting: waiting.clone(), ..self.batch(vec![transaction]) };
        if let Some(caller) = &mut batch.caller {
            // The client has not made the read for the receipt.
            Arc::make_mut(caller).tracks_reads = false;
        }
        let part = Part { batch: Arc::new(batch), kind: BatchKind::Write, route: None };
        let outcome = self.send_to_cluster(&part)?;
        self.note_partition_of(&part);
        Ok(match self.final_reply(outcome) {
            Frame::Array(replies) => call.reply_to_scattered_try(replies),
            reply => reply,
        })
    }

    /// Runs an `XREAD`, and replaces its `$` and `+`, with which a later try would skip entries.
    fn read_streams(&mut self, read: &mut Call) -> Outcome {
        let streams = read.keys().count();
        let ids = read.args.len() - streams..read.args.len();
        let open = Vec::from_iter(ids.filter(|at| matches!(read.args[*at][..], [b'$' | b'+'])));
        let last_entry = |at: &usize| {
            let key = read.args[at - streams].clone();
            Call::of("xrevrange", &[key, "+".into(), "-".into(), "COUNT".into(), "1".into()])
        };
        let calls = open.iter().map(last_entry).chain([read.clone()]).collect();
        let mut replies = self.execute_all(&Arc::new(self.batch(calls)))?;
        for (at, entries) in open.into_iter().zip(&replies) {
            read.args[at] = match first_item(entries).and_then(first_item) {
                Some(Frame::Bulk(id)) => id.clone(),
                _ => "0".into(),
            };
        }
        Ok(replies.pop().unwrap_or(Frame::NilArray))
    }

    /// Sends a listener to each key, and returns whether all have arrived.
    fn send_listeners(&mut self, wait: &Wait, adjust: impl Fn(Listener) -> Listener) -> bool {
        let (owner, token) = (self.front.shared.owner, wait.token);
        let calls = (0..).zip(wait.batch.calls[0].wanted()).map(|(position, (key, wanted))| {
            adjust(Listener { owner, token, position, wanted: Some(wanted) }).at(key)
        });
        let replies = self.execute_apart(calls.collect(), BatchKind::Write);
        replies.iter().all(|reply| *reply == Some(Frame::OK))
    }

    /// Runs calls of one key each, in all their partitions at once. One that fails has no reply.
    fn execute_apart(&mut self, calls: Vec<Call>, kind: BatchKind) -> Vec<Option<Frame>> {
        let cluster = &self.front.cluster;
        let selected = match cluster.routing.divide(self.database, &calls) {
            Division::Whole(route) => {
                vec![Selected { route, positions: (0..calls.len()).collect() }]
            }
            Division::Parts(parts) => parts,
        };
        let parts = Vec::from_iter(selected.iter().map(|Selected { route, positions }| {
            let own = self.own_batch(positions.iter().map(|at| calls[*at].clone()).collect());
            Part { batch: Arc::new(Batch { may_postpone: true, ..own }), kind, route: *route }
        }));
        let started = Instant::now();
        let is_wanted: IsWanted = &|| started.elapsed() < LEADER_WAIT;
        let results = cluster.executor.execute_parts(&mut self.session, &parts, is_wanted);

        let mut replies = vec![None; calls.len()];
        for (Selected { positions, .. }, result) in selected.into_iter().zip(results) {
            for (at, reply) in positions.into_iter().zip(result.unwrap_or_default().replies) {
                replies[at] = Some(reply);
            }
        }
        replies
    }

    /// Returns a batch for which the client's cache and limits do not count.
    fn own_batch(&self, calls: Vec<Call>) -> Batch {
        Batch { database: self.database, calls, ..Batch::default() }
    }
}

fn first_item(reply: &Frame) -> Option<&Frame> {
    if let Frame::Array(items) = reply { items.first() } else { None }
}
