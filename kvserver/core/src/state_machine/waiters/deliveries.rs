//! What blocking commands have taken, until their nodes have *settled* the deliveries.
//!
//! A node can die without a sign long before its blocked client is served. So the cluster keeps the
//! call that puts the elements back, and runs it when the leader finds the node absent. The node
//! settles before it replies to its client, or afterwards; see [`DeliveryMode`].
//!
//! With [`DeliveryMode::AtMostOnce`], a command that has not waited is not recorded: its node has
//! only just sent it, as it would send an `LPOP`.
//!
//! In a snapshot, for each delivery up to the end: node id, run, token and the time of its return
//! as varints, then the length of a batch, and that batch.

use alloc::collections::{BTreeMap, BTreeSet};

use squall_api::features::DELIVERIES;
use squall_api::partitions::Partition;
use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Term;

use super::Waiters;
use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::command::prelude::*;
use crate::command::{Batch, Footprint, Owner, Settlement, attach_delivery_mode, detach_receipt};
use crate::store::DeliveryMode;

/// Elements return after this long in log time, also if their node is present: it has lost the
/// reply, or cannot reach the leader.
const UNSETTLED_MS_MAX: u64 = 60 * 1000;

/// An owner, and its token for the blocking command.
pub(in crate::state_machine) type Address = (Owner, u64);

/// Whether a blocking command has waited for its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::state_machine) enum Waited {
    No,
    Yes,
}

#[derive(Debug)]
struct Delivery {
    /// Invariant: has one call.
    undo: Batch,
    /// In log time.
    return_ms: u64,
}

impl Delivery {
    fn put_back(self, db: &mut Writer) -> Frame {
        let Batch { database, calls, .. } = &self.undo;
        // A split has separated the keys of a move or a read, whose elements are still stored.
        if !Footprint::of(calls, *database).lies_in(&db.store.placement.partition) {
            return Frame::OK;
        }
        let selected = db.store.selected_index();
        db.store.select((*database).into());
        let reply = calls[0].run(db);
        db.store.select(selected);
        reply
    }
}

#[derive(Debug, Default)]
pub(super) struct Deliveries {
    all: BTreeMap<Address, Delivery>,
    /// Invariant: has each of `all`.
    by_return: BTreeSet<(u64, Address)>,
}

impl Deliveries {
    fn insert(&mut self, address: Address, delivery: Delivery) {
        // A request whose session was forgotten can run again.
        self.remove(address);
        self.by_return.insert((delivery.return_ms, address));
        self.all.insert(address, delivery);
    }

    fn remove(&mut self, address: Address) -> Option<Delivery> {
        let delivery = self.all.remove(&address)?;
        self.by_return.remove(&(delivery.return_ms, address));
        Some(delivery)
    }

    #[inline]
    pub fn next_return_ms(&self) -> Option<u64> {
        self.by_return.first().map(|(return_ms, _)| *return_ms)
    }

    /// Moves each delivery to the child that has its first key.
    pub fn divide(&mut self, children: &[Partition], divided: &mut [Waiters]) {
        for (address, delivery) in paced(core::mem::take(self).all) {
            let Batch { database, calls, .. } = &delivery.undo;
            let first_key = Footprint::of([&Settlement::Deliver.call(&calls[0])], *database);
            if let Some(child) = children.iter().position(|child| first_key.fits(child)) {
                divided[child].deliveries.insert(address, delivery);
            }
        }
    }
}

impl Waiters {
    /// Records the delivery of a reply with a receipt, and returns what its node gets.
    pub fn record_delivery(
        &mut self,
        address: Address,
        reply: Frame,
        db: &Writer,
        waited: Waited,
        term: Term,
    ) -> Frame {
        let mode = db.store.settings.delivery_mode();
        if db.store.level() < DELIVERIES
            || (mode == DeliveryMode::AtMostOnce && waited == Waited::No)
        {
            return reply;
        }
        let (_, Some(undo)) = detach_receipt(reply.clone()) else { return reply };
        let database = db.store.selected_index() as u8;
        let undo = Batch { database, calls: vec![undo], ..Batch::default() };
        let return_ms = db.now_ms + UNSETTLED_MS_MAX;
        self.deliveries.insert(address, Delivery { undo, return_ms });
        self.presence.add(address.0, term);
        attach_delivery_mode(reply, mode)
    }

    /// Replies 1 if the delivery was still unsettled, or with the error of putting it back.
    pub fn settle(&mut self, address: Address, settlement: Settlement, db: &mut Writer) -> Frame {
        let Some(delivery) = self.deliveries.remove(address) else { return Frame::Integer(0) };
        let Batch { database, calls, .. } = &delivery.undo;
        if settlement == Settlement::PutBack && db.store.locks().stop(&calls[0], *database) {
            // The next tick tries again.
            self.deliveries.insert(address, Delivery { return_ms: db.now_ms + 1, ..delivery });
            self.presence.owners.insert(address.0);
            return Frame::Integer(1);
        }
        let undone = (settlement == Settlement::PutBack).then(|| delivery.put_back(db));
        undone.filter(Frame::is_error).unwrap_or(Frame::Integer(1))
    }

    /// Puts back the deliveries whose time is up.
    #[inline]
    pub fn return_overdue(&mut self, db: &mut Writer) {
        while let Some(&(return_ms, address)) = self.deliveries.by_return.first()
            && return_ms <= db.now_ms
        {
            self.give_up(address, db);
        }
    }

    /// Puts back the deliveries of `absent`.
    pub fn return_from(&mut self, absent: &[Owner], db: &mut Writer) {
        let addresses = self.deliveries.all.keys().filter(|(owner, _)| absent.contains(owner));
        for address in paced(Vec::from_iter(addresses.copied())) {
            self.give_up(address, db);
        }
    }

    #[cold]
    fn give_up(&mut self, address: Address, db: &mut Writer) {
        let is_dropped = planted(Bug::UnconfirmedElementDropped);
        self.settle(
            address,
            if is_dropped { Settlement::Deliver } else { Settlement::PutBack },
            db,
        );
    }

    pub fn encode_deliveries(&self) -> Vec<u8> {
        let (mut out, mut batch) = (Vec::new(), Vec::new());
        for ((owner, token), Delivery { undo, return_ms }) in &self.deliveries.all {
            owner.encode(&mut out);
            put_varint(&mut out, *token);
            put_varint(&mut out, *return_ms);
            batch.clear();
            undo.encode(&mut batch);
            put_bytes(&mut out, &batch);
        }
        out
    }

    /// Returns `None` for malformed bytes. The elements share the memory of `whole`.
    pub fn decode_deliveries(&mut self, whole: &Bytes) -> Option<()> {
        let rest = &mut &whole[..];
        while !rest.is_empty() {
            let address = (Owner::take(rest)?, take_varint(rest)?);
            let return_ms = take_varint(rest)?;
            let undo = Batch::decode(whole, take_slice(rest)?)?;
            if undo.calls.len() != 1 {
                return None;
            }
            self.deliveries.insert(address, Delivery { undo, return_ms });
        }
        Some(())
    }
}
