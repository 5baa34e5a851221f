//! Makes the reply to a command from those of its partitions.

use std::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Call, Merge, Replacement, Setup};
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, Protocol};

use crate::node::routing::merge::merge_replies;

/// Where the reply to a command comes from. A partition's replies are in the order of its calls.
pub(super) enum Source {
    Select,
    One(GroupId),
    /// The partition of each key.
    ByKey(Vec<GroupId>),
    Each(Vec<GroupId>, Merge),
    /// With the partition of each of its calls.
    Replaced(Replacement, Vec<GroupId>),
    Script(Frame, Vec<Scripted>),
}

/// A call that a script has added to a piece.
pub(super) struct Scripted {
    pub group: GroupId,
    /// The [`checksum`] of the reply on which the script has relied, if the piece must repeat that.
    pub expected: Option<u32>,
}

pub(super) fn checksum(reply: &Frame) -> u32 {
    let mut out = crc32c::Crc32cWriter::new(std::io::sink());
    reply.write_to(Protocol::Resp3, &mut out).expect("a sink does not fail");
    out.crc32c()
}

impl Source {
    /// `next_of` returns a partition's next reply. Returns `None` if one is missing or wrong.
    pub fn reply(
        &self,
        command @ (_, call): (u8, &Call),
        setup: &Setup,
        next_of: &mut impl FnMut(&GroupId) -> Option<Frame>,
    ) -> Option<Frame> {
        Some(match self {
            Source::Select => Frame::OK,
            Source::One(group) => next_of(group)?,
            Source::ByKey(groups) => join_by_key(call, groups, next_of)?,
            Source::Each(groups, merge) => {
                merge_replies(*merge, call, groups.iter().map(next_of).collect::<Option<_>>()?)
            }
            Source::Replaced(replacement, groups) => replacement.reply(
                command,
                setup,
                groups.iter().map(next_of).collect::<Option<_>>()?,
            ),
            Source::Script(reply, calls) => {
                for Scripted { group, expected } in paced(calls) {
                    let logged = next_of(group)?;
                    if expected.is_some_and(|expected| expected != checksum(&logged)) {
                        log::error!("group {group} has run a script's write unlike its draft");
                        return None;
                    }
                }
                reply.clone()
            }
        })
    }
}

fn join_by_key(
    call: &Call,
    groups: &[GroupId],
    next_of: &mut impl FnMut(&GroupId) -> Option<Frame>,
) -> Option<Frame> {
    let (mut arrays, mut others) = (BTreeMap::new(), Vec::new());
    for group in BTreeSet::from_iter(groups) {
        match next_of(group)?.expand() {
            Frame::Array(items) => drop(arrays.insert(group, items.into_iter())),
            other => others.push(other),
        }
    }
    match others.first() {
        Some(Frame::Integer(_)) => Some(merge_replies(Merge::Sum, call, others)),
        Some(_) => Some(merge_replies(Merge::Same, call, others)),
        None => {
            let items = paced(groups).map(|group| arrays.get_mut(group)?.next());
            items.collect::<Option<_>>().map(Frame::Array)
        }
    }
}
