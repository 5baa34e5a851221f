//! The server that an export fills: its checks, and the batches of commands that it receives.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use squall_client::Reply;
use squall_rdb::Payload;

use super::{Setback, TIMEOUT_MIN, Unfit};
use crate::cli::Command;
use crate::cli::remote::{Connection, Remote};
use crate::cli::replies::{Info, integer};
use crate::cli::words::{describe, excerpt};

/// A batch of either size is full.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_COMMANDS: usize = 4096;
/// The first version with all commands that a copy needs.
const MAJOR_VERSION_MIN: u64 = 7;

pub struct Target {
    connection: Connection,
    /// The commands that are not sent yet.
    batch: Vec<Command>,
    batch_bytes: usize,
}

/// Turns an error reply into an error with advice.
fn refusal(command: &Command, text: &str) -> anyhow::Error {
    // The error for an unknown command quotes its arguments.
    let text = text.split(", with args").next().unwrap_or_default().trim_end_matches('.');
    let is_unknown = text.starts_with("ERR unknown command");
    let advice = match (&command[0][..], text.split(' ').next().unwrap_or_default()) {
        (_, "LOADING" | "BUSY" | "CLUSTERDOWN" | "TRYAGAIN" | "UNCERTAIN") => {
            return Setback::Target(io::Error::other(text.to_owned())).into();
        }
        (_, "NOAUTH") => "; check --user, and --password-file or REDISCLI_AUTH",
        (_, "OOM") => "; raise its maxmemory",
        (b"DUMP", _) => "; --no-verify omits the comparison",
        (_, "NOPERM") => "; the user needs ~* +@all",
        (b"HPEXPIREAT", _) if is_unknown => "; hash fields that expire need Redis 7.4 or Valkey 9",
        ([b'A', b'R', ..], _) if is_unknown => "; arrays need Redis 8.8",
        (b"JSON.SET", _) if is_unknown => "; JSON documents need Redis 8, or a JSON module",
        (b"RESTORE", "ERR") if has_module(command) => "; it needs the Bloom module of Redis",
        (b"SELECT", _) => "; raise its setting `databases`, or MOVE the keys",
        _ => "",
    };
    anyhow!("the target refuses {}: {text}{advice}", describe(command))
}

/// Whether the payload of a `RESTORE` belongs to a module.
fn has_module(restore: &Command) -> bool {
    let payload = restore.get(3).and_then(|dump| Payload::new(dump, u64::MAX).ok());
    payload.is_some_and(|payload| payload.has_module_value())
}

impl Target {
    pub fn connect(remote: &Remote, timeout: Duration) -> Result<Self> {
        let connection = remote.connect(timeout.max(TIMEOUT_MIN)).map_err(|error| {
            if !error.is::<io::Error>() {
                return error;
            }
            Setback::Target(io::Error::other(error.root_cause().to_string())).into()
        })?;
        Ok(Self { connection, batch: Vec::new(), batch_bytes: 0 })
    }

    /// Sends commands outside the batch, and waits for their replies, which may be errors.
    fn exchange(&mut self, commands: &[Command]) -> Result<Vec<Reply>, Setback> {
        commands.iter().for_each(|command| self.connection.push(command));
        self.connection.flush().map_err(Setback::Target)?;
        commands.iter().map(|_| self.connection.receive().map_err(Setback::Target)).collect()
    }

    /// Runs commands outside the batch. An error reply is a failure.
    pub fn execute(&mut self, commands: &[Command]) -> Result<Vec<Reply>> {
        let replies = self.exchange(commands)?;
        for (command, reply) in commands.iter().zip(&replies) {
            match reply {
                Reply::Error(text) => return Err(refusal(command, text)),
                // The cluster sends it only for a key with an expiry.
                Reply::Integer(0) if command[0] == "PERSIST" => {
                    return Err(Setback::Expired(excerpt(&command[1])).into());
                }
                _ => {}
            }
        }
        Ok(replies)
    }

    /// Returns the reply, which is an error if the target lacks or forbids the command.
    pub fn try_call(&mut self, command: Command) -> Result<Reply> {
        Ok(self.exchange(&[command])?.remove(0))
    }

    /// Adds a command, and sends the batch if it is full.
    pub fn push(&mut self, command: Command) -> Result<()> {
        self.batch_bytes += command.iter().map(|word| word.len()).sum::<usize>();
        self.batch.push(command);
        let is_full = self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_COMMANDS;
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Sends the batch, and waits until the target has applied it.
    pub fn flush(&mut self) -> Result<()> {
        self.batch_bytes = 0;
        let batch = std::mem::take(&mut self.batch);
        self.execute(&batch).map(drop)
    }

    /// Fails while the target loads its data, because it then counts only a part of its keys.
    pub fn info(&mut self) -> Result<Info> {
        let replies = self.execute(&[command!["INFO"]])?;
        let info = Info::from_reply(&replies[0]).context("the target is not Redis")?;
        if info.number("loading") == Some(1) {
            return Err(Setback::Target(io::Error::other("it is loading its data")).into());
        }
        Ok(info)
    }

    /// Returns `None` if the target forbids `CLIENT ID`.
    pub fn client_id(&mut self) -> Result<Option<i64>> {
        Ok(integer(&self.try_call(command!["CLIENT", "ID"])?))
    }

    /// Returns the sources of its libraries, sorted; none if it forbids `FUNCTION`.
    pub fn libraries(&mut self) -> Result<Vec<Vec<u8>>> {
        let command = command!["FUNCTION", "DUMP"];
        match self.try_call(command.clone())? {
            Reply::Bulk(dump) => sorted_libraries(&dump),
            Reply::Error(text) => {
                let error = refusal(&command, &text);
                if error.is::<Setback>() { Err(error) } else { Ok(Vec::new()) }
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Makes its libraries those of a reply to `FUNCTION DUMP`.
    pub fn set_libraries(&mut self, dump: &[u8]) -> Result<()> {
        let sources = sorted_libraries(dump)?;
        if self.libraries()? != sources {
            self.execute(&[command!["FUNCTION", "FLUSH"]])?;
            for source in sources {
                self.execute(&[command!["FUNCTION", "LOAD", source]])?;
            }
        }
        Ok(())
    }
}

fn sorted_libraries(dump: &[u8]) -> Result<Vec<Vec<u8>>> {
    let mut sources = Payload::new(dump, u64::MAX)?.functions()?;
    sources.sort();
    Ok(sources)
}

/// Fails unless a server with the first `INFO` can take the data of one with the second.
pub fn check_fit(target: &Info, cluster: &Info) -> Result<()> {
    let unfit = |problem: &str| Unfit(format!("the target {problem}"));
    ensure!(target.field("run_id") != cluster.field("run_id"), unfit("is this cluster"));
    ensure!(target.field("role") != Some("slave"), unfit("is a replica; export to its primary"));
    // A Squall cluster keeps all slots in one shard.
    ensure!(
        target.number("cluster_enabled") != Some(1) || target.field("squall_version").is_some(),
        unfit("is one shard of a Redis Cluster, and cannot hold all keys")
    );
    let version = target.field("redis_version").unwrap_or_default();
    let major = version.split('.').next().and_then(|major| major.parse::<u64>().ok());
    ensure!(
        major.is_none_or(|major| major >= MAJOR_VERSION_MIN),
        unfit(&format!("has version {version}, and needs {MAJOR_VERSION_MIN}.0 or later"))
    );
    Ok(())
}
