//! The receipt of a blocking command: the start of the call that puts back what the command took
//! (`put_back/`).
//!
//! A receipt travels within the reply, so the session table, snapshots and RPCs keep it. No command
//! replies with a push, so a push is a reply with a receipt:
//!
//! ```text
//! push [reply, number of the command that puts back, its arguments without the elements ...]
//! ```
//!
//! A reply whose delivery the node must settle is wrapped once more:
//!
//! ```text
//! push [reply with a receipt, index of the delivery mode]
//! ```

use squall_resp::format_double;

use super::prelude::*;
use super::{Call, Internal, Spec};
use crate::store::DeliveryMode;

/// Wraps a reply with its receipt.
#[inline]
pub(crate) fn attach_receipt(reply: Frame, receipt: Option<Call>) -> Frame {
    let Some(Call { spec, args, .. }) = receipt else { return reply };
    let head = [reply, u64::from(spec.number).into()];
    let after_name = args.into_iter().skip(1).map(Frame::Bulk);
    Frame::Push(head.into_iter().chain(after_name).collect())
}

/// Returns the reply for the client, and the call that undoes it, if it has taken anything.
pub fn detach_receipt(wrapped: Frame) -> (Frame, Option<Call>) {
    let Frame::Push(mut parts) = wrapped else { return (wrapped, None) };
    let Some((reply, receipt)) = parts.split_first() else { return (Frame::NilArray, None) };
    let undo = undo_call(receipt, reply);
    (parts.swap_remove(0), undo)
}

/// Wraps a reply with a receipt, whose delivery the cluster has recorded.
pub(crate) fn attach_delivery_mode(wrapped: Frame, mode: DeliveryMode) -> Frame {
    Frame::Push(vec![wrapped, Frame::Integer(mode as i64)])
}

/// Precedes [`detach_receipt`]. Returns a mode if the node must settle the delivery.
pub fn detach_delivery_mode(mut wrapped: Frame) -> (Frame, Option<DeliveryMode>) {
    if let Frame::Push(parts) = &mut wrapped
        && let [Frame::Push(_), Frame::Integer(index)] = parts[..]
    {
        let mode = DeliveryMode::ALL.get(index as usize).map(|(mode, _)| *mode);
        return (parts.swap_remove(0), mode);
    }
    (wrapped, None)
}

fn undo_call(receipt: &[Frame], reply: &Frame) -> Option<Call> {
    let [Frame::Integer(number), arguments @ ..] = receipt else { return None };
    let spec = Spec::numbered(*number as u64)?;
    let mut args = vec![Bytes::from_static(spec.word.as_bytes())];
    for part in arguments.iter().chain(taken_elements(spec, reply)) {
        collect_strings(part, &mut args);
    }
    Call::new(spec, args).ok()
}

/// Returns the parts of `reply` that complete a receipt for the command `undo`.
fn taken_elements<'a>(undo: &Spec, reply: &'a Frame) -> &'a [Frame] {
    match reply {
        // The stream still has its entries.
        _ if undo.number == Internal::Unread.spec().number => &[],
        // The key precedes the elements.
        Frame::Array(items) => items.get(1..).unwrap_or_default(),
        element => core::slice::from_ref(element),
    }
}

fn collect_strings(frame: &Frame, strings: &mut Vec<Bytes>) {
    match frame {
        Frame::Bulk(bytes) => strings.push(bytes.clone()),
        Frame::Double(score) => strings.push(format_double(*score).as_bytes().to_vec().into()),
        Frame::Array(items) => {
            for item in paced(items) {
                collect_strings(item, strings);
            }
        }
        _ => {}
    }
}
