//! The receipts of moves and reads whose keys are in several partitions. No partition could put
//! those back, so the client's node makes their receipts from the replies.

use squall_api::features::LEVEL;

use super::pops::{PopSource, next_element};
use super::streams::{add_range, empty_receipt};
use crate::command::data_types::collection::Queue;
use crate::command::data_types::list::{end_keyword, ends_of_move};
use crate::command::data_types::stream::{ReadOptions, parse_id};
use crate::command::prelude::*;
use crate::command::{Call, Composite, Internal, attach_receipt};
use crate::store::types::List;
use crate::store::types::stream::Id;

/// `origin key end` replies with the numbers of a [`PopSource`]: `taken`, and the expiry or nil.
pub fn origin(args: &[Bytes]) -> Parsed<impl Query> {
    let end = List::parse_end(&args[2])?;
    Ok(move |db: Reader| {
        let taken =
            next_element(db, &args[1], end).and_then(|it| db.store.put_backs.first_taken(it));
        let expiry_ms = db.record(&args[1]).and_then(|record| record.expires_at_ms());
        let expiry_ms = expiry_ms.map_or(Frame::Nil, Frame::from);
        Ok(Frame::Array(vec![taken.unwrap_or(db.store.revision()).into(), expiry_ms]))
    })
}

impl Call {
    /// Returns the commands of the transaction that tries this blocking command.
    pub fn scattered_try(&self) -> Vec<Call> {
        let moves = Composite::of(self) == Some(Composite::MoveElement);
        let origin = ends_of_move(&self.args).ok().filter(|_| moves).map(|(end, ..)| {
            Call::internal(Internal::Origin, [self.args[1].clone(), end_keyword(end).into()])
        });
        origin.into_iter().chain([self.clone()]).collect()
    }

    /// Returns its reply, with a receipt, from those to [`Self::scattered_try`].
    pub fn reply_to_scattered_try(&self, mut replies: Vec<Frame>) -> Frame {
        let reply = replies.pop().unwrap_or(Frame::NilArray);
        let receipt = match (Composite::of(self), &replies[..], &reply) {
            (_, [Frame::Array(origin)], Frame::Bulk(_)) => receipt_of_move(&self.args, origin),
            (Some(Composite::ReadStreams), ..) => receipt_of_read(&self.args, &reply),
            // A pop has its receipt already.
            _ => None,
        };
        attach_receipt(reply, receipt)
    }
}

fn receipt_of_move(args: &[Bytes], origin: &[Frame]) -> Option<Call> {
    let number = |at: usize| match origin.get(at)? {
        Frame::Integer(number) => Some(*number as u64),
        _ => None,
    };
    let (end, push_end, _) = ends_of_move(args).ok()?;
    let source = PopSource { key: args[1].clone(), end, taken: number(0)?, expiry_ms: number(1) };
    Some(source.receipt_of_move(&args[2], push_end))
}

fn receipt_of_read(args: &[Bytes], reply: &Frame) -> Option<Call> {
    let read = ReadOptions::parse(args, LEVEL).ok()?;
    let streams: Vec<(&Frame, &Frame)> = match reply {
        Frame::Map(pairs) => pairs.iter().map(|(key, entries)| (key, entries)).collect(),
        pairs => {
            items(pairs).iter().map(items).filter_map(|it| it.first().zip(it.last())).collect()
        }
    };
    let mut receipt = None;
    for (key, entries) in streams {
        let is_new = |(own, id): &(&Bytes, &Bytes)| *id == ">" && Frame::from(*own) == *key;
        let Some((key, _)) = read.streams().find(is_new) else { continue };
        // One by one: between two of them may lie an entry of another read.
        for entry in paced(items(entries)) {
            let [Frame::Bulk(id), ..] = items(entry) else { continue };
            let id = parse_id(id).ok()?;
            let receipt = receipt.get_or_insert_with(|| empty_receipt(&read));
            add_range(receipt, key, id.previous().unwrap_or(Id::MIN), id);
        }
    }
    receipt
}

fn items(reply: &Frame) -> &[Frame] {
    if let Frame::Array(items) = reply { items } else { &[] }
}
