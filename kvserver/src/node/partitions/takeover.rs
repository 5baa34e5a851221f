//! A node's part in a takeover, by which the surviving nodes continue without a lost quorum.
//!
//! 1. **Fence.** Each survivor takes a new origin, so it refuses the other nodes for good. Its logs
//!    then no longer change, unless `rewind.rs` must shorten them first.
//! 2. **Order.** `kvctl` finds the best log of each group. That node records an *order*, a file
//!    `takeover-<group>-<term>-<log time>` with the new members. All survivors restart, which drops
//!    what they know of the old leaders.
//! 3. **Obey.** Before the group starts, the node appends two entries to its log: the members, in
//!    which it is the only voter, and a skip of the revisions that lost writes may have had. It
//!    elects itself, and commits its whole log.
//!
//! The other survivors are learners whose logs are a part of that one, or differ only in entries
//! that were never committed. So they copy nothing, and become voters as any learner does.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, Internal};
use squall_kvserver_core::state_machine::{LeaderMemory, Proposal};
use squall_raft::core::types::{Entry, EntryKind, HardState, NodeId, Term};
use squall_raft::core::{MemberChange, Membership};
use squall_raft::group::Storage;

use crate::node::cluster::REVISIONS_SKIPPED;
use crate::node::marker;

fn prefix(group: GroupId) -> String {
    format!("takeover-{group}-")
}

/// Returns the members in which `own` is the only voter; `None` if it is no member.
pub(super) fn sole_voter(
    old: &Membership,
    own: NodeId,
    survivors: &[NodeId],
) -> Option<Membership> {
    let member = old.get(own)?;
    let others = old.iter().filter(|(id, ..)| *id != own && survivors.contains(id));
    let learners = others.map(|(id, member, _)| MemberChange::AddLearner {
        id,
        address: member.address.clone(),
        incarnation: member.incarnation,
    });
    let alone = Membership::bootstrap([(own, member.address.clone())]);
    alone.bound(&[(own, member.incarnation)]).changed(&Vec::from_iter(learners)).ok()
}

/// Records an order durably.
pub(super) fn order(
    dir: &Path,
    group: GroupId,
    (term, log_time_ms): (Term, u64),
    members: &Membership,
) -> io::Result<()> {
    let path = dir.join(format!("{}{term}-{log_time_ms}", prefix(group)));
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(&members.encode())?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Carries out the order for a group that has not started, if there is one.
pub(super) fn obey(dir: &Path, group: GroupId, storage: &mut Storage) -> io::Result<()> {
    let prefix = prefix(group);
    for name in marker::list(dir, &prefix)? {
        let numbers = name[prefix.len()..].split_once('-');
        let numbers = numbers.and_then(|(term, time)| term.parse().ok().zip(time.parse().ok()));
        // An order that is cut short was never acknowledged, and `kvctl` repeats it.
        if let Some(((term, time_ms), members)) =
            numbers.zip(Membership::decode(&fs::read(dir.join(&name))?))
        {
            append(storage, term, time_ms, &members)?;
            log::warn!("this node takes over group {group}; its members are {members}");
        }
        marker::remove(dir, &name)?;
    }
    Ok(())
}

fn append(storage: &mut Storage, term: Term, now_ms: u64, members: &Membership) -> io::Result<()> {
    let log = &mut storage.recovered;
    let last = log.entries.last().map_or(log.snapshot, Entry::position);
    if log.hard_state.term > term {
        return Ok(());
    }
    let skip = Call::internal(Internal::Skip, [REVISIONS_SKIPPED.to_string().into()]);
    let batch = Batch { calls: vec![skip], ..Batch::default() };
    let skip = Proposal::tick(now_ms).map(|_| &batch).encode_batch(LeaderMemory::default());
    // The members come last, so that no crash leaves them without the skip.
    let entries = [(EntryKind::Command, skip), (EntryKind::Members, members.encode())];
    let entry = |((kind, data), index)| Entry { index, term, kind, data };
    let entries = Vec::from_iter(entries.into_iter().zip(last.index + 1..).map(entry));
    log.hard_state = HardState { term, vote: None, ..log.hard_state };
    storage.log.append(Some(&log.hard_state), &entries).map_err(io::Error::other)?;
    storage.log.sync().map_err(io::Error::other)?;
    log.entries.extend(entries);
    Ok(())
}
