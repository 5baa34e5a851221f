//! Sends commands to the cluster in batches. A batch is one log entry, so it is atomic, and the
//! client's session applies it exactly once. With partitions, that holds for each one's part.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use squall_client::{AdminClient, AdminError, KvClient, Reply};

use super::memory::Memory;
use super::metrics::{EvictionWatch, RETRY_PAUSE};
use super::partitions::{self, CROSSSLOT_ADVICE};
use super::words::describe;
use super::{Cluster, Command, DEFAULT_DATABASE, DatabaseCommand};
use crate::cli::replies::integer;

pub const DATABASES: u64 = 16;
/// A batch of this size is full.
const BATCH_BYTES: usize = 512 << 10;
/// Bounds what a log entry adds to a command, including a change of the database.
const COMMAND_OVERHEAD_BYTES: usize = 64;
/// Bounds what a log entry adds to each word of a command.
const WORD_OVERHEAD_BYTES: usize = 8;
/// An import must outlast elections and restarts: after a timeout, a batch's outcome is unknown.
pub const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// The cluster that an import writes to.
pub struct Target {
    client: KvClient,
    batch: Batch,
    request_bytes_max: usize,
    /// The setting; 0 without a limit.
    pub memory_bytes_max: u64,
    evictions: EvictionWatch,
    admin: Mutex<AdminClient>,
    /// Whether a split was planned, as of the last check of the memory.
    has_partitions: bool,
    /// Whether it had no keys at the start, and no copy has begun. A needless FLUSHALL would
    /// mislead an operator who later searches the archive for an accidental one.
    pub is_untouched: bool,
}

/// What a copy does with the keys that the cluster has already.
#[derive(Clone, Copy, PartialEq)]
pub enum ExistingKeys {
    Keep,
    Delete,
}

/// How the commands of a transaction reach the cluster.
#[derive(PartialEq)]
pub enum Delivery {
    Atomic,
    /// Their size forces several batches.
    InParts,
}

/// The commands that are not sent yet.
struct Batch {
    commands: Vec<Command>,
    /// An upper bound of their size in a log entry.
    bytes: usize,
    /// The database after the last command. A selection ends with its batch.
    database: u64,
}

impl Batch {
    const EMPTY: Self = Self { commands: Vec::new(), bytes: 0, database: DEFAULT_DATABASE };

    fn push(&mut self, database: u64, command: Command) {
        if self.database != database {
            self.database = database;
            self.commands.push(select(database));
        }
        self.bytes += entry_bytes(&command);
        self.commands.push(command);
    }
}

pub fn check_database(index: u64) -> Result<()> {
    ensure!(index < DATABASES, "database {index} is beyond the cluster's 0 to 15; MOVE its keys");
    Ok(())
}

fn select(database: u64) -> Command {
    command!["IMPORT", "SELECT", database.to_string()]
}

/// Bounds a command's share of a log entry.
fn entry_bytes(command: &Command) -> usize {
    let words_bytes: usize = command.iter().map(|word| word.len() + WORD_OVERHEAD_BYTES).sum();
    COMMAND_OVERHEAD_BYTES + words_bytes
}

/// Executes commands as one log entry. An error reply is a failure.
fn execute(client: &KvClient, commands: &[Command]) -> Result<Vec<Reply>> {
    let replies =
        client.write_batch(commands.to_vec(), None).context("cannot write to the cluster")?;
    for (command, reply) in commands.iter().zip(&replies) {
        if let Reply::Error(text) = reply {
            ensure!(!text.starts_with("UNCERTAIN"), "cannot write to the cluster: {text}");
            let advice = if text.starts_with("CROSSSLOT") { CROSSSLOT_ADVICE } else { "" };
            bail!("the cluster refuses {}: {text}{advice}", describe(command));
        }
    }
    Ok(replies)
}

/// Repeats a question while no node responds, for as long as a write would wait.
fn outlast_outage<T>(mut ask: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    let is_silence = |error: &anyhow::Error| {
        matches!(error.downcast_ref(), Some(AdminError::Node { .. } | AdminError::NoLeader { .. }))
    };
    loop {
        match ask() {
            Err(error) if is_silence(&error) && started.elapsed() < TIMEOUT_MIN => {
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

impl Target {
    pub fn new(cluster: &Cluster) -> Result<Self> {
        let settings = &cluster.config.settings;
        let client = KvClient::new(&cluster.config)?.for_import();
        Ok(Self {
            client: client.with_timeout(cluster.timeout.max(TIMEOUT_MIN)),
            batch: Batch::EMPTY,
            request_bytes_max: settings.limits().request_bytes_max as usize,
            memory_bytes_max: settings.memory_bytes_max,
            evictions: EvictionWatch::new(cluster),
            admin: Mutex::new(cluster.admin()),
            has_partitions: false,
            is_untouched: false,
        })
    }

    /// Counts the keys of all databases. It has the user's timeout, so an import into a cluster
    /// without a leader fails soon.
    pub fn count_keys(cluster: &Cluster) -> Result<i64> {
        let commands: Vec<_> =
            (0..DATABASES).flat_map(|index| [select(index), command!["DBSIZE"]]).collect();
        Ok(execute(cluster.kv_client()?, &commands)?.iter().filter_map(integer).sum())
    }

    /// See [`partitions::used_bytes`].
    pub(super) fn bytes_of_partitions(&self) -> Result<Option<u64>> {
        let admin = &mut self.admin.lock().expect("a request does not panic");
        outlast_outage(|| partitions::used_bytes(admin))
    }

    /// See [`partitions::capacity_bytes`].
    pub(super) fn capacity_of_partitions(&self) -> Result<u64> {
        let admin = &mut self.admin.lock().expect("a request does not panic");
        outlast_outage(|| partitions::capacity_bytes(admin, self.memory_bytes_max))
    }

    /// Runs commands outside the batch.
    pub fn execute(&self, commands: &[Command]) -> Result<Vec<Reply>> {
        execute(&self.client, commands)
    }

    /// Runs commands in a database as one log entry, outside the batch. Returns a reply for each,
    /// which may be an error.
    pub fn execute_in(&self, database: u64, mut commands: Vec<Command>) -> Result<Vec<Reply>> {
        commands.insert(0, select(database));
        let count = commands.len();
        let mut replies =
            self.client.write_batch(commands, None).context("cannot write to the cluster")?;
        ensure!(replies.len() == count, "the cluster has not answered each command");
        if let Reply::Error(text) = replies.remove(0) {
            bail!("the cluster refuses to select database {database}: {text}");
        }
        Ok(replies)
    }

    /// Prepares the cluster for a copy. A full one would refuse a batch that also adds keys.
    pub fn begin(&mut self, existing: ExistingKeys) -> Result<()> {
        self.flush()?;
        let is_untouched = std::mem::take(&mut self.is_untouched);
        if existing == ExistingKeys::Delete && !is_untouched {
            self.execute(&[command!["FLUSHALL"]])?;
        }
        self.evictions.reset()
    }

    /// Also fails if the cluster exceeds its limit, since an eviction may be about to follow.
    pub fn check_nothing_evicted(&mut self) -> Result<()> {
        let memory = Memory::of(self)?;
        self.has_partitions = memory.has_partitions;
        memory.check_fits(memory.used_bytes)?;
        self.evictions.check()
    }

    /// Adds a command, and sends the batch if it is full.
    pub fn push(&mut self, database: u64, command: Command) -> Result<()> {
        self.batch.push(database, command);
        self.flush_if_full()
    }

    /// Adds commands to one batch, if their size allows it.
    pub(super) fn push_transaction(
        &mut self,
        mut transaction: Vec<DatabaseCommand>,
    ) -> Result<Delivery> {
        if self.has_partitions {
            let divide = |DatabaseCommand { database, command }| {
                let parts = partitions::divide(command).into_iter();
                parts.map(move |command| DatabaseCommand { database, command })
            };
            transaction = transaction.into_iter().flat_map(divide).collect();
        }
        let bytes: usize = transaction.iter().map(|each| entry_bytes(&each.command)).sum();
        // A log entry has space for the largest request and a full batch.
        let delivery =
            if bytes <= self.request_bytes_max { Delivery::Atomic } else { Delivery::InParts };
        for DatabaseCommand { database, command } in transaction {
            check_database(database)?;
            self.batch.push(database, command);
            if delivery == Delivery::InParts {
                self.flush_if_full()?;
            }
        }
        self.flush_if_full()?;
        Ok(delivery)
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.batch.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Sends the batch, and waits until the cluster has applied it.
    pub fn flush(&mut self) -> Result<()> {
        let batch = std::mem::replace(&mut self.batch, Batch::EMPTY);
        if !batch.commands.is_empty() {
            self.execute(&batch.commands)?;
        }
        Ok(())
    }

    /// Releases the earliest held expiries. Returns when the next one is due, if one is left.
    pub fn release_expiries(&mut self) -> Result<Option<Duration>> {
        let replies = self
            .execute(&[command!["IMPORT", "RELEASE"]])
            .context("some keys do not expire until you run `kvctl import --release-expiries`")?;
        let [Reply::Integer(due_ms)] = replies[..] else { return Ok(None) };
        Ok(Some(Duration::from_millis(due_ms.unsigned_abs())))
    }

    pub fn release_all_expiries(&mut self) -> Result<()> {
        while self.release_expiries()?.is_some() {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_outlasts_an_outage_but_not_a_refusal() {
        let silence = || AdminError::NoLeader { waited: Duration::ZERO, last: String::new() };
        let mut replies =
            [Err(silence()), Ok(1), Err(AdminError::Refused("no".into())), Ok(2)].into_iter();
        let mut ask = || Ok(replies.next().unwrap()?);
        assert_eq!(outlast_outage(&mut ask).unwrap(), 1);
        assert_eq!(outlast_outage(&mut ask).unwrap_err().to_string(), "no");
    }
}
