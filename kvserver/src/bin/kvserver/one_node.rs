//! Runs one node in this process, until it ends or is requested to stop.

use std::sync::{Arc, mpsc};
use std::{io, thread};

use anyhow::Context;
use signal_hook::consts::SIGUSR1;
use squall_kvserver::config::{ClusterConfig, ConfigFile};
use squall_kvserver::node::{self, Node, NodeError, NodeOptions};

use crate::arguments::NodeArguments;
use crate::files::Files;
use crate::logger::Logger;
use crate::successor::{self, Replaced};
use crate::{newcomer, own_id, signals, workers};

enum Event {
    Ended(Result<(), NodeError>),
    Replaced(Replaced),
    Stop,
}

/// The node, as signals reach it.
struct Signalled {
    config: ClusterConfig,
    id: u64,
    is_supervised: bool,
    events: mpsc::Sender<Event>,
}

impl signals::Target for Signalled {
    fn stop(&self) -> bool {
        self.events.send(Event::Stop).is_ok()
    }

    fn has_certificates(&self) -> bool {
        self.config.settings.tls.is_some()
    }

    fn reload(&self) {
        node::reload_certificates(&self.config, self.id);
    }

    fn is_supervised(&self) -> bool {
        self.is_supervised
    }
}

pub fn run(
    mut config: ConfigFile,
    arguments: &NodeArguments,
    files: &Files,
    logger: &Logger,
) -> anyhow::Result<()> {
    // With shared thread-locals, the node's tasks would share std's parker, and hang.
    if let Err(reason) = squall_fiber::private_tls_support() {
        anyhow::bail!(
            "a node cannot run on this host: {reason}; on x86-64 it needs Linux 5.9 and a \
             processor, or a virtual machine's CPU model, with FSGSBASE"
        );
    }
    squall_fiber::dump_on_signal(SIGUSR1).context("SIGUSR1 cannot be handled")?;
    let id = match arguments.id {
        Some(id) => config.cluster.node(id)?.id,
        None => own_id::find(&config.cluster, &files.config)?,
    };
    logger.set_node(id);
    let dir = node::data_dir(&files.data, id);
    log::info!(
        "kvserver {} starts node {id} of {} as process {}, with data in {}",
        env!("CARGO_PKG_VERSION"),
        files.config.display(),
        std::process::id(),
        std::path::absolute(&dir).unwrap_or(dir).display()
    );
    let join = find_cluster(&mut config.cluster, id, files, arguments.join)?
        || newcomer::must_join(&config.cluster, id, &files.data);
    let fixed_workers = workers::start(arguments.workers)?;

    let (sender, events) = mpsc::channel();
    signals::handle(Signalled {
        config: config.cluster.clone(),
        id,
        is_supervised: arguments.supervised,
        events: sender.clone(),
    })?;
    if arguments.supervised {
        stop_with_supervisor(sender.clone())?;
    }

    // From here on everything runs on fibers: what a fiber spawns becomes a fiber.
    let (data, file) = (files.data.clone(), config.clone());
    let start = move || {
        let options = NodeOptions { join, ..NodeOptions::default() };
        Node::start_configured(&config, id, &data, options).map(Arc::new)
    };
    let starting = squall_hook::spawn_named(format!("node-{id}"), start);
    let node = starting.join().expect("starting a node does not panic")?;
    fixed_workers.into_iter().for_each(|workers| node.fix_workers(workers));
    let replaced = sender.clone();
    let stop = move |cause| drop(replaced.send(Event::Replaced(cause)));
    successor::watch(&file, node.clone(), id, stop)?;
    let (filter, set_filter) = logger.filter_control();
    node.control_log(filter, set_filter);
    // Not after an election: the first node of a cluster must be able to start alone.
    if !arguments.supervised
        && let Err(error) = sd_notify::notify(false, &[sd_notify::NotifyState::Ready])
    {
        log::warn!("cannot report the start to the service manager: {error}");
    }
    let waiting = node.clone();
    drop(squall_hook::spawn(move || sender.send(Event::Ended(waiting.wait()))));
    wait_for_end(id, node, &events)
}

fn stop_with_supervisor(events: mpsc::Sender<Event>) -> io::Result<()> {
    thread::Builder::new().name("lifeline".into()).spawn(move || {
        // The pipe carries no data, and closes when the supervisor exits.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = events.send(Event::Stop);
    })?;
    Ok(())
}

fn wait_for_end(id: u64, node: Arc<Node>, events: &mpsc::Receiver<Event>) -> anyhow::Result<()> {
    let stop = || squall_hook::spawn(move || node.stop()).join().expect("stop does not panic");
    match events.recv().context("nothing is left that could stop the node")? {
        Event::Ended(Err(error)) if error.is_diverged() => {
            stop();
            // A request to stop must not be lost in the restart.
            if events.try_recv().is_ok() { Ok(()) } else { Err(error.into()) }
        }
        Event::Ended(result) => {
            if result.as_ref().is_err_and(NodeError::is_removed) {
                // A client may still wait for the response to the removal.
                stop();
            }
            Ok(result?)
        }
        Event::Replaced(cause) => {
            stop();
            Err(cause.into())
        }
        Event::Stop => {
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
    files: &Files,
    join: bool,
) -> anyhow::Result<bool> {
    let of_addresses = config.settings.cluster_id;
    let ids = Vec::from_iter(config.nodes.iter().map(|node| node.id));
    let is_found = config.adopt_stored_id(&files.data, id)
        || ids.into_iter().any(|other| config.adopt_stored_id(&files.data, other))
        || config.adopt_running_id();
    if (join || config.omits_nodes()) && config.settings.cluster_id_is_derived && !is_found {
        // Not a `ConfigError`, which prevents restarts: the network may still be starting.
        anyhow::bail!(
            "{}: no node of the file answers with the cluster's id; add cluster_id=… as \
             `kvctl node list` shows it",
            files.config.display()
        );
    }
    let cluster_id = config.settings.cluster_id;
    if cluster_id == of_addresses {
        return Ok(join);
    }
    if config.omits_nodes() {
        return Ok(true);
    }
    log::warn!(
        "{}: the cluster was founded with other addresses and keeps its id; add \
         cluster_id={cluster_id:032x}",
        files.config.display()
    );
    // These are not the initial members: bootstrapping with them would create a second cluster.
    Ok(true)
}
