//! The `kvctl` program: its command line and its connections. Each subcommand has its own file.
//!
//! `squall-kvserver` builds the executable, and supplies what needs the store as a [`Server`].

mod availability;
mod bench;
mod bench_ids;
mod bench_keys;
mod check;
mod compact;
mod doctor;
mod export;
mod import;
mod keys;
mod latency;
mod members;
mod output;
mod progress;
mod scratch;
mod server;
mod shell;
mod slowlog;
mod snapshot;
mod status;
mod trace;
mod wal;
mod watch;

use std::cell::OnceCell;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Once;
use std::time::Duration;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use serde_json::Value;

use crate::config::{ClusterConfig, ConfigError, NodeConfig};
use crate::http::{self, StatusError};
use crate::refusal::is_refusal;
use crate::{AdminClient, AdminError, KvClient, RespClient, explain};
pub use server::{Backup, CommandKind, ScratchStore, Server};

#[cfg(fuzzing)]
pub use import::fuzzing::follow_stream;

const AFTER_HELP: &str = "\
Examples:
  kvctl put greeting hello               kvctl get greeting
  kvctl append greeting ' world'         kvctl del greeting
  kvctl put lock me --if-absent --ttl 30 kvctl del lock --if-value me
  kvctl list user: --values              kvctl watch --prefix user:
  kvctl bench --clients 64 --seconds 10  kvctl -f test.conf status
  kvctl exec INCR counter                kvctl shell
  kvctl member list                      kvctl member add 4 10.0.0.4:7001
  kvctl member promote 4                 kvctl transfer 4
  kvctl latency                          kvctl trace SET greeting hello
  kvctl slowlog --count 20               kvctl status --wait
  kvctl doctor                           kvctl status --since 30d
  kvctl snapshot save monday.snap        kvctl snapshot restore --help

Writes are applied exactly once, even across failovers. Values go to standard output unchanged,
messages to standard error.
Exit codes: 0 done; 1 no such key, condition not met, nodes differ, or file damaged; 2 failed.";

/// Reads and writes keys of a Squall cluster, watches them, shows its status, and measures it.
#[derive(Parser)]
#[command(name = "kvctl", version, after_help = AFTER_HELP)]
struct Arguments {
    /// The configuration file. By default cluster.conf in ./squall-data or /etc/squall.
    #[arg(short, long = "config", value_name = "FILE", global = true)]
    file: Option<PathBuf>,
    /// Give up after this many seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", global = true)]
    timeout: u64,
    /// Print JSON, for scripts.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Set a key, always or under a condition.
    Put(keys::Put),
    /// Print the value of a key.
    Get(keys::Get),
    /// Append to the value of a key; prints the new length.
    Append(keys::Append),
    /// Delete a key, always or under a condition.
    Del(keys::Del),
    /// List keys in the order of their bytes.
    List(keys::List),
    /// Execute a Redis command and print its reply.
    Exec(keys::Exec),
    /// Print the changes of a key or a prefix as they happen.
    Watch(watch::Watch),
    /// Type commands at a prompt, with a history.
    Shell,
    /// Generate load, and measure throughput and latency.
    Bench(bench::Bench),
    /// Show every node: its role, term and progress.
    Status(status::Status),
    /// Examine the cluster, and say what would help.
    Doctor(doctor::Doctor),
    /// Show the latency of writes, stage by stage.
    Latency,
    /// Show recent slow requests, with the time of each stage.
    Slowlog(slowlog::Slowlog),
    /// Execute a Redis command, and show its timeline on every node.
    Trace(trace::Trace),
    /// List or change the members.
    #[command(subcommand)]
    Member(members::Member),
    /// Transfer leadership to a node, by default to the most up-to-date one.
    Transfer(members::Transfer),
    /// Compare the checksums of all nodes' states at the same log entry.
    Check,
    /// Save, verify or restore a backup.
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Import an RDB file, or follow a running Redis and switch over.
    Import(import::Import),
    /// Write all data as an RDB file that Redis loads.
    Export(export::Export),
    Compact(compact::Compact),
    /// Inspect a stopped node's files.
    #[command(subcommand)]
    Wal(wal::Wal),
    /// Print a completion script for a shell.
    Completions {
        /// The shell to complete for.
        shell: clap_complete::Shell,
    },
}

/// The exit code for a missing key, a failed condition or a damaged file.
const NOT_DONE: u8 = 1;
const FAILED: u8 = 2;

const NO_LEADER_HINT: &str = "kvctl: start a majority of the nodes; if it is lost for good, see \
    `kvserver recover --help`";

/// Runs `kvctl` with the arguments of this process.
pub fn main(server: &'static dyn Server) -> ExitCode {
    env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("error")).init();
    match run(Arguments::parse(), server) {
        Ok(code) => code,
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            let text = explain(error.as_ref());
            eprintln!("kvctl: {text}");
            let has_no_leader =
                matches!(error.downcast_ref(), Some(crate::AdminError::NoLeader { .. }))
                    || matches!(error.downcast_ref(), Some(crate::KvClientError::NoLeader { .. }));
            // A cluster that refuses this client may be well.
            if has_no_leader && !crate::refusal::is_refusal(&text) {
                eprintln!("{NO_LEADER_HINT}");
            }
            ExitCode::from(if server.is_damage(&error) { NOT_DONE } else { FAILED })
        }
    }
}

/// A reader such as `head` may close the pipe early.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

fn run(arguments: Arguments, server: &'static dyn Server) -> anyhow::Result<ExitCode> {
    if let Action::Completions { shell } = arguments.action {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Arguments::command(), "kvctl", &mut script);
        std::io::stdout().write_all(&script)?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Action::Snapshot(snapshot::Snapshot::Status { input }) = &arguments.action {
        return snapshot::status(server, input, arguments.json);
    }
    if let Action::Wal(wal) = &arguments.action {
        return wal.run(arguments.json);
    }
    let mut config = load_config(&arguments.file.unwrap_or_else(crate::config::default_file))?;
    // A restore makes a new cluster.
    if !matches!(arguments.action, Action::Snapshot(snapshot::Snapshot::Restore { .. })) {
        config.adopt_running_id();
    }
    let cluster = Cluster {
        server,
        config,
        timeout: Duration::from_secs(arguments.timeout),
        json: arguments.json,
        kv_client: OnceCell::new(),
        warned: Once::new(),
    };
    match arguments.action {
        Action::Put(put) => put.run(&cluster),
        Action::Get(get) => get.run(&cluster),
        Action::Append(append) => append.run(&cluster),
        Action::Del(del) => del.run(&cluster),
        Action::List(list) => list.run(&cluster),
        Action::Exec(exec) => exec.run(&cluster),
        Action::Watch(watch) => watch.run(&cluster),
        Action::Shell => shell::run(&cluster),
        Action::Bench(bench) => bench.run(&cluster),
        Action::Status(status) => status.run(&cluster),
        Action::Doctor(doctor) => doctor.run(&cluster),
        Action::Latency => latency::run(&cluster),
        Action::Slowlog(slowlog) => slowlog.run(&cluster),
        Action::Trace(trace) => trace.run(&cluster),
        Action::Member(member) => member.run(&cluster),
        Action::Transfer(transfer) => transfer.run(&cluster),
        Action::Check => check::run(&cluster),
        Action::Snapshot(snapshot) => snapshot.run(&cluster),
        Action::Import(import) => import.run(&cluster),
        Action::Export(export) => export.run(&cluster),
        Action::Compact(compact) => compact.run(&cluster),
        Action::Wal(_) | Action::Completions { .. } => unreachable!("answered above"),
    }
}

fn load_config(file: &Path) -> anyhow::Result<ClusterConfig> {
    ClusterConfig::load(file).map_err(|error| match &error {
        ConfigError::Read { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            anyhow::anyhow!("{error}; name the cluster's file with -f")
        }
        _ => error.into(),
    })
}

/// The target cluster, and the global options.
struct Cluster {
    server: &'static dyn Server,
    config: ClusterConfig,
    timeout: Duration,
    json: bool,
    kv_client: OnceCell<KvClient>,
    /// About a refused password or certificate.
    warned: Once,
}

impl Cluster {
    /// Returns the shared client, which remembers the leader.
    fn kv_client(&self) -> anyhow::Result<&KvClient> {
        if self.kv_client.get().is_none() {
            let _ = self.kv_client.set(KvClient::new(&self.config)?.with_timeout(self.timeout));
        }
        Ok(self.kv_client.get().expect("set above"))
    }

    fn admin(&self) -> AdminClient {
        AdminClient::new(&self.config, self.timeout)
    }

    fn get_json(&self, node: &NodeConfig, path: &str) -> Result<Value, StatusError> {
        http::get_json(&self.config.settings, node.admin_address(), path)
    }

    fn password(&self) -> Option<&[u8]> {
        self.config.settings.password.as_ref().map(|password| password.expose())
    }

    /// Returns the current members or, if no node responds, the nodes in the file.
    fn members(&self) -> Vec<NodeConfig> {
        let members = self.admin().members().unwrap_or_else(|error| {
            // Local admin ports need no password, so the caller may not notice.
            if let AdminError::NoLeader { last, .. } = error
                && is_refusal(&last)
            {
                self.warned.call_once(|| eprintln!("kvctl: the nodes refuse this file: {last}"));
            }
            Vec::new()
        });
        // A name may resolve to another address here than on the node.
        let resolved = |node: NodeConfig| match self.config.node(node.id) {
            Ok(own) if self.config.settings.host_names.contains_key(&node.id) => {
                NodeConfig { ip: own.ip, ..node }
            }
            _ => node,
        };
        let members: Vec<_> =
            members.into_iter().filter_map(|member| member.node).map(resolved).collect();
        if members.is_empty() { self.config.nodes.clone() } else { members }
    }

    /// Returns the Redis addresses that accept connections.
    fn redis_addresses(&self) -> anyhow::Result<Vec<SocketAddr>> {
        let accepts =
            |address: &SocketAddr| TcpStream::connect_timeout(address, self.timeout).is_ok();
        let all = self.config.nodes.iter().map(|node| node.redis_address());
        let reachable: Vec<_> = all.filter(accepts).collect();
        anyhow::ensure!(
            !reachable.is_empty(),
            "no node of the cluster answers at its Redis port; `kvctl status` tells more"
        );
        Ok(reachable)
    }

    /// Connects to the first reachable Redis port from `node` on. Adds `block` to the timeout.
    fn redis(&self, node: &mut usize, block: Duration) -> anyhow::Result<RespClient> {
        let nodes = &self.config.nodes;
        let mut result = Err(anyhow::anyhow!("the cluster has no nodes"));
        for _ in nodes {
            result = self.connect(&nodes[*node % nodes.len()], block);
            if result.is_ok() {
                break;
            }
            *node += 1;
        }
        result
    }

    fn connect(&self, node: &NodeConfig, block: Duration) -> anyhow::Result<RespClient> {
        let (address, tls) = (node.redis_address(), self.config.settings.tls.as_ref());
        RespClient::connect(address, tls, self.password(), self.timeout + block)
            .with_context(|| format!("cannot use {address}"))
    }
}
