//! The stores that take part in the benchmark: finds their programs, and starts and observes them.

use super::session::WAIT;
use crate::cluster::{Cluster, Spec};
use crate::servers::{Kind, Options};
use anyhow::{Context, Result};
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fmt, fs};

/// A server and its setup, in the order of measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Server {
    /// Three nodes.
    Squall,
    /// One node.
    #[value(name = "squall-1")]
    SquallAlone,
    /// Three nodes with `read_mode=lease`.
    SquallLease,
    /// Three nodes.
    Etcd,
    /// One redis-server, of version 7 if that is installed. Most ratios refer to it.
    Redis,
    /// One Redis 8.
    Redis8,
    /// One Valkey 9.
    Valkey9,
    /// Redis 8 with two replicas; WAITAOF waits for one of them.
    Redis8Waitaof,
    /// The same with Valkey 9.
    Valkey9Waitaof,
}

impl Server {
    pub fn kind(self) -> Kind {
        match self {
            Server::Squall | Server::SquallAlone | Server::SquallLease => Kind::Squall,
            Server::Etcd => Kind::Etcd,
            _ => Kind::Redis,
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Server::Squall => "Squall, 3 nodes",
            Server::SquallAlone => "Squall, 1 node",
            Server::SquallLease => "Squall, 3 nodes, lease",
            Server::Etcd => "etcd, 3 nodes",
            Server::Redis => "redis-server, 1 node",
            Server::Redis8 => "Redis 8, 1 node",
            Server::Valkey9 => "Valkey 9, 1 node",
            Server::Redis8Waitaof => "Redis 8, 3 nodes, WAITAOF",
            Server::Valkey9Waitaof => "Valkey 9, 3 nodes, WAITAOF",
        }
    }

    /// Returns the name of the program. Servers with the same name run the same file.
    pub fn product(self) -> &'static str {
        match self {
            Server::Redis8 | Server::Redis8Waitaof => "Redis 8",
            Server::Valkey9 | Server::Valkey9Waitaof => "Valkey 9",
            _ => self.kind().program(),
        }
    }

    pub fn uses_waitaof(self) -> bool {
        matches!(self, Server::Redis8Waitaof | Server::Valkey9Waitaof)
    }

    pub fn followers(self) -> usize {
        match self {
            Server::SquallAlone | Server::Redis | Server::Redis8 | Server::Valkey9 => 0,
            _ => 2,
        }
    }

    /// Searches `folders` and the judges for the program. The error says how to install it.
    pub fn find(self, folders: &[PathBuf]) -> Result<PathBuf, &'static str> {
        const JUDGES: &str = "`compat/redis/judges.py` installs it from conda-forge";
        let folders = [folders, &judges()].concat();
        // Valkey installs itself as redis-server too, so only the version identifies a program.
        let find = |name: &str, prefix: &str| {
            let mut programs = folders.iter().map(|folder| folder.join(name));
            programs.find(|path| path.is_file() && version(path).starts_with(prefix))
        };
        match self {
            Server::Squall | Server::SquallAlone | Server::SquallLease => {
                find("kvserver", "").ok_or("`make` builds it")
            }
            Server::Etcd => find("etcd", "").ok_or("Debian's package is etcd-server"),
            Server::Redis => find("redis-server", "Redis server v=7.")
                .or_else(|| find("redis-server", ""))
                .ok_or("Debian's package is redis-server"),
            Server::Redis8 | Server::Redis8Waitaof => {
                find("redis-server", "Redis server v=8.").ok_or(JUDGES)
            }
            Server::Valkey9 | Server::Valkey9Waitaof => {
                find("valkey-server", "Valkey server v=9.").ok_or(JUDGES)
            }
        }
    }
}

/// Returns the folders into which `compat/redis/judges.py` has installed programs, latest first.
fn judges() -> Vec<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    let entries = cache.and_then(|cache| fs::read_dir(cache.join("squall/redis")).ok());
    let mut folders: Vec<_> =
        entries.into_iter().flatten().flatten().map(|entry| entry.path().join("env/bin")).collect();
    folders.sort_by(|a, b| b.cmp(a));
    folders
}

/// Returns the first line of `--version`; nothing if the program does not run.
pub fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

/// Identifies a contender in the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Id {
    This(Server),
    /// The build of `--against`.
    Other(Server),
}

impl Id {
    pub fn server(self) -> Server {
        let (Id::This(server) | Id::Other(server)) = self;
        server
    }
}

impl From<Server> for Id {
    fn from(server: Server) -> Self {
        Id::This(server)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Id::This(server) => f.write_str(server.label()),
            Id::Other(server) => write!(f, "{}, other build", server.label()),
        }
    }
}

/// A running store.
pub struct Contender {
    pub id: Id,
    pub cluster: Cluster,
}

impl Contender {
    /// `settings` are extra lines for Squall's configuration file.
    pub fn start(id: Id, program: &Path, disk: &Path, settings: &str) -> Result<Self> {
        let server = id.server();
        let mut settings = settings.to_owned();
        if server == Server::SquallLease {
            settings += "read_mode=lease\n";
        }
        let options = Options { followers: server.followers(), settings, ..Options::default() };
        let spec = Spec { kind: server.kind(), program, disk, partitions: 1, options, wait: WAIT };
        Ok(Self { id, cluster: Cluster::start(spec).with_context(|| id.to_string())? })
    }

    pub fn kind(&self) -> Kind {
        self.id.server().kind()
    }

    /// Returns the number of keys that a node has loaded.
    pub fn keys(&self, node: usize) -> Option<u64> {
        match self.kind() {
            Kind::Squall => self.cluster.status(node, "keys"),
            _ => self.cluster.store.call(node, &["DBSIZE"]).ok()?.parse().ok(),
        }
    }

    /// Returns whether the nodes have no work left, which would slow down the next contender.
    pub fn is_idle(&self) -> bool {
        let mut nodes = self.cluster.nodes();
        match self.kind() {
            Kind::Squall => {
                let applied = |node| {
                    let status = self.cluster.store.status(node)?;
                    let is_busy = status["snapshot_running"] == true
                        || status["feature_level"] != status["feature_level_max"];
                    status["applied"].as_u64().filter(|_| !is_busy)
                };
                applied(0).is_some_and(|first| nodes.skip(1).all(|n| applied(n) == Some(first)))
            }
            Kind::Redis => {
                let offset = self.cluster.info(0, "master_repl_offset");
                nodes.all(|node| {
                    let info = |field| self.cluster.info(node, field);
                    (node == 0 || info("slave_repl_offset") >= offset && self.is_linked(node))
                        && info("aof_rewrite_in_progress") == Some(0)
                        && info("aof_rewrite_scheduled") == Some(0)
                })
            }
            Kind::Etcd => true,
        }
    }

    fn is_linked(&self, replica: usize) -> bool {
        let info = self.cluster.store.call(replica, &["INFO", "replication"]);
        info.is_ok_and(|info| info.contains("master_link_status:up"))
    }
}
