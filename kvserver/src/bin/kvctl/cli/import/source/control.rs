//! The connection on which an import sends commands to its source.

use anyhow::{Context, Result, ensure};
use squall_client::Reply;

use super::{Disconnected, Endpoint, NoReplicas, Position, is_disconnection, refusal};
use crate::cli::Command;
use crate::cli::remote::Connection;
use crate::cli::replies::{self, Info};

pub struct Control {
    connection: Connection,
    database: u64,
}

impl Control {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        Ok(Self { connection: endpoint.connect()?, database: 0 })
    }

    /// Sends a command and waits for its reply. An error reply is a failure.
    pub fn call(&mut self, command: &[&str]) -> Result<Reply> {
        match self.connection.call(command).map_err(Disconnected)? {
            Reply::Error(text) => Err(refusal(command[0], &text)),
            reply => Ok(reply),
        }
    }

    /// As [`Self::call`], for several commands in one round trip.
    pub fn pipeline(&mut self, commands: &[Command]) -> Result<Vec<Reply>> {
        commands.iter().for_each(|command| self.connection.push(command));
        self.connection.flush().map_err(Disconnected)?;
        let receive = |command: &Command| match self.connection.receive().map_err(Disconnected)? {
            Reply::Error(text) => Err(refusal(&String::from_utf8_lossy(&command[0]), &text)),
            reply => Ok(reply),
        };
        commands.iter().map(receive).collect()
    }

    /// A source with only database 0 may lack `SELECT`.
    pub fn select(&mut self, database: u64) -> Result<()> {
        if std::mem::replace(&mut self.database, database) != database {
            self.call(&["SELECT", &database.to_string()])?;
        }
        Ok(())
    }

    /// Returns `None` if the source lacks or forbids the command.
    fn try_call(&mut self, command: &[&str]) -> Result<Option<Reply>> {
        match self.call(command) {
            Err(error) if is_disconnection(&error) => Err(error),
            result => Ok(result.ok()),
        }
    }

    /// Sends a command, and returns false if the source lacks or forbids it.
    pub fn accepts(&mut self, command: &[&str]) -> Result<bool> {
        Ok(self.try_call(command)?.is_some())
    }

    /// Returns `None` if the source lacks the setting or forbids `CONFIG`.
    pub fn setting(&mut self, name: &str) -> Result<Option<String>> {
        let Some(Reply::Array(pair)) = self.try_call(&["CONFIG", "GET", name])? else {
            return Ok(None);
        };
        let [_name, value] = &pair[..] else { return Ok(None) };
        Ok(replies::text(value))
    }

    fn info(&mut self, section: &str) -> Result<Info> {
        Info::from_reply(&self.call(&["INFO", section])?).context("it is not Redis")
    }

    /// Returns the name of the source's process, which changes when it restarts.
    pub fn run_id(&mut self) -> Result<Option<String>> {
        Ok(self.info("server")?.field("run_id").map(str::to_owned))
    }

    /// Returns the databases that have keys.
    pub fn used_databases(&mut self) -> Result<Vec<u64>> {
        Ok(self.info("keyspace")?.keys_by_database().map(|(index, _)| index).collect())
    }

    /// Fails unless the source has all keys, and takes their writes.
    pub fn check_is_primary(&mut self) -> Result<()> {
        self.replication()?;
        // A Squall cluster keeps all slots in one shard.
        ensure!(
            self.info("cluster")?.number("cluster_enabled") != Some(1)
                || self.info("server")?.field("squall_version").is_some(),
            "it is one shard of a Redis Cluster; import each shard's RDB file with --merge"
        );
        Ok(())
    }

    /// Fails if the replica's connection has reached another server of the same name.
    pub fn check_replicates(&mut self, position: &Position) -> Result<()> {
        let info = self.replication()?;
        ensure!(
            info.field("master_replid")
                .is_none_or(|id| position.replication_id.as_deref() == Some(id)),
            "two connections have reached different servers; name the primary itself"
        );
        Ok(())
    }

    /// Returns the replication offset after the source's latest write. Fails for a replica.
    pub fn offset(&mut self) -> Result<u64> {
        let offset = self.replication()?.number("master_repl_offset");
        offset.context(NoReplicas("the source reports no replication offset".into()))
    }

    fn replication(&mut self) -> Result<Info> {
        let info = self.info("replication")?;
        ensure!(
            info.field("role").is_none_or(|role| role == "master"),
            "the source is a replica, so it cannot stop the writes; import from its primary"
        );
        Ok(info)
    }
}
