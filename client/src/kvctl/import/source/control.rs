//! The connection on which an import sends commands to its source.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result, ensure};

use super::{Disconnected, Endpoint, is_disconnection, refusal};
use crate::kvctl::replies::{self, Info};
use crate::{Reply, RespClient};

pub struct Control {
    client: RespClient,
    /// The one of the endpoint's addresses that has accepted the connection.
    pub(super) address: SocketAddr,
}

impl Control {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let mut control = Self::connect_to_first_reachable(endpoint).map_err(Disconnected)?;
        if let Some(auth) = endpoint.auth_command() {
            control.call(&auth)?;
        }
        Ok(control)
    }

    fn connect_to_first_reachable(endpoint: &Endpoint) -> io::Result<Self> {
        let mut last_error = ErrorKind::NotFound.into();
        for address in endpoint.address.to_socket_addrs()? {
            match RespClient::connect(address, None, None, endpoint.timeout) {
                Ok(client) => return Ok(Self { client, address }),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Sends a command and waits for its reply. An error reply is a failure.
    pub fn call(&mut self, command: &[&str]) -> Result<Reply> {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        match self.client.call(&words).map_err(Disconnected)? {
            Reply::Error(text) => Err(refusal(command[0], &text)),
            reply => Ok(reply),
        }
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

    /// Returns whether the source is part of a Redis Cluster.
    pub fn is_shard(&mut self) -> Result<bool> {
        Ok(self.info("cluster")?.number("cluster_enabled") == Some(1))
    }

    /// Returns the replication offset after the source's latest write. Fails for a replica.
    pub fn offset(&mut self) -> Result<u64> {
        let info = self.info("replication")?;
        ensure!(
            info.field("role") == Some("master"),
            "the source is a replica, so it cannot stop the writes; import from its primary"
        );
        info.number("master_repl_offset")
            .context("the source reports no replication offset; it must be Redis 2.8 or later")
    }
}
