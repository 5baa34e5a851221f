//! The calls that one partition gets of a request, and the transactions that carry them.

use std::collections::BTreeMap;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, Guard, Located, guarded};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use crate::node::routing::routes::Routes;

/// The calls of one partition.
#[derive(Default)]
pub(super) struct Piece {
    pub calls: Vec<Located>,
    /// Its draft has the effects of this many.
    pub drafted: usize,
    /// The size of the replacements among the others.
    pub replacement_bytes: u64,
    /// The others include a write of the client, which may be of any size.
    pub has_unmeasured_write: bool,
}

impl Piece {
    /// Returns the writes that its draft lacks, and must now get.
    pub fn take_undrafted(&mut self) -> Vec<Located> {
        (self.replacement_bytes, self.has_unmeasured_write) = (0, false);
        let new = &self.calls[std::mem::replace(&mut self.drafted, self.calls.len())..];
        new.iter().filter(|(_, call)| !call.is_query()).cloned().collect()
    }
}

/// Returns the calls with a `SELECT` before each change of the database.
pub(super) fn with_selects<'a>(
    calls: impl IntoIterator<Item = &'a Located>,
    mut selected: u8,
) -> Vec<Call> {
    let mut all = Vec::new();
    for (database, call) in paced(calls) {
        if std::mem::replace(&mut selected, *database) != *database {
            all.push(Call::of("select", &[database.to_string().into()]));
        }
        all.push(call.clone());
    }
    all
}

/// Drops the replies to the `SELECT`s of [`with_selects`].
pub(super) fn without_selects<'a>(
    calls: impl IntoIterator<Item = &'a Located>,
    mut selected: u8,
    replies: Vec<Frame>,
) -> impl Iterator<Item = Frame> {
    let mut replies = replies.into_iter();
    calls.into_iter().map_while(move |(database, _)| {
        replies.nth(usize::from(std::mem::replace(&mut selected, *database) != *database))
    })
}

pub(super) fn as_transaction(batch: Batch, guards: Vec<Guard>) -> Batch {
    let transaction = guarded(batch.database, guards.into_iter(), batch.calls);
    Batch { calls: vec![transaction.expect("the table has the command")], ..batch }
}

/// Returns the transactions that test the watched keys of each partition.
pub(super) fn guards_by_group(routes: &Routes, request: &Batch) -> Vec<(GroupId, Batch)> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for guard in paced(request.calls[0].guards(request.database)) {
        all.entry(routes.group_of_key(guard.database, &guard.key)).or_default().push(guard);
    }
    all.into_iter().map(|(group, own)| (group, as_transaction(Batch::default(), own))).collect()
}
