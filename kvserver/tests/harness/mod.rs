//! Clusters of real processes on free ports. They are killed when the test ends, even by a panic.

pub mod history;
/// Included by path, because linking `squall-sim` would hook the clocks of all tests.
#[path = "../../../sim/src/linearizability.rs"]
#[allow(dead_code)]
mod linearizability;
pub mod list_load;
pub mod load;
pub mod mixed_load;
mod network;
mod partitions;
pub mod redis;
pub mod wall_clock;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use squall_client::AdminClient;
use squall_kvserver::config::ClusterConfig;

pub use network::Network;
pub use redis::{Redis, Reply};

/// Clusters in a private network need a password, because their clients are not local.
pub const PASSWORD: &str = "open sesame";
/// Only keeps a broken test from hanging.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Lets clients wait out an election on a busy machine. A test that waits for `CLUSTERDOWN` sets a
/// short `leader_wait_timeout_ms` itself.
const DEFAULT_LEADER_WAIT: &str = "leader_wait_timeout_ms=30000\n";

pub const KVSERVER: &str = env!("CARGO_BIN_EXE_kvserver");
pub const KVCTL: &str = env!("CARGO_BIN_EXE_kvctl");
/// More concurrent clusters would only slow each other down.
const CLUSTERS_MAX: usize = 2;
/// Below the ephemeral range, where any client could take the port of a node that is down.
const PORTS: Range<u16> = 10_000..32_000;
/// Processes claim ports in blocks of this size.
const PORT_BLOCK: u16 = 500;

#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub rpc: u16,
    pub redis: u16,
    pub admin: u16,
}

/// A cluster below a temporary directory.
pub struct Cluster {
    pub ports: Vec<Ports>,
    /// The `kvserver` of each node that starts from now on.
    pub program: PathBuf,
    /// Passed to each node that starts from now on.
    pub node_options: Vec<&'static str>,
    /// Set for each node and supervisor that starts from now on.
    pub environment: Vec<(&'static str, &'static str)>,
    nodes: BTreeMap<u64, Child>,
    supervisor: Option<Child>,
    dir: tempfile::TempDir,
    network: Option<Network>,
    _permit: Permit,
}

impl Cluster {
    /// Configures three nodes with these extra lines, without starting them.
    pub fn prepare(settings: &[&str]) -> Cluster {
        Cluster::prepare_at("127.0.0.1", settings)
    }

    /// Works like `prepare`, on another local address.
    pub fn prepare_at(ip: &str, settings: &[&str]) -> Cluster {
        let cluster = Cluster::of(3);
        cluster.write_config(ip, settings);
        cluster
    }

    /// Reserves ports for `nodes` nodes, but configures only the initial members.
    pub fn prepare_to_grow(nodes: usize, initial_members: usize, settings: &[&str]) -> Cluster {
        let cluster = Cluster::of(nodes);
        cluster.write_config_of(initial_members, settings);
        cluster
    }

    fn of(nodes: usize) -> Cluster {
        let permit = Permit::take();
        let dir = tempfile::tempdir().unwrap();
        let free = free_ports(3 * nodes);
        let ports: Vec<Ports> = free
            .chunks(3)
            .map(|free| Ports { rpc: free[0], redis: free[1], admin: free[2] })
            .collect();
        Cluster {
            ports,
            program: KVSERVER.into(),
            node_options: Vec::new(),
            environment: Vec::new(),
            nodes: BTreeMap::new(),
            supervisor: None,
            dir,
            network: None,
            _permit: permit,
        }
    }

    /// Replaces the configuration file.
    pub fn write_config(&self, ip: &str, settings: &[&str]) {
        self.write(ip, self.ports.len(), settings);
    }

    /// Replaces the configuration file by one with the first `nodes` nodes.
    pub fn write_config_of(&self, nodes: usize, settings: &[&str]) {
        self.write("127.0.0.1", nodes, settings);
    }

    fn write(&self, ip: &str, nodes: usize, settings: &[&str]) {
        let mut text: String = settings.iter().map(|line| format!("{line}\n")).collect();
        for (index, ports) in self.ports.iter().enumerate().take(nodes) {
            let Ports { rpc, redis, admin } = ports;
            let ip =
                self.network.as_ref().map_or(ip.to_owned(), |_| Network::address(index as u64 + 1));
            text += &format!("node{index}ip={ip}\nnode{index}port={rpc}\n");
            text += &format!("node{index}redisport={redis}\nnode{index}adminport={admin}\n");
        }
        // As the last line, so that `settings` keep their line numbers in error messages.
        if !["leader_wait_timeout_ms", "no_leader_wait_ms"].iter().any(|key| text.contains(key)) {
            text += DEFAULT_LEADER_WAIT;
        }
        fs::write(self.config_file(), text).unwrap();
    }

    /// Starts three nodes and waits for a leader.
    pub fn start(settings: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(settings);
        for id in cluster.ids() {
            cluster.start_node(id);
        }
        cluster.wait_for_leader();
        cluster
    }

    /// Starts nodes in a private network, if the system allows one. Clients need [`PASSWORD`].
    pub fn start_in_network(nodes: usize, settings: &[&str]) -> Option<Cluster> {
        let mut cluster = Cluster::of(nodes);
        cluster.network = Some(Network::enter(nodes as u64)?);
        let password = format!("password={PASSWORD}");
        cluster.write_config_of(nodes, &[settings, &[&password]].concat());
        for id in cluster.ids() {
            cluster.start_node(id);
        }
        cluster.wait_for_leader();
        Some(cluster)
    }

    pub fn network(&self) -> &Network {
        self.network.as_ref().unwrap()
    }

    /// Starts three nodes under a supervisor and waits for a leader.
    pub fn start_supervised(settings: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(settings);
        cluster.start_supervisor();
        cluster.wait_for_leader();
        cluster
    }

    pub fn start_supervisor(&mut self) {
        let mut command = self.kvserver(&["cluster"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(self.open_log("cluster"));
        self.supervisor = Some(command.spawn().unwrap());
    }

    /// Starts one node; it need not be ready when this returns.
    pub fn start_node(&mut self, id: u64) {
        self.start_node_with(id, &[]);
    }

    /// Starts one node that waits to be added to the cluster.
    pub fn start_node_to_join(&mut self, id: u64) {
        self.start_node_with(id, &["--join"]);
    }

    fn start_node_with(&mut self, id: u64, options: &[&str]) {
        // Its standard input is a pipe that ends with the test, so the node cannot outlive it.
        let mut command = self.kvserver(&["node", "--supervised", "--id", &id.to_string()]);
        command.args(options).args(&self.node_options);
        self.spawn_node(id, command);
    }

    /// Starts one node through a wrapper such as `env`.
    pub fn start_node_under(&mut self, id: u64, prefix: &[&str]) {
        let node = self.kvserver(&["node", "--supervised", "--id", &id.to_string()]);
        let mut command = Command::new(prefix[0]);
        command.args(&prefix[1..]).arg(&self.program).args(node.get_args()).env("RUST_LOG", "info");
        self.spawn_node(id, command);
    }

    /// Starts all nodes of the file, and waits for a leader.
    pub fn start_all(&mut self) -> u64 {
        self.config().nodes.iter().for_each(|node| self.start_node(node.id));
        self.wait_for_leader()
    }

    pub fn kill_all(&mut self) {
        self.running().into_iter().for_each(|id| self.kill_node(id));
    }

    pub fn wait_for_all_features(&self) {
        let has_all =
            |id| self.number(id, "feature_level") == Some(squall_kvserver::features::LEVEL.into());
        eventually("the feature level is raised", || {
            self.ids().into_iter().all(has_all).then_some(())
        });
    }

    /// Starts three nodes, and waits until they have the highest feature level.
    pub fn start_with_all_features() -> Cluster {
        let cluster = Cluster::start(&[]);
        cluster.wait_for_all_features();
        cluster
    }

    /// Starts a cluster of one node, and waits until it has the highest feature level.
    pub fn single_node(settings: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare_to_grow(1, 1, settings);
        cluster.start_all();
        cluster.wait_for_all_features();
        cluster
    }

    pub fn make_leader(&self, id: u64) {
        eventually("leadership is transferred", || {
            self.kvctl(&["transfer", &id.to_string()]);
            self.leader().filter(|leader| *leader == id)
        });
    }

    /// Runs kvctl, which must succeed, and returns both of its outputs.
    #[track_caller]
    pub fn kvctl_ok(&self, arguments: &[&str]) -> String {
        let output = self.kvctl(&[arguments, &["--timeout", "50"]].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    /// Runs kvctl, which must exit with `code` and name `problem` on its standard error.
    #[track_caller]
    pub fn kvctl_fails(&self, arguments: &[&str], code: i32, problem: &str) {
        let output = self.kvctl(arguments);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && message.contains(problem), "{output:?}");
    }

    pub fn admin(&self) -> AdminClient {
        AdminClient::new(&self.config(), TIMEOUT)
    }

    fn spawn_node(&mut self, id: u64, mut command: Command) {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(self.open_log(&format!("node-{id}")));
        let _there = self.network.as_ref().map(|network| network.visit(id));
        let previous = self.nodes.insert(id, command.spawn().unwrap());
        assert!(previous.is_none(), "node {id} runs already");
    }

    /// Runs a node that is expected to fail, and returns its exit code and stderr.
    pub fn run_node_to_exit(&self, id: u64) -> (Option<i32>, String) {
        self.run_node_to_exit_with(id, &[])
    }

    pub fn run_node_to_exit_with(&self, id: u64, options: &[&str]) -> (Option<i32>, String) {
        let mut command = self.kvserver(&["node", "--supervised", "--id", &id.to_string()]);
        command.args(options);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let give_up_at = Instant::now() + TIMEOUT;
        while child.try_wait().unwrap().is_none() {
            if Instant::now() > give_up_at {
                child.kill().unwrap();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let output = child.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    }

    /// Builds a `kvserver` command with this cluster's configuration and data.
    pub fn kvserver(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .arg("-f")
            .arg(self.config_file())
            .arg("--data-dir")
            .arg(self.data_dir());
        command.env("RUST_LOG", "info").envs(self.environment.iter().copied());
        command
    }

    pub fn kvctl(&self, arguments: &[&str]) -> Output {
        Command::new(KVCTL).arg("-f").arg(self.config_file()).args(arguments).output().unwrap()
    }

    pub fn ids(&self) -> Vec<u64> {
        (1..=self.ports.len() as u64).collect()
    }

    /// Lists all nodes except `id`.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Lists the nodes that the test has started and not reaped.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.path().join("test.conf")
    }

    pub fn config(&self) -> ClusterConfig {
        ClusterConfig::load(&self.config_file()).unwrap()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn node_dir(&self, id: u64) -> PathBuf {
        self.data_dir().join(format!("node-{id}"))
    }

    pub fn redis_address(&self, id: u64) -> SocketAddr {
        self.config().node(id).unwrap().redis_address()
    }

    pub fn admin_address(&self, id: u64) -> SocketAddr {
        self.config().node(id).unwrap().admin_address()
    }

    pub fn rpc_address(&self, id: u64) -> SocketAddr {
        self.config().node(id).unwrap().rpc_address()
    }

    /// Connects to a node's Redis port, with retries.
    pub fn redis(&self, id: u64) -> Redis {
        eventually(&format!("node {id} accepts connections"), || {
            Redis::connect(self.redis_address(id)).ok()
        })
    }

    /// Fetches `/status`. Returns `None` if the node does not respond.
    pub fn status(&self, id: u64) -> Option<Value> {
        let settings = self.config().settings;
        let password =
            settings.password.as_ref().map(|password| str::from_utf8(password.expose()).unwrap());
        let (code, body) = http_get_as(self.admin_address(id), "/status", password).ok()?;
        assert_eq!(code, 200, "{body}");
        Some(serde_json::from_str(&body).unwrap())
    }

    /// Fetches a numeric field of `/status`.
    pub fn number(&self, id: u64, field: &str) -> Option<u64> {
        let status = self.status(id)?;
        Some(status[field].as_u64().unwrap_or_else(|| panic!("no number {field} in {status}")))
    }

    /// Fetches a sample of `/metrics`, by its name with all its labels.
    pub fn metric(&self, id: u64, sample: &str) -> Option<f64> {
        let page = http_get(self.admin_address(id), "/metrics").ok()?.1;
        page.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns the leader of the highest term, if there is one.
    pub fn leader(&self) -> Option<u64> {
        let configured = self.config().nodes.into_iter().map(|node| node.id);
        let statuses = configured.filter_map(|id| Some((id, self.status(id)?)));
        let (id, newest) = statuses
            .max_by_key(|(_, status)| (status["term"].as_u64(), status["role"] == "leader"))?;
        (newest["role"] == "leader").then_some(id)
    }

    pub fn wait_for_leader(&self) -> u64 {
        eventually("there is a leader", || self.leader())
    }

    /// Waits until another node than `old` leads.
    pub fn wait_for_other_leader(&self, old: u64) -> u64 {
        eventually("another node leads", || self.leader().filter(|leader| *leader != old))
    }

    /// Returns a node's process id, even under a supervisor.
    pub fn pid(&self, id: u64) -> Pid {
        let number = match self.nodes.get(&id) {
            Some(child) => u64::from(child.id()),
            None => eventually(&format!("node {id} answers"), || self.number(id, "process_id")),
        };
        Pid::from_raw(number.try_into().unwrap())
    }

    /// After SIGSTOP, waits for the stop: until then, the node's other threads still serve.
    pub fn signal(&self, id: u64, signal: Signal) {
        kill(self.pid(id), signal).unwrap();
        if signal == Signal::SIGSTOP {
            eventually("the node has stopped", || has_stopped(self.pid(id)).then_some(()));
        }
    }

    /// Sends SIGKILL, and reaps the node unless a supervisor owns it.
    pub fn kill_node(&mut self, id: u64) {
        self.signal(id, Signal::SIGKILL);
        if let Some(mut child) = self.nodes.remove(&id) {
            child.wait().unwrap();
        }
    }

    /// Stops a node gracefully.
    pub fn stop_node(&mut self, id: u64) -> ExitStatus {
        self.signal(id, Signal::SIGTERM);
        self.wait_for_node(id)
    }

    /// Waits until a node that the test started has ended by itself.
    pub fn wait_for_node(&mut self, id: u64) -> ExitStatus {
        // It stays in the list meanwhile, so that the drop ends it after a timeout.
        let status = wait_for(self.nodes.get_mut(&id).unwrap());
        self.nodes.remove(&id);
        status
    }

    pub fn supervisor_pid(&self) -> Pid {
        Pid::from_raw(self.supervisor.as_ref().unwrap().id() as i32)
    }

    pub fn wait_for_supervisor(&mut self) -> ExitStatus {
        let status = wait_for(self.supervisor.as_mut().unwrap());
        self.supervisor = None;
        status
    }

    pub fn supervised_pids(&self) -> Vec<Pid> {
        self.supervisor.as_ref().map_or_else(Vec::new, |child| children_of(child.id()))
    }

    /// Reads the log of `node-N`, or of `cluster` under a supervisor.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_file(name)).unwrap_or_default()
    }

    fn log_file(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    fn open_log(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.log_file(name)).unwrap()
    }

    /// Waits until all nodes report the same applied index and amount of data.
    pub fn wait_until_replicas_agree(&self) {
        const FIELDS: [&str; 5] = ["applied", "keys", "expiring_keys", "store_bytes", "sessions"];
        eventually("all replicas agree", || {
            let figures: Option<BTreeSet<Vec<Option<u64>>>> = self
                .ids()
                .into_iter()
                .map(|id| {
                    let status = self.status(id)?;
                    Some(FIELDS.iter().map(|field| status[field].as_u64()).collect())
                })
                .collect();
            (figures?.len() == 1).then_some(())
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(mut supervisor) = self.supervisor.take() {
            // Freeze the supervisor, so that it starts no node after its children are listed.
            let pid = Pid::from_raw(supervisor.id() as i32);
            let _ = kill(pid, Signal::SIGSTOP);
            let nodes = children_of(supervisor.id());
            let _ = supervisor.kill();
            let _ = supervisor.wait();
            for node in nodes {
                let _ = kill(node, Signal::SIGKILL);
            }
        }
        for child in self.nodes.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let nodes = self.ids().into_iter().map(|id| format!("node-{id}"));
            for name in std::iter::once("cluster".to_owned()).chain(nodes) {
                let log = self.log(&name);
                let lines: Vec<&str> = log.lines().collect();
                for line in &lines[lines.len().saturating_sub(40)..] {
                    eprintln!("{name}.log: {line}");
                }
            }
        }
    }
}

/// A permit to run a cluster.
struct Permit;

static PERMITS: (Mutex<usize>, Condvar) = (Mutex::new(CLUSTERS_MAX), Condvar::new());

impl Permit {
    fn take() -> Permit {
        let permits = PERMITS.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut permits = PERMITS
            .1
            .wait_while(permits, |permits| *permits == 0)
            .unwrap_or_else(PoisonError::into_inner);
        *permits -= 1;
        Permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *PERMITS.0.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        PERMITS.1.notify_one();
    }
}

/// Returns unused ports that no other test gets, in this process or another.
pub fn free_ports(count: usize) -> Vec<u16> {
    /// Listeners on the first port of each claimed block, and the rest of the last block.
    static CLAIMED: Mutex<(Vec<TcpListener>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    let (guards, left) = &mut *claimed;
    let mut free = Vec::new();
    while free.len() < count {
        let Some(port) = left.next() else {
            let mut blocks = PORTS.step_by(PORT_BLOCK.into());
            let (guard, first) = blocks
                .find_map(|first| Some((TcpListener::bind(("0.0.0.0", first)).ok()?, first)))
                .expect("some block of ports is free");
            guards.push(guard);
            *left = first + 1..first + PORT_BLOCK;
            continue;
        };
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            free.push(port);
        }
    }
    free
}

/// Polls until there is a result. Panics after `TIMEOUT`.
#[track_caller]
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let give_up_at = Instant::now() + TIMEOUT;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < give_up_at, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn wait_for(child: &mut Child) -> ExitStatus {
    let what = format!("process {} ends", child.id());
    eventually(&what, || child.try_wait().unwrap())
}

/// Returns whether a process exists and is not a zombie.
pub fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the name, which is in parentheses and may contain anything.
    stat.rsplit(')')
        .next()
        .and_then(|rest| rest.split_whitespace().next())
        .is_some_and(|state| state != "Z")
}

fn children_of(parent: u32) -> Vec<Pid> {
    let parent_of = |pid: i32| -> Option<u32> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit(')').next()?.split_whitespace().nth(1)?.parse().ok()
    };
    let pids = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid| parent_of(*pid) == Some(parent)).map(Pid::from_raw).collect()
}

/// Returns the status code and the body.
pub fn http_get(address: SocketAddr, path: &str) -> std::io::Result<(u16, String)> {
    http_get_as(address, path, None)
}

pub fn http_get_as(
    address: SocketAddr,
    path: &str,
    password: Option<&str>,
) -> std::io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    // A frozen node must not hold a test for long, but a busy one needs seconds to load symbols.
    let seconds = if path.contains("backtraces") { 60 } else { 2 };
    stream.set_read_timeout(Some(Duration::from_secs(seconds)))?;
    let authorization =
        password.map_or(String::new(), |password| format!("Authorization: Bearer {password}\r\n"));
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{authorization}\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((code.ok_or(std::io::ErrorKind::InvalidData)?, body.to_owned()))
}

/// Reads all files below a directory.
pub fn files_below(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

/// Returns whether no thread of the process runs or can be woken.
fn has_stopped(process: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
    let mut texts = threads.flat_map(|it| fs::read_to_string(it?.path().join("status")));
    !texts.any(|text| text.contains("State:\tR") || text.contains("State:\tS"))
}
