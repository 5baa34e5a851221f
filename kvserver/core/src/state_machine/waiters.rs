//! Blocked clients, as part of the replicated state. Owned by the state machine.
//!
//! A waiter is a request that is not done. When a key changes, its waiters run their command
//! again, oldest first. The reply goes to the waiter's session, so a retry gets the same element.
//!
//! An element must not go to a client whose node has died. The leader watches the nodes that have
//! had waiters (`node/presence.rs`), and suspends the waiters of one that it cannot reach. In a new
//! term no waiter is served before the leader has checked them all. A suspended waiter keeps its
//! place, and resumes when its node repeats the request.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use squall_raft_core::planted::{PlantedBug, planted};

use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::command::prelude::*;
use crate::command::{Batch, Blocking, Call, Owner, Wait, Waiting, attach_receipt};
use crate::state_machine::sessions::Sessions;
use crate::store::{ChangeRef, Mark};

/// A suspended waiter times out after this long, in log time.
const SUSPENDED_MS_MAX: u64 = 10 * 60 * 1000;
const NEVER: u64 = u64::MAX;

/// A notification for a blocked connection.
#[derive(Debug)]
pub struct Wakeup {
    pub owner: Owner,
    pub token: u64,
    /// `None`: the waiter is suspended, and the request must be repeated.
    pub reply: Option<Frame>,
}

#[derive(Clone, Debug)]
struct Waiter {
    session: (u128, u64),
    /// One call, with [`Waiting::Allowed`].
    batch: Batch,
    keys: Vec<Bytes>,
    /// The number of the type that it waits for.
    value_type: u8,
    deadline_ms: u64,
    suspended_ms: u64,
}

/// A database, a key, and the number of a type.
type Place = (u8, Bytes, u8);

impl Waiter {
    fn places(&self) -> impl Iterator<Item = Place> {
        paced(&self.keys).map(|key| (self.batch.database, key.clone(), self.value_type))
    }

    fn end_ms(&self) -> u64 {
        self.deadline_ms.min(self.suspended_ms.saturating_add(SUSPENDED_MS_MAX))
    }

    fn wakeup(&self, reply: Option<Frame>) -> Wakeup {
        match self.batch.waiting {
            Waiting::Allowed { owner, token } => Wakeup { owner, token, reply },
            _ => Wakeup { owner: (0, 0), token: 0, reply },
        }
    }
}

#[derive(Debug, Default)]
pub struct Waiters {
    /// By ticket, which is the order of arrival.
    all: BTreeMap<u64, Waiter>,
    /// The owners that the leader watches.
    owners: BTreeSet<Owner>,
    /// The term in which waiters are served.
    term: u64,

    /// Indexes of `all`. Suspended waiters are in no place.
    by_session: BTreeMap<(u128, u64), u64>,
    by_place: BTreeSet<(Place, u64)>,
    by_end: BTreeSet<(u64, u64)>,
    /// The keys whose waiters are to be tried. Empty between entries.
    ready: VecDeque<(u8, Bytes)>,
    pub wakeups: Vec<Wakeup>,
}

impl Waiters {
    /// Returns the owners to watch, and the term in which they were last checked.
    pub fn presence(&self) -> (&BTreeSet<Owner>, u64) {
        (&self.owners, self.term)
    }

    pub fn next_end_ms(&self) -> Option<u64> {
        self.by_end.first().map(|(at_ms, _)| *at_ms).filter(|at_ms| *at_ms != NEVER)
    }

    pub fn ticket(&self, session: (u128, u64)) -> Option<u64> {
        self.by_session.get(&session).copied()
    }

    pub fn add(&mut self, session: (u128, u64), batch: &Batch, wait: Wait, now_ms: u64, term: u64) {
        if self.owners.is_empty() {
            self.term = term;
        }
        let calls = vec![Call::unchecked(wait.args)];
        // The entry's time was rounded down, and a wait must not end early.
        let end_ms = now_ms.saturating_add(wait.timeout_ms + 1);
        let waiter = Waiter {
            session,
            batch: Batch { calls, caller: None, waiting: batch.waiting.clone(), ..*batch },
            keys: wait.keys,
            value_type: wait.value_type as u8,
            deadline_ms: if wait.timeout_ms == 0 { NEVER } else { end_ms },
            suspended_ms: NEVER,
        };
        self.insert(self.all.last_key_value().map_or(0, |(ticket, _)| ticket + 1), waiter);
    }

    fn insert(&mut self, ticket: u64, waiter: Waiter) {
        if waiter.suspended_ms == NEVER {
            self.by_place.extend(waiter.places().map(|place| (place, ticket)));
            self.owners.insert(waiter.wakeup(None).owner);
        }
        self.by_session.insert(waiter.session, ticket);
        self.by_end.insert((waiter.end_ms(), ticket));
        self.all.insert(ticket, waiter);
    }

    fn remove(&mut self, ticket: u64) -> Waiter {
        let waiter = self.all.remove(&ticket).expect("tickets come from the indexes");
        waiter.places().for_each(|place| _ = self.by_place.remove(&(place, ticket)));
        self.by_session.remove(&waiter.session);
        self.by_end.remove(&(waiter.end_ms(), ticket));
        waiter
    }

    pub fn finish(&mut self, ticket: u64, reply: Frame, sessions: &mut Sessions, now_ms: u64) {
        let waiter = self.remove(ticket);
        let kept = if planted(PlantedBug::WaiterReplyNotKept) { &Frame::NilArray } else { &reply };
        sessions.cache_replies(
            waiter.session.0,
            waiter.session.1,
            now_ms,
            core::slice::from_ref(kept),
        );
        self.wakeups.push(waiter.wakeup(Some(reply)));
    }

    /// Ends the waits whose time is up.
    pub fn expire(&mut self, sessions: &mut Sessions, now_ms: u64) {
        while let Some((_, ticket)) = self.by_end.first().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.finish(*ticket, Frame::NilArray, sessions, now_ms);
        }
    }

    pub fn resume(&mut self, ticket: u64) {
        let waiter = Waiter { suspended_ms: NEVER, ..self.remove(ticket) };
        self.ready.extend(waiter.places().map(|(database, key, _)| (database, key)));
        self.insert(ticket, waiter);
    }

    /// Suspends the waiters of `absent`, and serves the others in `term`.
    pub fn confirm(&mut self, absent: &[Owner], now_ms: u64, term: u64) {
        self.owners.retain(|owner| !absent.contains(owner));
        self.term = term;
        for (ticket, waiter) in
            paced(self.all.clone()).filter(|(_, waiter)| waiter.suspended_ms == NEVER)
        {
            if absent.contains(&waiter.wakeup(None).owner) {
                let waiter = Waiter { suspended_ms: now_ms, ..self.remove(ticket) };
                self.wakeups.push(waiter.wakeup(None));
                self.insert(ticket, waiter);
            }
        }
        self.note_all(|_| true);
    }

    /// Marks the awaited keys of some databases as ready.
    fn note_all(&mut self, has_changed: impl Fn(u8) -> bool) {
        for ((database, key, _), _) in
            self.by_place.iter().filter(|((database, ..), _)| has_changed(*database))
        {
            if self.ready.back().is_none_or(|last| (last.0, &last.1) != (*database, key)) {
                self.ready.push_back((*database, key.clone()));
            }
        }
    }

    fn note<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        let mut noted = BTreeSet::new();
        for (database, key) in paced(changes).map(|change| (change.database, change.key())) {
            let first = ((database, Bytes::copy_from_slice(key.unwrap_or_default()), 0), 0);
            let next = self.by_place.range(&first..).next().map(|(place, _)| place);
            let is_awaited =
                next.is_some_and(|next| next.0 == database && key.is_none_or(|key| next.1 == key));
            match key {
                _ if !is_awaited || !noted.insert((database, key)) => {}
                Some(_) => self.ready.push_back((database, first.0.1)),
                None => self.note_all(|other| other == database),
            }
        }
    }

    /// Serves the waiters of the keys that have changed after `seen`.
    #[inline]
    pub(crate) fn serve(
        &mut self,
        db: &mut Writer,
        seen: Mark,
        sessions: &mut Sessions,
        term: u64,
    ) {
        if !self.by_place.is_empty() && term == self.term {
            self.serve_ready(db, seen, sessions);
        }
        self.ready.clear();
    }

    fn serve_ready(&mut self, db: &mut Writer, mut seen: Mark, sessions: &mut Sessions) {
        let (selected, protocol) = (db.store.selected_index(), db.protocol);
        loop {
            // A waiter that moves an element may wake others.
            self.note(db.store.changes.after(seen));
            seen = db.store.changes.end();
            let Some((database, key)) = self.ready.pop_front() else { break };
            db.store.select(database.into());
            for value_type in [Type::List, Type::SortedSet, Type::Stream] {
                self.serve_place(db, (database, key.clone(), value_type as u8), sessions);
            }
        }
        db.store.select(selected);
        db.protocol = protocol;
    }

    fn serve_place(&mut self, db: &mut Writer, place: Place, sessions: &mut Sessions) {
        let mut from = 0;
        for () in paced(core::iter::repeat(())) {
            let Some(&(_, ticket)) =
                self.by_place.range((place.clone(), from)..(place.clone(), u64::MAX)).next()
            else {
                return;
            };
            let has_other_type = |record: &Record| record.value_type() as u8 != place.2;
            // The readers of a group also learn that their stream is gone.
            if place.2 != Type::Stream as u8
                && db.read().record(&place.1).is_none_or(has_other_type)
            {
                return;
            }
            let batch = &self.all[&ticket].batch;
            (db.protocol, db.blocking, from) =
                (batch.protocol, Blocking::Woken(place.1.clone()), ticket + 1);
            // Each reader of a stream gets a copy. What a pop takes must never be dropped.
            let (call, copies) = (&batch.calls[0], place.2 == Type::Stream as u8);
            let reply = if copies { db.run_counted(call) } else { call.run(db) };
            let reply = attach_receipt(reply, db.receipt.take());
            if !matches!(core::mem::replace(&mut db.blocking, Blocking::Never), Blocking::Waits(_))
            {
                self.finish(ticket, reply, sessions, db.now_ms);
            }
        }
    }

    /// Encodes the term, the owners, and the waiters in their order. Numbers are varints.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, mut batch) = (Vec::new(), Vec::new());
        let owners = self.owners.iter().flat_map(|owner| [owner.0, owner.1]);
        put_varint(&mut out, self.term);
        put_varint(&mut out, self.owners.len() as u64);
        owners.for_each(|number| put_varint(&mut out, number));
        for waiter in self.all.values() {
            out.extend(waiter.session.0.to_le_bytes());
            out.push(waiter.value_type);
            for number in [
                waiter.session.1,
                waiter.deadline_ms,
                waiter.suspended_ms,
                waiter.keys.len() as u64,
            ] {
                put_varint(&mut out, number);
            }
            waiter.keys.iter().for_each(|key| put_bytes(&mut out, key));
            batch.clear();
            waiter.batch.encode(&mut batch);
            put_bytes(&mut out, &batch);
        }
        out
    }

    pub fn decode(whole: &Bytes) -> Option<Self> {
        let rest = &mut &whole[..];
        let mut waiters = Self { term: take_varint(rest)?, ..Self::default() };
        for _ in 0..take_varint(rest)? {
            waiters.owners.insert((take_varint(rest)?, take_varint(rest)?));
        }
        while !rest.is_empty() && !planted(PlantedBug::WaitersLostInSnapshot) {
            let client_id = u128::from_le_bytes(rest.split_off(..16)?.try_into().ok()?);
            let waiter = Waiter {
                value_type: *rest.split_off_first()?,
                session: (client_id, take_varint(rest)?),
                deadline_ms: take_varint(rest)?,
                suspended_ms: take_varint(rest)?,
                keys: (0..take_varint(rest)?)
                    .map(|_| Some(whole.slice_ref(take_slice(rest)?)))
                    .collect::<Option<_>>()?,
                batch: Batch::decode(whole, take_slice(rest)?)
                    .filter(|batch| matches!(&batch.calls[..], [call] if call.may_block()))?,
            };
            waiters.insert(waiters.all.len() as u64, waiter);
        }
        Some(waiters)
    }
}
