//! The released methods of the state machine, which take commands as arguments and return
//! [`Reply`]. The server uses entries, batches and frames.

use squall_resp::Reply;

use crate::command::prelude::*;
use crate::command::{Batch, Random};
use crate::state_machine::{ApplyError, Entry, KvStateMachine, LogPosition};

impl KvStateMachine {
    /// Applies a committed entry and returns a reply for each of its commands. If it has the
    /// requests of several clients, the commands of one that fails get error replies.
    ///
    /// # Errors
    /// [`ApplyError`]: no command was executed.
    pub fn apply(&mut self, entry: &Bytes) -> Result<Vec<Reply>, ApplyError> {
        let requests = Entry::decode_all(entry)?;
        let mut replies = Vec::new();
        for request in &requests {
            let outcome = self.apply_entry(request, LogPosition::default(), None);
            drop(self.take_notifications());
            match outcome {
                Ok(outcome) => replies.extend(outcome.encode(request.batch())),
                Err(error) if requests.len() == 1 => return Err(error),
                Err(error) => {
                    replies.extend(vec![error!("ERR {error}"); request.batch().calls.len()])
                }
            }
        }
        Ok(Reply::all(replies))
    }

    /// Runs reads at the later of `now_ms` and log time, so that an expired key stays expired.
    pub fn query(&self, now_ms: u64, commands: &[Vec<Bytes>]) -> Vec<Reply> {
        let batch = Batch::from(commands.to_vec());
        Reply::all(self.query_batch(now_ms, &batch, &mut Random(now_ms)).replies)
    }

    /// Prefetches the records of the next few entries. Changes no state.
    pub fn expect<'a>(&self, entries: impl Iterator<Item = &'a Bytes>) {
        self.prefetch_entries(entries);
    }

    /// Prefetches the records of the next few reads.
    pub fn expect_queries<'a>(&self, commands: impl Iterator<Item = &'a Vec<Bytes>>) {
        self.prefetch(0, commands.filter_map(|arguments| arguments.get(1)).map(|key| &key[..]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::{MachineOptions, Proposal};

    #[test]
    fn machine_applies_entries_and_runs_reads() {
        let options = MachineOptions { hash_key: 1, sessions: Default::default() };
        let mut machine = KvStateMachine::new(options);
        let commands = vec![vec![Bytes::from("INCR"), "a".into()]];
        let entry = Proposal { commands, ..Proposal::tick(1) }.encode();
        machine.expect([&entry].into_iter());
        assert_eq!(machine.apply(&entry), Ok(vec![Reply::Integer(1)]));
        assert!(machine.apply(&entry.slice(1..)).is_err());

        let reads = [vec![Bytes::from("GET"), "a".into()]];
        machine.expect_queries(reads.iter());
        assert_eq!(machine.query(1, &reads), [Reply::bulk("1")]);
    }
}
