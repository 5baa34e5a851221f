//! The server program: one node, or a whole cluster on this machine.

#![forbid(unsafe_code)]

mod arguments;
mod check_config;
mod files;
mod health;
mod logger;
mod newcomer;
mod one_node;
mod own_id;
mod recover;
mod signals;
mod successor;
mod takeover;
mod workers;

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc;

use anyhow::Context;
use clap::CommandFactory;
use squall_kvserver::config::{ClusterConfig, ConfigError, ConfigFile, LogFormat, ServerSettings};
use squall_kvserver::explain;
use squall_kvserver::node::{self, NodeError};
use squall_kvserver::supervisor::{self, EXIT_PERMANENT, EXIT_REMOVED, SupervisorError};

use crate::arguments::{Action, Arguments};
use crate::files::{Files, IfMissing};
use crate::logger::Logger;

/// The exit code after a failure that a restart may mend.
const EXIT_FAILED: i32 = 1;
/// Each heap keeps free memory, but with fewer the workers would wait for each other in `malloc`.
const HEAPS_PER_CORE: usize = 2;

fn main() -> ExitCode {
    if let Ok(cores) = std::thread::available_parallelism() {
        squall_hook::limit_heaps(HEAPS_PER_CORE * cores.get());
    }
    let arguments = Arguments::parse_or_exit();
    if let Some(Action::CheckConfig(check)) = &arguments.command {
        return check.run(arguments.file.as_deref(), arguments.data_dir.as_deref());
    }
    let logger = match Logger::start(arguments.log_origin()) {
        Ok(logger) => logger,
        Err(error) => {
            eprintln!("kvserver: cannot start the log: {error}");
            return ExitCode::FAILURE;
        }
    };
    let is_recovery = matches!(arguments.command, Some(Action::Recover(_)));
    let result = run(arguments, &logger);
    logger.finish(result.as_ref().err().map(describe_failure).unwrap_or_default());
    let Err(error) = result else { return ExitCode::SUCCESS };
    let code = match error.downcast_ref::<NodeError>() {
        Some(error) if error.is_diverged() => {
            let Err(error) = start_again();
            eprintln!("kvserver: cannot start again: {error}; start the node to repair it");
            EXIT_FAILED
        }
        Some(error) if error.is_removed() => EXIT_REMOVED,
        Some(error) if error.is_permanent() => EXIT_PERMANENT,
        _ if error.is::<successor::Replaced>() => EXIT_REMOVED,
        _ if is_recovery || error.is::<ConfigError>() || error.is::<SupervisorError>() => {
            EXIT_PERMANENT
        }
        _ => EXIT_FAILED,
    };
    ExitCode::from(code as u8)
}

fn describe_failure(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(error @ NodeError::Stopped { id, .. }) if error.is_removed() => format!(
            "kvserver: node {id} stops, because the group does not know this node. If you have \
             removed it, there is nothing to do.\n\
             kvserver: if its data were lost, replace it: `kvctl node remove {id}`, start it with \
             an empty directory and --join, and `kvctl node add {id}`\n"
        ),
        _ => format!("kvserver: {}\n", explain(error.as_ref())),
    }
}

/// Replaces this process by a new run with the same id, so that a repair needs no service manager.
fn start_again() -> io::Result<std::convert::Infallible> {
    Err(Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec())
}

fn run(arguments: Arguments, logger: &Logger) -> anyhow::Result<()> {
    let Arguments { command, file, data_dir, bare_file, n, node } = arguments;
    let named_file = file.or(bare_file);
    let has_file = named_file.is_some();
    let has_data_dir = data_dir.is_some();
    let data = data_dir.unwrap_or_else(supervisor::default_data_dir);
    let config = named_file.unwrap_or_else(|| data.join("cluster.conf"));
    let files = &Files { config, data };

    let opens_nodes = !matches!(command, Some(Action::Recover(_)));
    if opens_nodes && !has_file && (has_data_dir || node.selects_node()) {
        files.refuse_data_without_config()?;
    }
    // A mistyped name must not create a second cluster, so only -n writes a named file.
    let may_write = n.is_some() || !(has_file || node.join);
    let missing = if may_write { IfMissing::Write } else { IfMissing::Fail };
    let load = |nodes, missing| {
        files.load(nodes, missing).inspect(|config| logger.configure(&config.server))
    };
    if !matches!(command, None | Some(Action::Cluster { .. } | Action::Node(_))) {
        logger.configure(&ServerSettings::default());
    }
    match command {
        None if node.selects_node() => one_node::run(load(n, missing)?, &node, files, logger),
        None if has_file => {
            let config = load(n, missing)?;
            match own_id::local_ids(&config.cluster).as_slice() {
                [] | [_] => one_node::run(config, &node, files, logger),
                ids => supervise(&config, ids, files),
            }
        }
        None => supervise_all(&load(n, IfMissing::Write)?, files),
        Some(Action::Cluster { n }) => supervise_all(&load(n, IfMissing::Write)?, files),
        Some(Action::Node(node)) => {
            one_node::run(load(None, IfMissing::Fail)?, &node, files, logger)
        }
        Some(Action::Recover(recover)) => {
            recover.run(has_file.then_some(&files.config), has_data_dir.then_some(&files.data))
        }
        Some(Action::Health { id, voter }) if has_file || has_data_dir => {
            health::check(id, voter, &files.config)
        }
        Some(Action::Health { id, voter }) => {
            health::check(id, voter, &squall_client::config::default_file())
        }
        Some(Action::CheckConfig(_)) => unreachable!("`main` runs it, for its exit code"),
        Some(Action::Completions { shell }) => {
            let mut command = Arguments::command();
            clap_complete::generate(shell, &mut command, "kvserver", &mut io::stdout());
            Ok(())
        }
    }
}

/// Runs every node of the configuration on this machine.
fn supervise_all(config: &ConfigFile, files: &Files) -> anyhow::Result<()> {
    let ids: Vec<u64> = config.cluster.nodes.iter().map(|node| node.id).collect();
    supervise(config, &ids, files)
}

/// The supervisor, as signals reach it.
struct Signalled {
    file: PathBuf,
    processes: supervisor::Processes,
    events: mpsc::Sender<supervisor::Event>,
}

impl signals::Target for Signalled {
    fn stop(&self) -> bool {
        self.events.send(supervisor::Event::Stop).is_ok()
    }

    /// A restarted node has read the present file. If that fails to load, a certificate may be
    /// half written.
    fn has_certificates(&self) -> bool {
        !ClusterConfig::load(&self.file).is_ok_and(|config| config.settings.tls.is_none())
    }

    fn reload(&self) {
        self.processes.reload();
    }

    fn is_supervised(&self) -> bool {
        false
    }
}

/// Runs the nodes `ids`, each in its own process.
fn supervise(config: &ConfigFile, ids: &[u64], files: &Files) -> anyhow::Result<()> {
    let ConfigFile { cluster: config, server, .. } = config;
    let data = files.data.display();
    files::create_private_dir(&files.data).with_context(|| format!("cannot create {data}"))?;
    let (sender, events) = mpsc::channel();
    let processes = supervisor::Processes::default();
    signals::handle(Signalled {
        file: files.config.clone(),
        processes: processes.clone(),
        events: sender.clone(),
    })?;
    // Collectors read both streams, and expect only objects.
    let show = |line: String| match server.log_format {
        LogFormat::Json => log::info!("{line}"),
        _ => println!("{line}"),
    };
    for node in &config.nodes {
        let remark = if ids.contains(&node.id) { "" } else { " (start it on its own host)" };
        show(node::describe(config, node) + remark);
        let own = server.nodes.get(&node.id).cloned().unwrap_or_default();
        let modes = [("Sentinel", own.sentinel_port), ("cluster", own.cluster_port)];
        let describe = |(mode, port): (&str, Option<u16>)| {
            Some(format!("{mode} mode {}", SocketAddr::new(node.ip, port?)))
        };
        let further: Vec<_> = modes.into_iter().filter_map(describe).collect();
        if !further.is_empty() {
            show(format!("        {}", further.join(", ")));
        }
    }
    if cfg!(debug_assertions) {
        show("this is a debug build; `cargo run --release` is several times faster".to_owned());
    }
    show(format!("data in {data}, configuration in {}; Ctrl-C stops", files.config.display()));
    Ok(processes.supervise(ids, &files.config, &files.data, &sender, &events)?)
}
