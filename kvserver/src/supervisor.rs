//! The supervisor: starts one process per node on this machine, restarts them, and stops them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use squall_hook::Rounded;

use crate::config::ClusterConfig;

/// The exit code of a node that would fail in the same way after a restart.
pub const EXIT_PERMANENT: i32 = 2;
/// The exit code of a node that is not a member. The other nodes continue without it.
pub const EXIT_REMOVED: i32 = 3;

/// The bounds of the exponential backoff between restarts.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The backoff resets after a node has run this long.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// The time for a graceful stop, before SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(15);

/// Why the supervisor gave up.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum SupervisorError {
    #[error("cannot start node {id}: {source}")]
    Start { id: u64, source: io::Error },
    /// A node failed permanently, and either no majority is left or one of its ports is taken.
    #[error("node {id} cannot run ({status}); its message is above")]
    Permanent { id: u64, status: ExitStatus },
    /// The thread that waits for the process cannot be started.
    #[error("cannot watch node {id}: {source}")]
    Watch { id: u64, source: io::Error },
}

/// An input of the supervisor.
pub enum Event {
    /// A node's process has ended.
    Ended(u64, ExitStatus),
    /// The user requests a stop.
    Stop,
}

/// Runs the nodes `ids`, and blocks until [`Event::Stop`] arrives on `events`, the receiver of
/// `sender`.
///
/// # Errors
/// [`SupervisorError`], after the other nodes have been stopped.
pub fn supervise(
    ids: &[u64],
    config_file: &Path,
    data_dir: &Path,
    sender: &mpsc::Sender<Event>,
    events: &mpsc::Receiver<Event>,
) -> Result<(), SupervisorError> {
    Processes::default().supervise(ids, config_file, data_dir, sender, events)
}

/// The running processes of a supervisor. Clones share them, so another thread can signal them.
#[derive(Clone, Debug, Default)]
pub struct Processes(Arc<Mutex<BTreeSet<Pid>>>);

impl Processes {
    /// Works like [`supervise`], and keeps track of the processes.
    ///
    /// # Errors
    /// As [`supervise`].
    pub fn supervise(
        &self,
        ids: &[u64],
        config_file: &Path,
        data_dir: &Path,
        sender: &mpsc::Sender<Event>,
        events: &mpsc::Receiver<Event>,
    ) -> Result<(), SupervisorError> {
        let program = std::env::current_exe()
            .map_err(|source| SupervisorError::Start { id: ids[0], source })?;
        let nodes = ids.iter().map(|id| Supervised::new(*id, self.clone())).collect();
        let mut supervisor =
            Supervisor { program, config_file, data_dir, sender, nodes, failed: 0 };
        let result = supervisor.run(events);
        stop(&mut supervisor.nodes, events);
        result
    }

    /// Sends SIGHUP to the nodes, so that they reload their certificates.
    pub fn reload(&self) {
        for pid in self.0.lock().iter() {
            // A node that has just ended reads the files at its next start.
            let _ = kill(*pid, Signal::SIGHUP);
        }
    }
}

struct Supervisor<'a> {
    program: PathBuf,
    config_file: &'a Path,
    data_dir: &'a Path,
    sender: &'a mpsc::Sender<Event>,
    nodes: Vec<Supervised>,
    /// How many nodes have ended with [`EXIT_PERMANENT`].
    failed: usize,
}

impl Supervisor<'_> {
    /// Returns with nodes still running.
    fn run(&mut self, events: &mpsc::Receiver<Event>) -> Result<(), SupervisorError> {
        loop {
            self.start_due_nodes()?;
            let event = match self.nodes.iter().filter_map(|node| node.start_at).min() {
                Some(at) => events.recv_timeout(at.saturating_duration_since(Instant::now())),
                None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match event {
                Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Ok(Event::Ended(id, status)) => self.handle_exit(id, status)?,
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    fn start_due_nodes(&mut self) -> Result<(), SupervisorError> {
        let now = Instant::now();
        for node in self.nodes.iter_mut().filter(|node| node.start_at.is_some_and(|at| at <= now)) {
            let mut command = Command::new(&self.program);
            command.args(["node", "--supervised", "--id"]).arg(node.id.to_string());
            // The old flag: a rollback may have replaced the executable with an earlier release.
            command.arg("-f").arg(self.config_file).arg("--data").arg(self.data_dir);
            // The node stops when this pipe closes, so it cannot outlive a killed supervisor.
            command.stdin(Stdio::piped());
            node.start(command, self.sender)?;
        }
        Ok(())
    }

    fn handle_exit(&mut self, id: u64, status: ExitStatus) -> Result<(), SupervisorError> {
        let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) else { return Ok(()) };
        node.lifeline = None;
        node.pid = None;
        match status.code() {
            Some(EXIT_PERMANENT) => {
                // A taken port means that the command is wrong, not that one node has failed.
                let has_taken_port = node.starts == 1 && !has_free_ports(self.config_file, id);
                self.failed += 1;
                if has_taken_port || !self.can_have_majority() {
                    return Err(SupervisorError::Permanent { id, status });
                }
                log::error!("node {id} cannot run ({status}); the other nodes continue without it");
            }
            Some(EXIT_REMOVED) => {
                log::warn!("node {id} does not belong to the cluster; it is not started again");
            }
            _ => {
                let pause = Rounded(node.schedule_restart());
                log::warn!("node {id} ended ({status}); starting it again in {pause}");
            }
        }
        Ok(())
    }

    /// Whether a node is left here, and those that have not failed are a majority of the cluster.
    fn can_have_majority(&self) -> bool {
        // The file's other nodes run on other hosts, and count towards the majority.
        let nodes_in_file = ClusterConfig::load(self.config_file)
            .map_or(self.nodes.len(), |config| config.nodes.len());
        self.failed < self.nodes.len() && 2 * self.failed < nodes_in_file
    }
}

fn has_free_ports(config_file: &Path, id: u64) -> bool {
    let Ok(config) = ClusterConfig::load(config_file) else { return false };
    config.node(id).is_ok_and(|node| {
        let is_free = |port| std::net::TcpListener::bind((config.bind_ip(node), port)).is_ok();
        [node.rpc_port, node.redis_port, node.admin_port].into_iter().all(is_free)
    })
}

/// One node, across its restarts.
struct Supervised {
    id: u64,
    starts: u64,
    /// Closing it stops the node.
    lifeline: Option<std::process::ChildStdin>,
    /// `Some` while the process runs.
    pid: Option<u32>,
    processes: Processes,
    started: Instant,
    /// `None` while the node runs, and if it must not start again.
    start_at: Option<Instant>,
    /// The time between its next exit and the restart.
    pause: Duration,
}

impl Supervised {
    fn new(id: u64, processes: Processes) -> Self {
        Self {
            id,
            starts: 0,
            lifeline: None,
            pid: None,
            processes,
            started: Instant::now(),
            start_at: Some(Instant::now()),
            pause: RESTART_PAUSE_MIN,
        }
    }

    fn start(
        &mut self,
        mut command: Command,
        events: &mpsc::Sender<Event>,
    ) -> Result<(), SupervisorError> {
        let id = self.id;
        let mut child: Child =
            command.spawn().map_err(|source| SupervisorError::Start { id, source })?;
        self.lifeline = child.stdin.take();
        self.pid = Some(child.id());
        self.starts += 1;
        self.started = Instant::now();
        self.start_at = None;
        let events = events.clone();
        let pid = Pid::from_raw(child.id() as i32);
        let processes = self.processes.clone();
        processes.0.lock().insert(pid);
        let watch = move || {
            let ended = child.wait();
            processes.0.lock().remove(&pid);
            if let Ok(status) = ended {
                // The supervisor may have ended first.
                let _ = events.send(Event::Ended(id, status));
            }
        };
        std::thread::Builder::new()
            .name(format!("watch-{id}"))
            .spawn(watch)
            .map_err(|source| SupervisorError::Watch { id, source })?;
        Ok(())
    }

    /// Returns the pause before the next start.
    fn schedule_restart(&mut self) -> Duration {
        if self.started.elapsed() >= STABLE_AFTER {
            self.pause = RESTART_PAUSE_MIN;
        }
        let pause = self.pause;
        self.start_at = Some(Instant::now() + pause);
        self.pause = (pause * 2).min(RESTART_PAUSE_MAX);
        pause
    }
}

/// Stops all nodes gracefully, and kills those that take too long.
fn stop(nodes: &mut [Supervised], events: &mpsc::Receiver<Event>) {
    for node in &mut *nodes {
        node.lifeline = None;
    }
    let deadline = Instant::now() + STOP_GRACE;
    while nodes.iter().any(|node| node.pid.is_some()) {
        match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Event::Ended(id, _)) => {
                if let Some(node) = nodes.iter_mut().find(|node| node.id == id) {
                    node.pid = None;
                }
            }
            // A second Ctrl-C: the user does not want to wait.
            Ok(Event::Stop) | Err(_) => break,
        }
    }
    for (id, pid) in nodes.iter().filter_map(|node| Some((node.id, node.pid?))) {
        log::warn!("node {id} does not stop; killing process {pid}");
        // The process is not reaped yet, so its pid cannot have been reused.
        let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
    }
}

/// Returns the data directory of a cluster that is started without arguments.
pub fn default_data_dir() -> PathBuf {
    PathBuf::from("squall-data")
}
