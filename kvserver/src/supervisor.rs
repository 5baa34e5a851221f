//! The supervisor: starts one process per node on this machine, restarts them, and stops them.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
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
    let program =
        std::env::current_exe().map_err(|source| SupervisorError::Start { id: ids[0], source })?;
    let arguments = |id: u64| {
        let mut command = Command::new(&program);
        command.args(["node", "--supervised", "--id"]).arg(id.to_string());
        // The old flag: a rollback may have replaced the executable with an earlier release.
        command.arg("-f").arg(config_file).arg("--data").arg(data_dir);
        // The node stops when this pipe closes, so it cannot outlive a killed supervisor.
        command.stdin(Stdio::piped());
        command
    };
    let mut nodes: Vec<Supervised> = ids.iter().map(|id| Supervised::new(*id)).collect();
    let mut result = Ok(());
    let mut failed = 0;
    for node in &mut nodes {
        result = result.and_then(|()| node.start(arguments(node.id), sender));
    }
    while result.is_ok() {
        let now = Instant::now();
        for node in nodes.iter_mut().filter(|node| node.restart_at.is_some_and(|at| at <= now)) {
            result = result.and_then(|()| node.start(arguments(node.id), sender));
        }
        let next_restart = nodes.iter().filter_map(|node| node.restart_at).min();
        let event = match next_restart {
            Some(at) => events.recv_timeout(at.saturating_duration_since(Instant::now())),
            None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match event {
            Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
            Ok(Event::Ended(id, status)) => {
                let Some(node) = nodes.iter_mut().find(|node| node.id == id) else { continue };
                let pause = node.ended();
                if status.code() == Some(EXIT_PERMANENT) {
                    node.restart_at = None;
                    let is_first_start = node.starts == 1;
                    failed += 1;
                    // The file's other nodes run on other hosts, and count towards the majority.
                    let nodes_in_file = ClusterConfig::load(config_file)
                        .map_or(ids.len(), |config| config.nodes.len());
                    // A taken port means that the command is wrong, not that one node has failed.
                    if failed == ids.len()
                        || 2 * failed >= nodes_in_file
                        || (is_first_start && !has_free_ports(config_file, id))
                    {
                        result = Err(SupervisorError::Permanent { id, status });
                    } else {
                        log::error!(
                            "node {id} cannot run ({status}); the other nodes continue without it"
                        );
                    }
                } else if status.code() == Some(EXIT_REMOVED) {
                    log::warn!("node {id} does not belong to the cluster; it is not started again");
                    node.restart_at = None;
                } else {
                    let pause = Rounded(pause);
                    log::warn!("node {id} ended ({status}); starting it again in {pause}");
                }
            }
        }
    }
    stop(&mut nodes, events);
    result
}

fn has_free_ports(config_file: &Path, id: u64) -> bool {
    let Ok(config) = ClusterConfig::load(config_file) else { return false };
    config.node(id).is_ok_and(|node| {
        let is_free = |port| std::net::TcpListener::bind((config.bind_ip(node), port)).is_ok();
        [node.rpc_port, node.redis_port, node.admin_port].into_iter().all(is_free)
    })
}

struct Supervised {
    id: u64,
    starts: u64,
    /// Closing it stops the node.
    lifeline: Option<std::process::ChildStdin>,
    pid: Option<u32>,
    started: Instant,
    restart_at: Option<Instant>,
    pause: Duration,
}

impl Supervised {
    fn new(id: u64) -> Self {
        Self {
            id,
            starts: 0,
            lifeline: None,
            pid: None,
            started: Instant::now(),
            restart_at: None,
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
        (self.started, self.restart_at) = (Instant::now(), None);
        let events = events.clone();
        let watch = move || {
            if let Ok(status) = child.wait() {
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

    /// Records the exit, and returns the pause before the next start.
    fn ended(&mut self) -> Duration {
        (self.lifeline, self.pid) = (None, None);
        if self.started.elapsed() >= STABLE_AFTER {
            self.pause = RESTART_PAUSE_MIN;
        }
        let pause = self.pause;
        self.restart_at = Some(Instant::now() + pause);
        self.pause = (pause * 2).min(RESTART_PAUSE_MAX);
        pause
    }
}

/// Stops all nodes gracefully, and kills those that take too long.
fn stop(nodes: &mut [Supervised], events: &mpsc::Receiver<Event>) {
    nodes.iter_mut().for_each(|node| node.lifeline = None);
    let deadline = Instant::now() + STOP_GRACE;
    while nodes.iter().any(|node| node.pid.is_some()) {
        match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Event::Ended(id, _)) => {
                nodes.iter_mut().filter(|node| node.id == id).for_each(|node| node.pid = None);
            }
            // A second Ctrl-C: the user does not want to wait.
            Ok(Event::Stop) | Err(_) => break,
        }
    }
    for node in nodes.iter().filter_map(|node| Some((node.id, node.pid?))) {
        log::warn!("node {} does not stop; killing process {}", node.0, node.1);
        // The process is not reaped yet, so its pid cannot have been reused.
        let _ = kill(Pid::from_raw(node.1 as i32), Signal::SIGKILL);
    }
}

/// Returns the data directory of a cluster that is started without arguments.
pub fn default_data_dir() -> PathBuf {
    PathBuf::from("squall-data")
}
