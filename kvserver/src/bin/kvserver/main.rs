//! The server program: one node, or a whole cluster on this machine.

#![forbid(unsafe_code)]

mod health;
mod logger;
mod own_id;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;
use squall_kvserver::config::{ClusterConfig, ConfigError};
use squall_kvserver::explain;
use squall_kvserver::node::{self, Node, NodeError, NodeOptions};
use squall_kvserver::supervisor::{self, EXIT_PERMANENT, EXIT_REMOVED};

/// Signals within this time count as one: wrappers and process groups repeat them.
const SIGNAL_REPEAT: Duration = Duration::from_secs(1);

const AFTER_HELP: &str = "\
Examples:
  kvserver                                   three nodes on this machine, data in ./squall-data
  kvserver cluster -n 5 -f test.conf         five nodes; test.conf is written if it is missing
  kvserver node --id 1 -f test.conf          node 1 (node0 in the file) in the foreground
  kvserver node --id 4 -f test.conf --join   a new node; then run `kvctl member add 4`
  kvserver health --id 1 -f test.conf        exit code 0 if node 1 is ready for clients

  redis-cli -p 7379 set greeting hello       any Redis client, any node
  kvctl status                               each node's role and progress
  curl http://127.0.0.1:7479/metrics         for Prometheus

Log lines go to standard error; RUST_LOG=debug shows more. Ctrl-C stops cleanly. SIGUSR1 lists a
node's fibers on its standard error, with what each waits for and where.
Exit codes: 0 stopped on request, 1 failed while running, 2 cannot run as configured, 3 not a
member of the cluster (removed, or its data were lost).";

/// A replicated, linearizable, durable key-value store that any Redis client can use.
#[derive(Parser)]
#[command(name = "kvserver", version, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Run a cluster on this machine: one process per node, restarted if it fails.
    Cluster {
        /// The number of nodes in a new configuration file; ignored if the file exists.
        #[arg(short, default_value_t = 3, value_name = "NODES")]
        n: usize,
        /// The configuration file; written if it is missing. TOML if the name ends in .toml.
        #[arg(short, long = "config", value_name = "FILE")]
        file: PathBuf,
        /// The data directory; each node uses a subdirectory.
        #[arg(long, alias = "data", default_value = "squall-data", value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Run one node in the foreground.
    Node {
        /// The node's id, from 1: node 1 is node0 in the file. By default the node that has an
        /// address of this host.
        #[arg(long)]
        id: Option<u64>,
        /// The cluster's configuration file, the same for every node.
        #[arg(short, long = "config", value_name = "FILE")]
        file: PathBuf,
        /// The data directory; the node uses a subdirectory.
        #[arg(long, alias = "data", default_value = "squall-data", value_name = "DIR")]
        data_dir: PathBuf,
        /// Join an existing cluster: a node without data waits for `kvctl member add` instead of
        /// bootstrapping a new one. The cluster's id comes from the file or a running node.
        #[arg(long)]
        join: bool,
        /// Worker threads that run the node's fibers.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
        workers: u16,
        /// Stop when standard input closes, so that the node cannot outlive its supervisor.
        #[arg(long, hide = true)]
        supervised: bool,
    },
    /// Check that a node has caught up with a leader; exit code 1 if not.
    Health {
        /// The node's id. By default the node that has an address of this host.
        #[arg(long)]
        id: Option<u64>,
        /// The configuration file. By default cluster.conf in ./squall-data or /etc/squall.
        #[arg(short, long = "config", value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print a completion script for a shell.
    Completions {
        /// The shell to complete for.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let origin = match arguments.command {
        Some(Action::Node { id: Some(id), .. }) => format!("node-{id}"),
        Some(Action::Node { .. } | Action::Health { .. }) => "node".into(),
        _ => "cluster".into(),
    };
    let logger = match logger::Logger::start(origin) {
        Ok(logger) => logger,
        Err(error) => {
            eprintln!("kvserver: cannot start the log: {error}");
            return ExitCode::FAILURE;
        }
    };
    let result = match arguments.command {
        None => run_default(),
        Some(Action::Cluster { n, file, data_dir }) => run_cluster(n, &file, &data_dir),
        Some(Action::Node { id, file, data_dir, join, workers, supervised }) => {
            run_node(id, &file, &data_dir, join, workers, supervised, &logger)
        }
        Some(Action::Health { id, file }) => {
            health::check(id, &file.unwrap_or_else(squall_client::config::default_file))
        }
        Some(Action::Completions { shell }) => {
            clap_complete::generate(
                shell,
                &mut Arguments::command(),
                "kvserver",
                &mut io::stdout(),
            );
            Ok(())
        }
    };
    let failure =
        result.as_ref().err().map(|error| format!("kvserver: {}\n", explain(error.as_ref())));
    logger.finish(failure.unwrap_or_default());
    let Err(error) = result else { return ExitCode::SUCCESS };
    let code = match error.downcast_ref::<NodeError>() {
        Some(error) if error.is_removed() => EXIT_REMOVED,
        Some(error) if error.is_permanent() => EXIT_PERMANENT,
        _ if error.is::<ConfigError>() || error.is::<supervisor::SupervisorError>() => {
            EXIT_PERMANENT
        }
        _ => 1,
    };
    ExitCode::from(code as u8)
}

fn run_default() -> anyhow::Result<()> {
    let data = supervisor::default_data_dir();
    std::fs::create_dir_all(&data).with_context(|| format!("cannot create {}", data.display()))?;
    run_cluster(3, &data.join("cluster.conf"), &data)
}

fn run_cluster(nodes: usize, file: &Path, data: &Path) -> anyhow::Result<()> {
    if !file.exists() {
        ClusterConfig::write_default(file, nodes)?;
        log::info!("wrote {}", file.display());
    }
    let config = ClusterConfig::load(file)?;
    std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    let (sender, events) = mpsc::channel();
    let stop = sender.clone();
    on_stop_signal(move || stop.send(supervisor::Event::Stop).is_ok())?;
    for node in &config.nodes {
        println!("{}", node::describe(&config, node));
    }
    println!("data in {}, configuration in {}; Ctrl-C stops", data.display(), file.display());
    let ids: Vec<u64> = config.nodes.iter().map(|node| node.id).collect();
    Ok(supervisor::supervise(&ids, file, data, &sender, &events)?)
}

enum NodeEvent {
    Ended(Result<(), NodeError>),
    Stop,
}

fn run_node(
    id: Option<u64>,
    file: &Path,
    data: &Path,
    join: bool,
    workers: u16,
    supervised: bool,
    logger: &logger::Logger,
) -> anyhow::Result<()> {
    squall_fiber::dump_on_signal(SIGUSR1).context("SIGUSR1 cannot be handled")?;
    let mut config = ClusterConfig::load(file)?;
    let id = id.map_or_else(|| own_id::find(&config, file), Ok)?;
    logger.set_node(id);
    let join = find_cluster(&mut config, id, file, data, join)?;
    squall_hook::set_workers(workers.into());
    let (sender, events) = mpsc::channel();
    let stop = sender.clone();
    on_stop_signal(move || stop.send(NodeEvent::Stop).is_ok())?;
    if supervised {
        let stop = sender.clone();
        thread::Builder::new().name("lifeline".into()).spawn(move || {
            // The pipe carries no data, and closes when the supervisor exits.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            let _ = stop.send(NodeEvent::Stop);
        })?;
    }
    // From here on everything runs on fibers: what a fiber spawns becomes a fiber.
    let data = data.to_owned();
    let node = squall_hook::spawn_named(format!("node-{id}"), move || {
        let options = NodeOptions { join, ..NodeOptions::default() };
        Node::start_with(&config, id, &data, options).map(Arc::new)
    })
    .join()
    .expect("starting a node does not panic")?;
    // Not after an election: the first node of a cluster must be able to start alone.
    if !supervised && let Err(error) = sd_notify::notify(false, &[sd_notify::NotifyState::Ready]) {
        log::warn!("cannot report the start to the service manager: {error}");
    }
    let waiting = node.clone();
    let stop = || squall_hook::spawn(move || node.stop()).join().expect("stop does not panic");
    drop(squall_hook::spawn(move || sender.send(NodeEvent::Ended(waiting.wait()))));
    match events.recv().context("nothing is left that could stop the node")? {
        NodeEvent::Ended(result) => {
            if result.as_ref().is_err_and(NodeError::is_removed) {
                // A client may still wait for the response to the removal.
                stop();
            }
            Ok(result?)
        }
        NodeEvent::Stop => {
            log::info!("node {id} stops");
            stop();
            Ok(())
        }
    }
}

/// Finds the id of a cluster whose file names none. Returns whether the node is to join.
fn find_cluster(
    config: &mut ClusterConfig,
    id: u64,
    file: &Path,
    data: &Path,
    join: bool,
) -> Result<bool, ConfigError> {
    let of_addresses = config.settings.cluster_id;
    let has_data = config.adopt_stored_id(data, id);
    let is_found = has_data
        || (1..=config.nodes.len() as u64).any(|other| config.adopt_stored_id(data, other))
        || config.adopt_running_id();
    if join && config.settings.cluster_id_is_derived && !is_found {
        let problem = "no node of the file answers with the cluster's id; add cluster_id=… as \
            `kvctl member list` shows it";
        let (path, key) = (file.to_owned(), Some("cluster_id".into()));
        return Err(ConfigError::Invalid { path, line: None, key, problem: problem.into() });
    }
    let cluster_id = config.settings.cluster_id;
    if cluster_id == of_addresses {
        return Ok(join);
    }
    log::warn!(
        "{}: the cluster was founded with other addresses and keeps its id; add \
         cluster_id={cluster_id:032x}",
        file.display()
    );
    if !has_data {
        log::info!("node {id} is new, and waits for `kvctl member add {id}`");
    }
    // These are not the initial members: bootstrapping with them would create a second cluster.
    Ok(true)
}

/// Whether the process was started by `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 << (SIGHUP - 1) != 0)
}

/// Calls `stop` for each request by SIGINT, SIGTERM or SIGHUP. The third request, or one for which
/// `stop` returns false, ends the process immediately.
fn on_stop_signal(stop: impl Fn() -> bool + Send + 'static) -> anyhow::Result<()> {
    let mut signals =
        Signals::new([SIGINT, SIGTERM].into_iter().chain((!ignores_hangup()).then_some(SIGHUP)))?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        let mut requests: Vec<Instant> = Vec::new();
        for _ in signals.forever() {
            if requests.last().is_some_and(|at| at.elapsed() < SIGNAL_REPEAT) {
                continue;
            }
            requests.push(Instant::now());
            if requests.len() > 2 || !stop() {
                std::process::exit(130);
            }
        }
    })?;
    Ok(())
}
