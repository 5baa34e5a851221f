//! The server program: one node, or a whole cluster on this machine.

#![forbid(unsafe_code)]

mod health;
mod logger;
mod newcomer;
mod own_id;
mod recover;

use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::Context;
use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};
use signal_hook::consts::SIGUSR1;
use squall_kvserver::config::{ClusterConfig, ConfigError};
use squall_kvserver::explain;
use squall_kvserver::node::{self, Node, NodeError, NodeOptions};
use squall_kvserver::supervisor::{self, EXIT_PERMANENT, EXIT_REMOVED};

/// Signals within this time count as one: wrappers and process groups repeat them.
const SIGNAL_REPEAT: Duration = Duration::from_secs(1);
/// The number of nodes in a new configuration file.
const NODES_DEFAULT: usize = 3;

const AFTER_HELP: &str = "\
Examples:
  kvserver                                   three nodes on this machine, data in ./squall-data
  kvserver -f test.conf                      the nodes of test.conf that are on this machine
  kvserver -f test.conf -n 5                 the same; a missing file is written, with five nodes
  kvserver -f test.conf --id 1               only node 1 (node0 in the file)
  kvserver -f test.conf --id 4 --join        a new node; then run `kvctl member add 4`
  kvserver health --id 1 -f test.conf        exit code 0 if node 1 is ready for clients
  kvserver recover --help                    what to do if a majority of the nodes is lost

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
    /// The configuration file, the same for every node; TOML if the name ends in .toml. By default
    /// cluster.conf in the data directory.
    #[arg(short, long = "config", global = true, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The data directory; each node uses a subdirectory. By default ./squall-data.
    #[arg(long, alias = "data", global = true, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The same as -f FILE.
    #[arg(conflicts_with = "file", value_name = "FILE")]
    bare_file: Option<PathBuf>,
    /// Write the configuration file with this many nodes if it is missing.
    #[arg(short, value_name = "NODES")]
    n: Option<usize>,
    #[command(flatten)]
    node: NodeArguments,
}

/// Each of these selects a single node.
#[derive(Args, Default, PartialEq)]
struct NodeArguments {
    /// Run only this node. Ids count from 1: node 1 is node0 in the file. By default the node that
    /// has an address of this host.
    #[arg(long)]
    id: Option<u64>,
    /// Join an existing cluster: a node without data waits for `kvctl member add` instead of
    /// bootstrapping a new one. The cluster's id comes from the file or a running node.
    #[arg(long)]
    join: bool,
    /// Worker threads that run the node's fibers. By default 1.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: Option<u16>,
    /// Stop when standard input closes, so that the node cannot outlive its supervisor.
    #[arg(long, hide = true)]
    supervised: bool,
}

#[derive(Subcommand)]
enum Action {
    /// Run a cluster on this machine: one process per node, restarted if it fails.
    Cluster {
        /// Write the configuration file with this many nodes if it is missing. By default 3.
        #[arg(short, value_name = "NODES")]
        n: Option<usize>,
    },
    /// Run one node in the foreground.
    Node(NodeArguments),
    /// Check that a node has caught up with a leader; exit code 1 if not.
    ///
    /// Without -f, reads cluster.conf in the data directory or in /etc/squall.
    Health {
        /// The node's id. By default the node that has an address of this host.
        #[arg(long)]
        id: Option<u64>,
        /// Also fail for a learner, which does not count towards the majority.
        #[arg(long)]
        voter: bool,
    },
    /// Make a new cluster from the data of one stopped node, if the old one cannot run again.
    Recover(recover::Recover),
    /// Print a completion script for a shell.
    Completions {
        /// The shell to complete for.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Arguments { command, bare_file, n, node, .. } = &arguments;
    if command.is_some() && (bare_file.is_some() || n.is_some() || *node != Default::default()) {
        let problem = "only -f and --data-dir may come before a subcommand";
        Arguments::command().error(ErrorKind::ArgumentConflict, problem).exit();
    }
    let origin = match (command, node) {
        (Some(Action::Node(NodeArguments { id: Some(id), .. })), _)
        | (_, NodeArguments { id: Some(id), .. }) => format!("node-{id}"),
        (Some(Action::Node(_) | Action::Health { .. }), _) => "node".into(),
        _ => "cluster".into(),
    };
    let logger = match logger::Logger::start(origin) {
        Ok(logger) => logger,
        Err(error) => {
            eprintln!("kvserver: cannot start the log: {error}");
            return ExitCode::FAILURE;
        }
    };
    let is_recovery = matches!(command, Some(Action::Recover(_)));
    let result = run(arguments, &logger);
    logger.finish(result.as_ref().err().map(describe_failure).unwrap_or_default());
    let Err(error) = result else { return ExitCode::SUCCESS };
    let code = match error.downcast_ref::<NodeError>() {
        Some(error) if error.is_diverged() => {
            let Err(error) = start_again();
            eprintln!("kvserver: cannot start again: {error}; start the node to repair it");
            1
        }
        Some(error) if error.is_removed() => EXIT_REMOVED,
        Some(error) if error.is_permanent() => EXIT_PERMANENT,
        _ if is_recovery => EXIT_PERMANENT,
        _ if error.is::<ConfigError>() || error.is::<supervisor::SupervisorError>() => {
            EXIT_PERMANENT
        }
        _ => 1,
    };
    ExitCode::from(code as u8)
}

fn describe_failure(error: &anyhow::Error) -> String {
    let mut text = format!("kvserver: {}\n", explain(error.as_ref()));
    if let Some(error @ NodeError::Stopped { id, .. }) = error.downcast_ref()
        && error.is_removed()
    {
        text += &format!(
            "kvserver: to replace it: `kvctl member remove {id}`, start it with an empty \
             directory and --join, `kvctl member add {id}`, `kvctl member promote {id}`\n"
        );
    }
    text
}

/// Replaces this process by a new run with the same id, so that a repair needs no service manager.
fn start_again() -> io::Result<std::convert::Infallible> {
    Err(Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec())
}

fn run(arguments: Arguments, logger: &logger::Logger) -> anyhow::Result<()> {
    let Arguments { command, file, data_dir, bare_file, n, node } = arguments;
    let named_file = file.or(bare_file);
    let (has_file, has_data_dir) = (named_file.is_some(), data_dir.is_some());
    let data = &data_dir.unwrap_or_else(supervisor::default_data_dir);
    let file = &named_file.unwrap_or_else(|| data.join("cluster.conf"));
    let opens_nodes = !matches!(command, Some(Action::Recover(_)));
    if opens_nodes && !has_file && (has_data_dir || node != NodeArguments::default()) {
        refuse_data_without_file(data, file)?;
    }
    let run_all = |n| {
        let config = load(file, n, true)?;
        run_cluster(&config, &Vec::from_iter(config.nodes.iter().map(|node| node.id)), file, data)
    };
    match command {
        // A mistyped name must not create a second cluster, so only -n writes a named file.
        None if node != NodeArguments::default() => {
            let writes = n.is_some() || !(has_file || node.join);
            run_node(load(file, n, writes)?, &node, file, data, logger)
        }
        None if has_file => {
            let config = load(file, n, n.is_some())?;
            match own_id::local_ids(&config).as_slice() {
                [] | [_] => run_node(config, &node, file, data, logger),
                ids => run_cluster(&config, ids, file, data),
            }
        }
        None => run_all(n),
        Some(Action::Cluster { n }) => run_all(n),
        Some(Action::Node(node)) => run_node(load(file, None, false)?, &node, file, data, logger),
        Some(Action::Recover(recover)) => {
            recover.run(has_file.then_some(file), has_data_dir.then_some(data))
        }
        Some(Action::Health { id, voter }) if has_file || has_data_dir => {
            health::check(id, voter, file)
        }
        Some(Action::Health { id, voter }) => {
            health::check(id, voter, &squall_client::config::default_file())
        }
        Some(Action::Completions { shell }) => {
            let mut command = Arguments::command();
            clap_complete::generate(shell, &mut command, "kvserver", &mut io::stdout());
            Ok(())
        }
    }
}

/// Keeps a forgotten `-f` from opening a node's data with a new file: other addresses, no password.
fn refuse_data_without_file(data: &Path, file: &Path) -> Result<(), ConfigError> {
    let is_node =
        |entry: std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"node-");
    let has_nodes = data.read_dir().is_ok_and(|entries| entries.flatten().any(is_node));
    if file.exists() || !has_nodes {
        return Ok(());
    }
    let problem = format!(
        "no such file, although {} has the data of nodes; name their configuration with -f",
        data.display()
    );
    Err(ConfigError::Invalid { path: file.to_owned(), line: None, key: None, problem })
}

/// Reads the configuration. If `writes`, a missing file is first written with `nodes` nodes.
fn load(file: &Path, nodes: Option<usize>, writes: bool) -> anyhow::Result<ClusterConfig> {
    let name = file.display();
    if file.try_exists().is_ok_and(|exists| !exists) {
        if !writes {
            let problem = format!(
                "cannot read the configuration: no such file; correct the name, or create a local \
                 cluster with `kvserver -f {name} -n {NODES_DEFAULT}`"
            );
            let path = file.to_owned();
            return Err(ConfigError::Invalid { path, line: None, key: None, problem }.into());
        }
        let failed = |source| ConfigError::Write { path: file.to_owned(), source };
        file.parent().map_or(Ok(()), create_private_dir).map_err(failed)?;
        ClusterConfig::write_default(file, nodes.unwrap_or(NODES_DEFAULT))?;
        log::info!("wrote {name}");
    }
    let config = ClusterConfig::load(file)?;
    let count = config.nodes.len();
    if let Some(nodes) = nodes.filter(|nodes| *nodes != count) {
        log::warn!("-n {nodes} has no effect: {name} exists, and its number of nodes is {count}");
    }
    Ok(config)
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Supervises the nodes `ids`.
fn run_cluster(
    config: &ClusterConfig,
    ids: &[u64],
    file: &Path,
    data: &Path,
) -> anyhow::Result<()> {
    create_private_dir(data).with_context(|| format!("cannot create {}", data.display()))?;
    let (sender, events) = mpsc::channel();
    let stop = sender.clone();
    on_stop_signal(move || stop.send(supervisor::Event::Stop).is_ok())?;
    for node in &config.nodes {
        let remark = if ids.contains(&node.id) { "" } else { " (start it on its own host)" };
        println!("{}{remark}", node::describe(config, node));
    }
    println!("data in {}, configuration in {}; Ctrl-C stops", data.display(), file.display());
    Ok(supervisor::supervise(ids, file, data, &sender, &events)?)
}

enum NodeEvent {
    Ended(Result<(), NodeError>),
    Stop,
}

fn run_node(
    mut config: ClusterConfig,
    &NodeArguments { id, join, workers, supervised }: &NodeArguments,
    file: &Path,
    data: &Path,
    logger: &logger::Logger,
) -> anyhow::Result<()> {
    squall_fiber::dump_on_signal(SIGUSR1).context("SIGUSR1 cannot be handled")?;
    let id = id.map_or_else(|| own_id::find(&config, file), Ok)?;
    config.node(id)?;
    logger.set_node(id);
    let dir = node::data_dir(data, id);
    log::info!(
        "kvserver {} starts node {id} of {} as process {}, with data in {}",
        env!("CARGO_PKG_VERSION"),
        file.display(),
        std::process::id(),
        std::path::absolute(&dir).unwrap_or(dir).display()
    );
    let join =
        find_cluster(&mut config, id, file, data, join)? || newcomer::must_join(&config, id, data);
    squall_hook::set_workers(workers.unwrap_or(1).into());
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
        NodeEvent::Ended(Err(error)) if error.is_diverged() => {
            stop();
            // A request to stop must not be lost in the restart.
            if events.try_recv().is_ok() { Ok(()) } else { Err(error.into()) }
        }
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
) -> anyhow::Result<bool> {
    let of_addresses = config.settings.cluster_id;
    let is_found = config.adopt_stored_id(data, id)
        || (1..=config.nodes.len() as u64).any(|other| config.adopt_stored_id(data, other))
        || config.adopt_running_id();
    if join && config.settings.cluster_id_is_derived && !is_found {
        // Not a `ConfigError`, which prevents restarts: the network may still be starting.
        anyhow::bail!(
            "{}: no node of the file answers with the cluster's id; add cluster_id=… as \
             `kvctl member list` shows it",
            file.display()
        );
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
    // These are not the initial members: bootstrapping with them would create a second cluster.
    Ok(true)
}

/// Calls `stop` for each request by SIGINT, SIGTERM or SIGHUP. The third request, or one for which
/// `stop` returns false, ends the process immediately.
fn on_stop_signal(stop: impl Fn() -> bool + Send + 'static) -> anyhow::Result<()> {
    let mut signals = squall_client::signals::to_stop()?;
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
