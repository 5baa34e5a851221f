//! The configuration of a cluster: one file, the same on every node.
//!
//! `raw.rs` parses the file, and `validate.rs` turns it into a [`ClusterConfig`]. Every error
//! names the file, the line, the key and the remedy, and none repeats a password.
//!
//! A file has lines like `node0ip=127.0.0.1`, or TOML with `[[node]]` tables if its name ends in
//! `.toml`. The settings have the same names in both forms; `docs/configuration.md` lists them.

mod address;
mod audit;
mod credentials;
mod given;
mod keys;
mod logging;
mod nodes;
mod password;
mod problem;
mod raw;
mod redis;
mod report;
mod settings;
mod sites;
mod suggest;
#[cfg(test)]
mod tests;
mod units;
mod validate;
mod write;

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use squall_rpc::Endpoint;

#[doc(hidden)]
pub use address::MemberAddress;
use address::UNRESOLVED;
#[doc(hidden)]
pub use audit::AuditSettings;
#[doc(hidden)]
pub use credentials::Transition;
#[doc(hidden)]
pub use keys::parse_setting;
pub use logging::LogFormat;
#[doc(hidden)]
pub use logging::parse_log_filter;
pub use nodes::FollowerRole;
pub use password::Password;
#[doc(hidden)]
pub use problem::Problem;
#[doc(hidden)]
pub use redis::Equivalent;
#[doc(hidden)]
pub use report::{ConfigReport, Effective};
pub use settings::{ServerSettings, Settings};
#[doc(hidden)]
pub use units::{Unit, UnitError};

/// The maximum cluster size, which the simulation tests. With more nodes, the ports of a default
/// cluster would overlap.
pub const NODES_MAX: usize = 100;

/// The ports of a default cluster's first node; the other nodes count up.
const DEFAULT_RPC_PORT: u16 = 7001;
const DEFAULT_REDIS_PORT: u16 = 7379;
const DEFAULT_ADMIN_PORT: u16 = 7479;
const DEFAULT_CLUSTER_PORT: u16 = 7579;
const DEFAULT_SENTINEL_PORT: u16 = 26379;
/// The default offsets of a node's other ports from its RPC port.
pub(crate) const REDIS_PORT_OFFSET: u16 = 1000;
pub(crate) const ADMIN_PORT_OFFSET: u16 = 2000;

/// Why a configuration cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum ConfigError {
    #[error("{}: cannot read the configuration: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file cannot be written, or exists already.
    #[error("{}: cannot write the configuration: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The content is invalid. `line` counts from 1, and `problem` includes the remedy.
    #[error(
        "{}{}: {}{problem}",
        path.display(),
        line.map(|line| format!(":{line}")).unwrap_or_default(),
        key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default()
    )]
    Invalid { path: PathBuf, line: Option<usize>, key: Option<String>, problem: String },
    #[error("a cluster of {nodes} nodes is not possible; choose 1 to {NODES_MAX}")]
    NodeCount { nodes: usize },
    #[error("there is no node {id} among the {nodes} of the configuration, whose node0 is node 1")]
    NoSuchNode { id: u64, nodes: usize },
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's id, from 1. Node 1 is `node0` in the file.
    pub id: u64,
    /// The address for peers and clients. For a host name, what it resolved to when the file was
    /// read, or the unspecified address.
    pub ip: IpAddr,
    /// The port for peers and the Rust clients.
    pub rpc_port: u16,
    /// The port of the Redis protocol.
    pub redis_port: u16,
    /// The port for status and metrics.
    pub admin_port: u16,
}

impl NodeConfig {
    /// Returns the address for peers and the Rust clients.
    pub fn rpc_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.rpc_port)
    }

    /// Returns the address for Redis clients.
    pub fn redis_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.redis_port)
    }

    /// Returns the address for status and metrics.
    pub fn admin_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.admin_port)
    }
}

/// The settings of one node that only nodes read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The port for clients in Sentinel mode, if it is to be open.
    pub sentinel_port: Option<u16>,
    /// The port for clients in cluster mode, if it is to be open.
    pub cluster_port: Option<u16>,
    /// The IP address or host name at which clients reach the node, if it is not the node's own.
    pub announce_ip: Option<String>,
    /// The port at which clients reach the Redis port, if it differs.
    pub announce_redis_port: Option<u16>,
    /// The port at which clients reach the Sentinel port, if it differs.
    pub announce_sentinel_port: Option<u16>,
    /// The port at which clients reach the cluster port, if it differs.
    pub announce_cluster_port: Option<u16>,
    /// The path of a Unix socket that serves what the Redis port does, if it is to be open.
    pub unix_socket: Option<PathBuf>,
    /// The name of the node's site, such as a data centre.
    pub site: Option<String>,
    /// The name of the node's rack or zone: the nodes that may fail together.
    pub rack: Option<String>,
    /// Replaces [`ServerSettings::hot_bytes_max`] for this node; 0 keeps all values in memory.
    pub hot_bytes_max: Option<u64>,
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The nodes, by id. They need not be all members of the cluster.
    pub nodes: Vec<NodeConfig>,
    /// The settings that all nodes share.
    pub settings: Settings,
}

impl ClusterConfig {
    /// Reads and validates a file. Blocks on the disk and the resolver.
    ///
    /// # Errors
    /// [`ConfigError`] with the place and the remedy.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Ok(ConfigFile::load(path)?.cluster)
    }

    /// Validates `text` as the content of `path`, whose extension selects the form.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] with the place and the remedy.
    ///
    /// # Blocking
    /// On the certificates and the resolver, if the text names certificates or hosts.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        Ok(Self::check(path, text.as_bytes())?.resolved())
    }

    /// Resolves the nodes' names. A name may have no address while its host is down.
    fn resolved(mut self) -> Self {
        for node in &mut self.nodes {
            let Some(name) = self.settings.host_names.get(&node.id) else { continue };
            let found = Endpoint::Name(name.clone(), node.rpc_port).resolve().unwrap_or_default();
            node.ip = found.first().map_or(UNRESOLVED, SocketAddr::ip);
            self.settings.tls = self.settings.tls.take().map(|tls| tls.with_name(node.ip, name));
        }
        self
    }

    /// Returns `node` with its host name, if it has one.
    #[doc(hidden)]
    pub fn address(&self, node: &NodeConfig) -> MemberAddress {
        MemberAddress { node: node.clone(), name: self.settings.host_names.get(&node.id).cloned() }
    }

    /// Returns the id and the encoded address of each initial member: the same bytes on every node,
    /// independent of its resolver.
    #[doc(hidden)]
    pub fn initial_members(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.nodes.iter().map(|node| {
            let mut address = self.address(node);
            if address.name.is_some() {
                address.node.ip = UNRESOLVED;
            }
            (node.id, address.encode())
        })
    }

    /// Validates the content of a file without resolving names.
    #[doc(hidden)]
    pub fn check(path: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        Ok(ConfigFile::check(path, bytes)?.cluster)
    }

    /// Returns the default configuration for `nodes` nodes on this machine.
    ///
    /// # Errors
    /// [`ConfigError::NodeCount`] unless `nodes` is 1 to [`NODES_MAX`].
    pub fn default_cluster(nodes: usize, cluster_id: u128) -> Result<Self, ConfigError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(ConfigError::NodeCount { nodes });
        }
        let node = |index: u16| NodeConfig {
            id: u64::from(index) + 1,
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            rpc_port: DEFAULT_RPC_PORT + index,
            redis_port: DEFAULT_REDIS_PORT + index,
            admin_port: DEFAULT_ADMIN_PORT + index,
        };
        Ok(Self {
            nodes: (0..nodes as u16).map(node).collect(),
            settings: Settings { cluster_id, ..Settings::defaults() },
        })
    }

    /// Returns the node with this id, or [`ConfigError::NoSuchNode`].
    pub fn node(&self, id: u64) -> Result<&NodeConfig, ConfigError> {
        let nodes = self.nodes.len();
        self.nodes.iter().find(|node| node.id == id).ok_or(ConfigError::NoSuchNode { id, nodes })
    }

    /// Whether the ids have gaps. Such a file omits members, so its nodes never create a cluster.
    #[doc(hidden)]
    pub fn omits_nodes(&self) -> bool {
        self.nodes.iter().any(|node| node.id > self.nodes.len() as u64)
    }

    /// Returns the address that `node` binds to: `listen`, or else its own.
    pub fn bind_ip(&self, node: &NodeConfig) -> IpAddr {
        self.settings.listen.unwrap_or(node.ip)
    }
}

/// All that a configuration file says. A node needs it; a client needs only `cluster`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigFile {
    /// The nodes, and the settings that clients may need too.
    pub cluster: ClusterConfig,
    /// The other settings.
    pub server: ServerSettings,
}

impl ConfigFile {
    /// Reads and validates a file.
    ///
    /// # Errors
    /// [`ConfigError`] with the place and the remedy.
    ///
    /// # Blocking
    /// On the disk and the resolver.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let Self { cluster, server } = Self::check(path, &read_file(path)?)?;
        Ok(Self { cluster: cluster.resolved(), server })
    }

    /// Returns the value of a numeric key, and its default.
    #[doc(hidden)]
    pub fn number(&self, name: &str) -> Option<(u64, u64)> {
        let number = settings::NUMBERS.iter().find(|number| number.name == name)?;
        let (mut settings, mut server) = (self.cluster.settings.clone(), self.server.clone());
        Some((*(number.field)(&mut settings, &mut server), number.default))
    }

    fn check(path: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        let validate::Validated { file, problems, .. } = validate::validate(path, bytes);
        for warning in &problems.warnings {
            log::warn!("{}", warning.in_file(path));
        }
        let count = problems.errors.len();
        let Some(mut first) = problems.errors.into_iter().next() else { return Ok(file) };
        if count > 1 {
            first.message += &format!(" (`kvserver check-config` lists all {count} errors)");
        }
        Err(first.into_error(path))
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    let mut bytes = Vec::new();
    // One byte more than the limit shows that the file exceeds it.
    File::open(path)
        .and_then(|file| file.take(raw::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    Ok(bytes)
}

impl From<ClusterConfig> for ConfigFile {
    /// Adds the default [`ServerSettings`].
    fn from(cluster: ClusterConfig) -> Self {
        Self { cluster, server: ServerSettings::default() }
    }
}

/// Returns the directory of node `id` below `data`.
pub fn data_dir(data: &Path, id: u64) -> PathBuf {
    data.join(format!("node-{id}"))
}

/// Returns the file that a program reads without `--config`: that of a local cluster in the current
/// directory, or else that of an installed server.
///
/// ```no_run
/// let config = squall_client::ClusterConfig::load(&squall_client::config::default_file());
/// ```
///
/// # Blocking
/// For disk I/O.
pub fn default_file() -> PathBuf {
    let local = Path::new("squall-data");
    let installed = Path::new("/etc/squall");
    // Tests the directories, so that a user who may not read the file gets that error.
    let folder = if installed.exists() && !local.exists() { installed } else { local };
    folder.join("cluster.conf")
}
