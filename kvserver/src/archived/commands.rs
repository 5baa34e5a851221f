//! Lists the commands of a log entry, for `kvctl backup log`. A transaction across partitions has
//! all its commands at its Commit, and none at its other steps.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytes::Bytes;
use squall_client::kvctl::replayer::{LoggedCommand, LoggedPiece};
use squall_kvserver_core::command::{Batch, Call, Spec, flag};
use squall_kvserver_core::cross::Step;
use squall_kvserver_core::state_machine::{Entry, ProposalError};

struct Listed<'a> {
    database: u64,
    name: &'static str,
    keys: Vec<&'a Bytes>,
}

/// Those of a `place` without a value.
const REMOVAL_ARGS: usize = 3;

pub(super) fn list(
    entry: &Bytes,
    visit: &mut dyn FnMut(LoggedCommand),
) -> Result<(), ProposalError> {
    let requests = Entry::decode_all(entry)?;
    for request in requests.iter().filter(|request| request.skew_ms().is_none()) {
        let batch = request.batch();
        let others: Vec<Batch> = match batch.step() {
            None => Vec::new(),
            Some(Step::Commit { pieces, .. }) => {
                pieces.values().filter_map(|piece| Batch::decode(piece, piece)).collect()
            }
            Some(_) => continue,
        };
        let writes = join([batch].into_iter().chain(&others));
        for (earlier_writes, Listed { database, name, keys }) in (0..).zip(writes) {
            visit(LoggedCommand {
                request: NonZeroU32::new(request.position + 1).filter(|_| requests.len() > 1),
                earlier_writes,
                log_time_ms: request.proposal.now_ms,
                database,
                user: batch.caller.as_ref().map(|caller| &caller.user[..]),
                name,
                keys: &keys,
            });
        }
    }
    Ok(())
}

/// Lists the writes of all pieces. Their first `MSET`s count as one, then their second, and so on.
fn join<'a>(pieces: impl Iterator<Item = &'a Batch>) -> Vec<Listed<'a>> {
    let (mut all, mut positions) = (Vec::new(), BTreeMap::new());
    for piece in pieces {
        // A script is not in the pieces, but each names it.
        let names = piece.calls.iter().filter_map(Call::drafted_names).flatten();
        let scripts = names.filter_map(|name| Spec::named(name));
        let scripts = scripts.filter(|it| it.has(flag::LUA) && it.has(flag::MAY_REPLICATE));
        if all.is_empty() {
            let database = piece.database.into();
            all.extend(scripts.map(|it| Listed { database, name: it.name, keys: Vec::new() }));
        }
        let mut counts = BTreeMap::new();
        for (database, call) in writes_of(piece) {
            let (name, mut at) = (call.origin().name, all.len());
            if call.spec.has(flag::SEPARABLE) || call.merge().is_some() || name != call.spec.name {
                let count = counts.entry((database, name)).or_insert(0);
                *count += 1;
                at = *positions.entry((database, name, *count)).or_insert(at);
            }
            if at == all.len() {
                all.push(Listed { database, name, keys: Vec::new() });
            }
            all[at].keys.extend(call.keys());
            // The old name comes first, whichever partition has it.
            if name != call.spec.name && call.args.len() == REMOVAL_ARGS {
                all[at].keys.rotate_right(1);
            }
        }
    }
    all
}

fn writes_of(batch: &Batch) -> impl Iterator<Item = (u64, &Call)> {
    let mut database = batch.database.into();
    batch.all_calls().filter_map(move |call| {
        if matches!(call.spec.name, "select" | "import|select") {
            let index = call.args.last().and_then(|index| squall_resp::parse_integer(index));
            database = index.and_then(|index| index.try_into().ok()).unwrap_or(database);
            return None;
        }
        let is_listed = call.spec.action.may_write()
            && !call.spec.has(flag::TRANSACTION | flag::READONLY | flag::ACROSS)
            && !matches!(call.spec.name, "listen" | "remember");
        is_listed.then_some((database, call))
    })
}

pub(super) fn pieces(entry: &Bytes) -> Vec<LoggedPiece> {
    let piece_of = |request: &Entry| {
        let step = request.batch().step()?;
        let (attempt, _) = step.piece()?;
        let locks = if let Step::Commit { locks, .. } = step { locks } else { Vec::new() };
        let others = locks.iter().filter(|lock| lock.group != attempt.home);
        let other_locks = others.map(|lock| (lock.group, lock.index)).collect();
        Some(LoggedPiece { position: request.position, transaction: attempt.nonce, other_locks })
    };
    Entry::decode_all(entry).unwrap_or_default().iter().filter_map(piece_of).collect()
}

#[cfg(test)]
mod tests {
    use squall_kvserver_core::state_machine::Proposal;

    use super::*;

    /// Returns the name and database of each command that is listed for an entry with these.
    fn listed(lines: &[&'static str]) -> Vec<(&'static str, u64)> {
        let words = |line: &&'static str| Vec::from_iter(line.split(' ').map(Bytes::from));
        let commands = lines.iter().map(words).collect();
        let entry = Proposal { commands, ..Proposal::tick(1) }.encode();
        let mut listed = Vec::new();
        list(&entry, &mut |command| listed.push((command.name, command.database))).unwrap();
        listed
    }

    #[test]
    fn writes_of_an_import_have_the_database_that_it_selects() {
        let lines = ["DEL a", "IMPORT SELECT 2", "EXISTS b", "DEL b"];
        assert_eq!(listed(&lines), [("del", 0), ("del", 2)]);
    }

    #[test]
    fn commands_that_never_write_are_omitted() {
        let lines = ["ASKING", "ECHO a", "FUNCTION DUMP", "TIME", "EVAL return 0", "ACL DELUSER u"];
        assert_eq!(listed(&lines), [("eval", 0), ("acl|deluser", 0)]);
    }
}
