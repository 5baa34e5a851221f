//! Sends commands to the cluster in batches. A batch is one log entry, so it is atomic, and the
//! client's session applies it exactly once.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::super::output::quoted;
use super::gauges::EvictionWatch;
use super::memory::Memory;
use super::{Cluster, Command};
use crate::{KvClient, Reply};

const DATABASES: u64 = 16;
const BATCH_BYTES: usize = 512 << 10;
/// An import must outlast elections and restarts: after a timeout, a batch's outcome is unknown.
pub const TIMEOUT_MIN: Duration = Duration::from_secs(120);

pub struct Target {
    client: KvClient,
    batch: Vec<Command>,
    bytes: usize,
    request_bytes_max: usize,
    /// The database at the end of the batch.
    database: u64,
    pub memory_bytes_max: u64,
    evictions: EvictionWatch,
}

pub fn check_database(index: u64) -> Result<()> {
    ensure!(index < DATABASES, "database {index} is beyond the cluster's 0 to 15; MOVE its keys");
    Ok(())
}

/// Names a command and its key, but no value.
pub fn describe(command: &Command) -> String {
    let words = command.iter().take(2).map(|word| quoted(&word[..word.len().min(128)]));
    Vec::from_iter(words).join(" ")
}

fn select(database: u64) -> Command {
    command!["IMPORT", "SELECT", database.to_string()]
}

/// Bounds a command's share of a log entry, including a change of the database.
fn size(command: &Command) -> usize {
    command.iter().fold(64, |sum, argument| sum + argument.len() + 8)
}

fn execute(client: &KvClient, batch: &[Command]) -> Result<Vec<Reply>> {
    let replies = client.execute(batch.to_vec(), false).context("cannot write to the cluster")?;
    for (command, reply) in batch.iter().zip(&replies) {
        if let Reply::Error(text) = reply {
            bail!("the cluster refuses {}: {text}", describe(command));
        }
    }
    Ok(replies)
}

impl Target {
    pub fn new(cluster: &Cluster) -> Result<Self> {
        let client = KvClient::new(&cluster.config)?.with_timeout(cluster.timeout.max(TIMEOUT_MIN));
        let request_bytes_max = cluster.config.settings.limits().request_bytes_max as usize;
        let memory_bytes_max = cluster.config.settings.memory_bytes_max;
        let evictions = EvictionWatch::new(cluster);
        Ok(Self {
            client,
            memory_bytes_max,
            evictions,
            batch: Vec::new(),
            bytes: 0,
            request_bytes_max,
            database: 0,
        })
    }

    pub fn count_keys(cluster: &Cluster) -> Result<i64> {
        let batch = (0..DATABASES).flat_map(|index| [select(index), command!["DBSIZE"]]);
        let replies = execute(cluster.kv_client()?, &Vec::from_iter(batch))?;
        Ok(replies.iter().map(|reply| if let Reply::Integer(n) = reply { *n } else { 0 }).sum())
    }

    /// Runs commands outside the batch.
    pub fn execute(&self, commands: &[Command]) -> Result<Vec<Reply>> {
        execute(&self.client, commands)
    }

    /// Prepares the cluster for a copy. A full one would refuse a batch that also adds keys.
    pub fn begin(&mut self, deletes_keys: bool) -> Result<()> {
        self.flush()?;
        if deletes_keys {
            self.execute(&[command!["FLUSHALL"]])?;
        }
        self.evictions.reset()
    }

    /// Also fails if the cluster exceeds its limit, since an eviction may be about to follow.
    pub fn check_nothing_evicted(&mut self) -> Result<()> {
        let memory = Memory::of(self)?;
        memory.check(memory.used_bytes)?;
        self.evictions.check()
    }

    fn add(&mut self, database: u64, command: Command) {
        if std::mem::replace(&mut self.database, database) != database {
            self.batch.push(select(database));
        }
        self.bytes += size(&command);
        self.batch.push(command);
    }

    /// Adds a command, and sends the batch if it is full.
    pub fn push(&mut self, database: u64, command: Command) -> Result<()> {
        self.add(database, command);
        self.flush_if_full()
    }

    /// Adds commands to one batch. Returns false if their size forces it to use several.
    pub fn push_together(&mut self, commands: Vec<(u64, Command)>) -> Result<bool> {
        // A log entry has space for the largest request and a full batch.
        let bytes: usize = commands.iter().map(|(_, command)| size(command)).sum();
        let fits = bytes <= self.request_bytes_max;
        for (database, command) in commands {
            check_database(database)?;
            self.add(database, command);
            if !fits {
                self.flush_if_full()?;
            }
        }
        self.flush_if_full().map(|()| fits)
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        (self.bytes, self.database) = (0, 0);
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() { Ok(()) } else { execute(&self.client, &batch).map(drop) }
    }

    /// Releases the earliest held expiries. Returns when the next one is due, if one is left.
    pub fn release_expiries(&mut self) -> Result<Option<Duration>> {
        let replies = execute(&self.client, &[command!["IMPORT", "RELEASE"]])
            .context("some keys do not expire until you run `kvctl import --release-expiries`")?;
        let [Reply::Integer(due_ms)] = replies[..] else { return Ok(None) };
        Ok(Some(Duration::from_millis(due_ms.unsigned_abs())))
    }

    pub fn release_all_expiries(&mut self) -> Result<()> {
        while self.release_expiries()?.is_some() {}
        Ok(())
    }
}
