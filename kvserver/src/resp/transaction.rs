//! What a connection remembers between `WATCH`, `MULTI` and `EXEC`. What becomes of it is one command, see
//! [`crate::command::transaction`]: the versions of the watched keys are checked where the commands are executed, so nothing
//! needs to be remembered about a client anywhere else, and a failover in between does no harm.

use std::collections::BTreeMap;

use bytes::Bytes;
use squall_raft::offload_if;

use super::Reply;
use crate::command::{self, ConnectionCommand, Kind, LONG_COST};

/// What an argument counts beside its bytes, so that empty ones reach the limit, too.
const ARGUMENT_OVERHEAD_BYTES: usize = 1;
/// The same for a watched key, whose guard carries a version.
const WATCH_OVERHEAD_BYTES: usize = 32;

const ABORTED: Reply = Reply::error("EXECABORT Transaction discarded because of previous errors.");

/// The state of a connection's transaction.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Watched keys, each with its version and the store's revision at that time.
    watched: BTreeMap<Bytes, (u64, u64)>,
    watched_bytes: usize,
    queued: Option<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
    has_writes: bool,
    has_errors: bool,
    local: Vec<LocalCommand>,
}

/// A queued command that the connection answers, if the transaction takes place.
#[derive(Debug)]
pub(super) struct LocalCommand {
    /// Its place among the replies of `EXEC`.
    pub position: usize,
    pub command: ConnectionCommand,
    pub arguments: Vec<Bytes>,
}

/// What is to be executed for an `EXEC`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ready {
    /// This command, whose reply is that of the `EXEC`.
    Command(Vec<Bytes>),
    /// These reads, whose replies together are.
    Reads(Vec<Vec<Bytes>>),
}

impl Pending {
    /// Whether commands are queued now, not executed.
    pub fn is_queueing(&self) -> bool {
        self.queued.is_some()
    }

    pub fn begin(&mut self) -> Result<Reply, Reply> {
        if self.is_queueing() {
            return Err(Reply::error("ERR MULTI calls can not be nested"));
        }
        self.queued = Some(Queue::default());
        Ok(Reply::OK)
    }

    /// Notes that a command was refused, so that what was meant as a whole is not executed in part.
    pub fn note_error(&mut self) {
        if let Some(queue) = &mut self.queued {
            queue.has_errors = true;
        }
    }

    /// Queues a validated command.
    pub fn push(&mut self, command: Vec<Bytes>, kind: Kind, bytes_max: u64) -> Reply {
        let queue = self.queued.get_or_insert_default();
        queue.bytes += command.iter().map(|argument| argument.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>();
        if queue.bytes as u64 > bytes_max {
            queue.has_errors = true;
            // It is not executed any more; what is queued takes memory for nothing.
            (queue.commands, queue.local) = Default::default();
            let bytes = queue.bytes;
            return Reply::Error(
                format!(
                    "ERR transaction is at least {bytes} bytes, the limit is {bytes_max} (request_bytes_max)"
                )
                .into(),
            );
        }
        queue.has_writes |= kind == Kind::Write;
        let position = queue.commands.len() + queue.local.len();
        match kind {
            Kind::Connection(local) => {
                queue.local.push(LocalCommand { position, command: local, arguments: command })
            }
            Kind::Read | Kind::Write => queue.commands.push(command),
        }
        Reply::Status("QUEUED".into())
    }

    pub fn discard(&mut self) -> Result<Reply, Reply> {
        if !self.is_queueing() {
            return Err(Reply::error("ERR DISCARD without MULTI"));
        }
        *self = Self::default();
        Ok(Reply::OK)
    }

    pub fn may_watch(&self, bytes_max: u64) -> Result<(), Reply> {
        if self.is_queueing() {
            return Err(Reply::error("ERR WATCH inside MULTI is not allowed"));
        }
        let bytes = self.watched_bytes as u64;
        if bytes > bytes_max {
            let text =
                format!("ERR watched keys are {bytes} bytes, the limit is {bytes_max} (request_bytes_max)");
            return Err(Reply::Error(text.into()));
        }
        Ok(())
    }

    /// Watches keys that have these versions at `revision`. A watched key keeps its first version.
    pub fn watch(&mut self, keys: &[Bytes], versions: impl Iterator<Item = u64>, revision: u64) {
        for (key, version) in keys.iter().zip(versions) {
            self.watched.entry(key.clone()).or_insert_with(|| {
                self.watched_bytes += key.len() + WATCH_OVERHEAD_BYTES;
                (version, revision)
            });
        }
    }

    pub fn unwatch(&mut self) {
        self.watched.clear();
        self.watched_bytes = 0;
    }

    /// Ends the transaction, to be executed.
    pub fn take(&mut self) -> Result<(Ready, Vec<LocalCommand>), Reply> {
        let Some(queue) = self.queued.take() else {
            return Err(Reply::error("ERR EXEC without MULTI"));
        };
        let watched = std::mem::take(&mut self.watched);
        self.unwatch();
        if queue.has_errors {
            return Err(ABORTED);
        }
        if watched.is_empty() && !queue.has_writes {
            return Ok((Ready::Reads(queue.commands), queue.local));
        }
        let is_long = watched.len() >= LONG_COST || command::are_large(&queue.commands);
        let command = offload_if(is_long, || command::transaction(&guards(watched), queue.commands));
        Ok((Ready::Command(command), queue.local))
    }
}

fn guards(watched: BTreeMap<Bytes, (u64, u64)>) -> Vec<(Bytes, u64)> {
    let mut guards = Vec::with_capacity(watched.len() + 1);
    let mut since = None;
    for (key, (version, revision)) in watched {
        if version == 0 && since.replace(revision) != Some(revision) {
            guards.push(command::absent_since(revision));
        }
        guards.push((key, version));
    }
    guards
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn what_was_queued_becomes_one_command_that_checks_the_watched_keys() {
        let mut pending = Pending::default();
        pending.watch(&words("a b"), [7, 0].into_iter(), 9);
        pending.watch(&words("a"), [9].into_iter(), 9);
        assert_eq!(pending.begin(), Ok(Reply::OK));
        assert_eq!(pending.push(words("SET a 1"), Kind::Write, 100), Reply::Status("QUEUED".into()));
        pending.push(words("GET b"), Kind::Read, 100);
        let mut expected = words("TRANSACTION 3 a 7 since 0 b 0 3 SET a 1 2 GET b");
        expected[4] = command::absent_since(9).0;
        assert_eq!(pending.take().map(|(ready, _)| ready), Ok(Ready::Command(expected)));
        assert_eq!(pending.take().map(|(ready, _)| ready), Err(Reply::error("ERR EXEC without MULTI")));
        pending.begin().unwrap();
        pending.push(words("GET b"), Kind::Read, 100);
        assert_eq!(
            pending.take().map(|(ready, _)| ready),
            Ok(Ready::Reads(vec![words("GET b")])),
            "nothing is watched any more"
        );
    }

    #[test]
    fn an_error_and_too_much_end_in_an_abort() {
        let mut pending = Pending::default();
        pending.begin().unwrap();
        pending.push(words("SET a 1"), Kind::Write, 100);
        pending.note_error();
        assert_eq!(pending.take().map(|(ready, _)| ready), Err(ABORTED));
        pending.begin().unwrap();
        assert!(pending.push(words("SET a 1"), Kind::Write, 4).is_error());
        assert_eq!(pending.take().map(|(ready, _)| ready), Err(ABORTED));
    }
}
