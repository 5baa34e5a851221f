//! The cluster that a subcommand works on, and the connections to its RPC, Redis and admin ports.

use std::cell::{Cell, OnceCell};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::Value;
use squall_client::config::{ClusterConfig, NodeConfig};
use squall_client::http::{self, StatusError};
use squall_client::{AdminClient, KvClient, Reply, RespClient};

use super::output::OutputFormat;
use super::refusal::Refusal;
use super::{Command, CommandKind, Server};

/// The target cluster, and the global options.
pub struct Cluster {
    pub server: &'static dyn Server,
    /// The configuration file. Its nodes may differ from the current members.
    pub config: ClusterConfig,
    pub timeout: Duration,
    pub format: OutputFormat,
    kv_client: OnceCell<KvClient>,
    /// Whether the nodes have refused this client so far.
    is_refused: Cell<bool>,
}

impl Cluster {
    pub fn new(
        server: &'static dyn Server,
        config: ClusterConfig,
        timeout: Duration,
        format: OutputFormat,
    ) -> Self {
        let kv_client = OnceCell::new();
        Self { server, config, timeout, format, kv_client, is_refused: Cell::new(false) }
    }

    /// Returns the shared client, which remembers the leader.
    pub fn kv_client(&self) -> Result<&KvClient> {
        if let Some(client) = self.kv_client.get() {
            return Ok(client);
        }
        let client = KvClient::new(&self.config)?.with_timeout(self.timeout);
        Ok(self.kv_client.get_or_init(|| client))
    }

    /// Executes one command exactly once. An error reply is `Ok`.
    pub fn execute(&self, command: Command) -> Result<Reply> {
        let read_only = match self.server.find_command(&command) {
            Ok((name, CommandKind::Connection)) => {
                bail!("'{name}' applies to one connection; run it with `kvctl exec`")
            }
            Ok((_, kind)) => kind == CommandKind::Read,
            Err(reply) => return Ok(reply),
        };
        let mut replies = self.kv_client()?.execute(vec![command], read_only)?;
        let count = replies.len();
        ensure!(count == 1, "the cluster answered one command with {count} replies");
        Ok(replies.remove(0))
    }

    /// Executes a batch of commands that only read, and returns a reply for each.
    pub fn read(&self, commands: Vec<Command>) -> Result<Vec<Reply>> {
        Ok(self.kv_client()?.read_batch(commands, None)?)
    }

    pub fn admin(&self) -> AdminClient {
        AdminClient::new(&self.config, self.timeout)
    }

    /// Requests a page of a node's admin port.
    pub fn get_json(&self, node: &NodeConfig, path: &str) -> Result<Value, StatusError> {
        http::get_json(&self.config.settings, node.admin_address(), path)
    }

    pub fn password(&self) -> Option<&[u8]> {
        self.config.settings.password.as_ref().map(|password| password.expose())
    }

    /// Returns the current members or, if no node responds, the nodes in the file.
    pub fn members(&self) -> Vec<NodeConfig> {
        let members = self.admin().members().unwrap_or_else(|_| {
            // Local admin ports need no password, so the subcommand may succeed without noticing.
            self.warn_if_refused();
            Vec::new()
        });
        let nodes = members.into_iter().filter_map(|member| member.node);
        let nodes: Vec<_> = nodes.map(|node| self.resolve_locally(node)).collect();
        if nodes.is_empty() { self.config.nodes.clone() } else { nodes }
    }

    /// Returns whether the nodes refuse this client. Warns of that once.
    pub fn warn_if_refused(&self) -> bool {
        if !self.is_refused.get()
            && let Some(refusal) = Refusal::find(&self.config)
        {
            eprintln!("kvctl: {refusal}");
            self.is_refused.set(true);
        }
        self.is_refused.get()
    }

    /// A name may resolve to another address here than on the node.
    fn resolve_locally(&self, node: NodeConfig) -> NodeConfig {
        match self.config.node(node.id) {
            Ok(in_file) if self.config.settings.host_names.contains_key(&node.id) => {
                NodeConfig { ip: in_file.ip, ..node }
            }
            _ => node,
        }
    }

    /// Returns the Redis addresses that accept connections.
    pub fn redis_addresses(&self) -> Result<Vec<SocketAddr>> {
        let mut reachable = Vec::new();
        for address in self.config.nodes.iter().map(NodeConfig::redis_address) {
            if TcpStream::connect_timeout(&address, self.timeout).is_ok() {
                reachable.push(address);
            }
        }
        ensure!(
            !reachable.is_empty(),
            "no node of the cluster answers at its Redis port; `kvctl status` tells more"
        );
        Ok(reachable)
    }

    /// Connects to a node's Redis port. `timeout` applies to each step of I/O.
    pub fn connect(&self, node: &NodeConfig, timeout: Duration) -> Result<RespClient> {
        let address = node.redis_address();
        RespClient::connect(address, self.config.settings.tls.as_ref(), self.password(), timeout)
            .with_context(|| format!("cannot use {address}"))
    }
}

/// Chooses among the Redis ports of the nodes in the file, in a circle.
#[derive(Default)]
pub struct RoundRobin {
    /// Modulo the number of nodes: the node to try first.
    position: usize,
}

impl RoundRobin {
    pub fn starting_at(position: usize) -> Self {
        Self { position }
    }

    /// Connects to the current node, or to the next one that is reachable.
    pub fn connect(&mut self, cluster: &Cluster, timeout: Duration) -> Result<RespClient> {
        let nodes = &cluster.config.nodes;
        let mut last_error = anyhow!("the cluster has no nodes");
        for _ in 0..nodes.len() {
            match cluster.connect(&nodes[self.position % nodes.len()], timeout) {
                Ok(client) => return Ok(client),
                Err(error) => last_error = error,
            }
            self.advance();
        }
        Err(last_error)
    }

    pub fn advance(&mut self) {
        self.position += 1;
    }
}
