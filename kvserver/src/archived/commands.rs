//! Lists the commands of a log entry, for `kvctl backup log`.

use std::num::NonZeroU32;

use bytes::Bytes;
use squall_client::kvctl::replayer::LoggedCommand;
use squall_kvserver_core::command::{Call, flag};
use squall_kvserver_core::state_machine::{Entry, ProposalError};

pub(super) fn list(
    entry: &Bytes,
    visit: &mut dyn FnMut(LoggedCommand),
) -> Result<(), ProposalError> {
    let requests = Entry::decode_all(entry)?;
    for request in requests.iter().filter(|request| request.skew_ms().is_none()) {
        let batch = request.batch();
        let mut database = batch.database.into();
        let mut earlier_writes = 0;
        for call in batch.calls.iter().flat_map(Call::all) {
            if matches!(call.spec.name, "select" | "import|select") {
                let index = call.args.last().and_then(|index| squall_resp::parse_integer(index));
                database = index.and_then(|index| index.try_into().ok()).unwrap_or(database);
            } else if !call.is_transaction() && !call.spec.has(flag::READONLY) {
                visit(LoggedCommand {
                    request: NonZeroU32::new(request.position + 1).filter(|_| requests.len() > 1),
                    earlier_writes,
                    log_time_ms: request.proposal.now_ms,
                    database,
                    user: batch.caller.as_ref().map(|caller| &caller.user[..]),
                    name: call.spec.name,
                    keys: &call.keys().collect::<Vec<_>>(),
                });
                earlier_writes += 1;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use squall_kvserver_core::state_machine::Proposal;

    use super::*;

    #[test]
    fn writes_of_an_import_have_the_database_that_it_selects() {
        let words = |line: &'static str| Vec::from_iter(line.split(' ').map(Bytes::from));
        let commands = Vec::from(["DEL a", "IMPORT SELECT 2", "EXISTS b", "DEL b"].map(words));
        let entry = Proposal { commands, ..Proposal::tick(1) }.encode();
        let mut listed = Vec::new();
        list(&entry, &mut |command| listed.push((command.name, command.database))).unwrap();
        assert_eq!(listed, [("del", 0), ("del", 2)]);
    }
}
