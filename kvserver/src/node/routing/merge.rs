//! Makes one reply of those that several partitions have given to the same call.

use squall_kvserver_core::command::{
    Call, Merge, SEVERAL_REVISIONS, merge_ranges, merge_slot_stats,
};
use squall_resp::Frame;

/// `replies` has one for each partition, and at least one.
pub(super) fn merge_replies(merge: Merge, call: &Call, mut replies: Vec<Frame>) -> Frame {
    let decisive = match merge {
        Merge::Found => replies.iter().position(|reply| !reply.is_error()).or(Some(0)),
        _ => replies.iter().position(Frame::is_error),
    };
    if let Some(at) = decisive.filter(|at| *at < replies.len()) {
        return replies.swap_remove(at);
    }
    match merge {
        Merge::Same | Merge::Found | Merge::Scan => replies.pop().unwrap_or(Frame::Nil),
        Merge::Sum => replies.iter().filter_map(integer).fold(0, i64::saturating_add).into(),
        Merge::Least => replies.iter().filter_map(integer).min().into(),
        Merge::Join => Frame::Array(replies.into_iter().flat_map(items).collect()),
        Merge::Or => {
            let any = |all: Vec<Frame>, next: Vec<Frame>| {
                all.iter().zip(&next).map(|(a, b)| integer(a).max(integer(b)).into()).collect()
            };
            Frame::Array(replies.into_iter().map(items).reduce(any).unwrap_or_default())
        }
        Merge::Digest => {
            let digest = |reply: &Frame| match reply {
                Frame::Status(digits) => u64::from_str_radix(digits, 16).ok(),
                _ => None,
            };
            let sum = replies.iter().filter_map(digest).fold(0, u64::wrapping_add);
            Frame::Status(format!("{sum:040x}").into())
        }
        Merge::Random => {
            replies.retain(|reply| *reply != Frame::Nil);
            let at = getrandom::u32().unwrap_or(0) as usize % replies.len().max(1);
            replies.into_iter().nth(at).unwrap_or(Frame::Nil)
        }
        Merge::SlotStats => merge_slot_stats(&call.args, replies.into_iter().flat_map(items))
            .unwrap_or_else(|error| error),
        Merge::Revision => merge_revisions(call, replies),
        Merge::Range | Merge::Prefix => {
            merge_ranges(&call.args, replies).unwrap_or_else(|error| error)
        }
    }
}

fn merge_revisions(call: &Call, mut replies: Vec<Frame>) -> Frame {
    match replies[..] {
        [_] => replies.remove(0),
        // It serves as a barrier. A watcher that starts from the lowest revision misses nothing.
        _ if call.is_bare_revision() => replies.iter().filter_map(integer).min().into(),
        [Frame::Integer(_), ..] => SEVERAL_REVISIONS,
        _ => {
            let mut partitions = Vec::from_iter(replies.into_iter().flat_map(items));
            partitions.sort_by_cached_key(|row| items(row.clone()).first().and_then(integer));
            Frame::Array(partitions)
        }
    }
}

fn integer(reply: &Frame) -> Option<i64> {
    if let Frame::Integer(number) = reply { Some(*number) } else { None }
}

fn items(reply: Frame) -> Vec<Frame> {
    match reply {
        Frame::Array(items) => items,
        Frame::Bulks(_, strings) => strings.iter().map(Frame::bulk).collect(),
        _ => Vec::new(),
    }
}
