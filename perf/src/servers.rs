//! Runs the servers of a store on this machine. Dropping the store kills them and deletes their
//! data.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// An AOF rewrite forks a process, and a replica that exceeds its buffer copies all data again. The
/// other stores do not have these costs.
const REDIS_OPTIONS: &str = "--appendonly yes --appendfsync always \
    --auto-aof-rewrite-percentage 0 --client-output-buffer-limit replica 0 0 0";

/// A store that the benchmarks can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Three kvserver nodes.
    Squall,
    /// Three etcd nodes.
    Etcd,
    /// One redis-server, without replication, that syncs every write.
    Redis,
}

impl Kind {
    /// Returns the name of the server program.
    pub fn program(self) -> &'static str {
        match self {
            Kind::Squall => "kvserver",
            Kind::Etcd => "etcd",
            Kind::Redis => "redis-server",
        }
    }
}

/// How [`Store::start_with`] starts a store.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The nodes besides the first one. Those of redis-server are replicas.
    pub followers: usize,
    /// Extra lines for Squall's configuration file.
    pub settings: String,
    /// A command that runs each server in its own process, such as `valgrind`.
    pub launcher: Vec<OsString>,
    /// Of each Squall node, or the I/O threads of each Redis server, including its main thread.
    pub workers: Option<u16>,
    /// Squall opens its cluster port. Each redis-server is in cluster mode, without slots.
    pub is_cluster: bool,
    /// Of Squall's nodes. They need one to accept clients from an address other than loopback.
    pub password: Option<String>,
    /// Where each Squall node runs. Without an entry, it runs on loopback under `launcher`.
    pub hosts: Vec<Host>,
}

/// The address of a Squall node, and the command that runs a program there.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Host {
    pub ip: Ipv4Addr,
    pub launcher: Vec<OsString>,
}

#[derive(Debug)]
struct Node {
    /// The words before the server's program.
    launcher: Vec<OsString>,
    arguments: Vec<String>,
    child: Option<Child>,
    client: SocketAddr,
    /// The HTTP status port. etcd uses its client port.
    status: SocketAddr,
    /// The port for clients of Redis Cluster.
    cluster: Option<SocketAddr>,
}

/// A running store. Nodes are numbered from 0.
#[derive(Debug)]
pub struct Store {
    kind: Kind,
    program: OsString,
    nodes: Vec<Node>,
    password: Option<String>,
    folder: TempDir,
}

/// Finds unused ports. If another program takes one first, the store fails to start.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    // Stores start at the same time, and the kernel offers a port again until its server binds it.
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    const ATTEMPTS_PER_PORT: usize = 100;
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut ports = Vec::new();
    for _ in 0..count * ATTEMPTS_PER_PORT {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        if taken.insert(port) {
            ports.push(port);
        }
        if ports.len() == count {
            return Ok(ports);
        }
    }
    bail!("found only {} of {count} unused ports", ports.len())
}

/// Appends a node to Squall's configuration file in `folder`.
fn configure_squall(number: usize, folder: &Path, options: &Options) -> Result<Node> {
    let path = |name: &str| folder.join(name).display().to_string();
    let (file, data) = (path("cluster.conf"), path("data"));
    let ports = free_ports(4)?;
    let (rpc, redis, admin) = (ports[0], ports[1], ports[2]);
    let cluster = options.is_cluster.then_some(ports[3]);
    let loopback = Host { ip: Ipv4Addr::LOCALHOST, launcher: options.launcher.clone() };
    let Host { ip, launcher } = options.hosts.get(number).cloned().unwrap_or(loopback);
    let address = |port| SocketAddr::from((ip, port));
    let mut lines = format!("node{number}ip={ip}\nnode{number}port={rpc}\n");
    lines += &format!("node{number}redisport={redis}\nnode{number}adminport={admin}\n");
    lines.extend(cluster.map(|port| format!("node{number}clusterport={port}\n")));
    File::options().append(true).open(&file)?.write_all(lines.as_bytes())?;
    let id = (number + 1).to_string();
    // `--data` is the spelling that older builds (`--against`) accept too.
    let line = ["node", "--supervised", "--id", &id, "-f", &file, "--data", &data];
    let workers = options.workers.map(|count| format!("--workers={count}"));
    Ok(Node {
        launcher,
        arguments: line.into_iter().map(String::from).chain(workers).collect(),
        child: None,
        client: address(redis),
        status: address(admin),
        cluster: cluster.map(address),
    })
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

impl Store {
    /// Starts all nodes, with their data in a new folder in `disk`, and waits for a leader.
    /// `settings` are extra lines for Squall's configuration file.
    pub fn start(kind: Kind, program: &Path, disk: &Path, settings: &str) -> Result<Self> {
        let followers = if kind == Kind::Redis { 0 } else { 2 };
        let options = Options { followers, settings: settings.into(), ..Options::default() };
        Self::start_with(kind, program, disk, options)
    }

    /// Works like [`Store::start`], with any number of nodes.
    #[doc(hidden)]
    pub fn start_with(kind: Kind, program: &Path, disk: &Path, options: Options) -> Result<Self> {
        let mut store = Self::configure(kind, program, disk, &options)?;
        (0..store.nodes.len()).try_for_each(|number| store.start_node(number))?;
        store.leader()?;
        Ok(store)
    }

    /// Creates the folder and the configuration, and starts no node.
    #[doc(hidden)]
    pub fn configure(kind: Kind, program: &Path, disk: &Path, options: &Options) -> Result<Self> {
        let count = 1 + options.followers;
        let folder = tempfile::Builder::new()
            .prefix("store-bench-")
            .tempdir_in(disk)
            .with_context(|| format!("a folder in {}", disk.display()))?;
        let path = |name: &str| folder.path().join(name).display().to_string();
        let mut nodes = Vec::new();
        let mut add_node = |client: u16, status: u16, cluster: u16, arguments: &[&str]| {
            let arguments = arguments.iter().map(ToString::to_string).collect();
            nodes.push(Node {
                launcher: options.launcher.clone(),
                arguments,
                child: None,
                client: local(client),
                status: local(status),
                cluster: options.is_cluster.then(|| local(cluster)),
            });
        };
        match kind {
            Kind::Squall => {
                let password = options.password.iter().map(|it| format!("password={it}\n"));
                fs::write(path("cluster.conf"), String::from_iter(password) + &options.settings)?;
                for number in 0..count {
                    nodes.push(configure_squall(number, folder.path(), options)?);
                }
            }
            Kind::Etcd => {
                let ports = free_ports(2 * count)?;
                let url = |port: u16| format!("http://127.0.0.1:{port}");
                let member = |index: usize| format!("n{index}={}", url(ports[2 * index]));
                let cluster: Vec<String> = (0..count).map(member).collect();
                for (index, ports) in ports.chunks(2).enumerate() {
                    let (peers, clients) = (url(ports[0]), url(ports[1]));
                    let line = [
                        &format!("--name=n{index}"),
                        &format!("--data-dir={}", path(&format!("n{index}"))),
                        &format!("--listen-peer-urls={peers}"),
                        &format!("--initial-advertise-peer-urls={peers}"),
                        &format!("--listen-client-urls={clients}"),
                        &format!("--advertise-client-urls={clients}"),
                        &format!("--initial-cluster={}", cluster.join(",")),
                        "--log-level=error",
                        // etcd keeps every revision and refuses writes at its default quota of 2
                        // GB.
                        "--quota-backend-bytes=8589934592",
                    ];
                    add_node(ports[1], ports[1], ports[1], &line);
                }
            }
            Kind::Redis => {
                let ports = free_ports(count)?;
                for (index, port) in ports.iter().enumerate() {
                    let data = path(&format!("n{index}"));
                    fs::create_dir(&data)?;
                    let place = format!("--port {port} --bind 127.0.0.1");
                    let role = match index {
                        _ if options.is_cluster => {
                            format!("--cluster-enabled yes --cluster-port {}", free_ports(1)?[0])
                        }
                        0 => "--repl-diskless-sync-delay 0".into(),
                        _ => format!("--replicaof 127.0.0.1 {}", ports[0]),
                    };
                    let threads = options.workers.map(|count| format!("--io-threads {count}"));
                    let threads = threads.unwrap_or_default();
                    let words = [&place, &role, &threads, REDIS_OPTIONS].map(str::split_whitespace);
                    let words = words.into_iter().flatten().chain(["--save", "", "--dir", &data]);
                    add_node(*port, *port, *port, &words.collect::<Vec<_>>());
                }
            }
        }
        let password = options.password.clone();
        Ok(Self { kind, program: program.into(), nodes, password, folder })
    }

    /// Starts another Squall node, which waits for `kvctl node add`. Returns its number.
    #[doc(hidden)]
    pub fn start_joining_node(&mut self, options: &Options) -> Result<usize> {
        let number = self.nodes.len();
        let mut node = configure_squall(number, self.folder.path(), options)?;
        node.arguments.push("--join".into());
        self.nodes.push(node);
        self.start_node(number).map(|()| number)
    }

    /// Starts a node that is not running.
    pub fn start_node(&mut self, number: usize) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log(number))?;
        let command = Vec::from_iter(self.nodes[number].launcher.iter().chain([&self.program]));
        let child = Command::new(command[0])
            .args(&command[1..])
            .args(&self.nodes[number].arguments)
            // A supervised kvserver exits when this pipe closes, even if this program is killed.
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Only this program receives Ctrl-C; it then stops the servers.
            .process_group(0)
            .spawn()
            .with_context(|| format!("starting {}", command[0].display()))?;
        self.nodes[number].child = Some(child);
        Ok(())
    }

    pub(crate) fn log(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("log-{number}"))
    }

    /// Kills a node with SIGKILL.
    pub fn kill_node(&mut self, number: usize) {
        if let Some(mut child) = self.nodes[number].child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Returns the path of a file of the store, such as Squall's `cluster.conf`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the process IDs of the running nodes.
    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| Some(node.child.as_ref()?.id())).collect()
    }

    /// Returns the number of nodes, running or not.
    #[doc(hidden)]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Sends a Redis command to a node. Returns the reply, which must be a string or a number.
    #[doc(hidden)]
    pub fn call(&self, number: usize, command: &[&str]) -> Result<String> {
        call_with(self.password.as_deref(), self.address(number), command)
    }

    /// Works like [`Store::call`], at the cluster port.
    #[doc(hidden)]
    pub fn call_cluster_port(&self, number: usize, command: &[&str]) -> Result<String> {
        let address = self.cluster_address(number).context("the node has no cluster port")?;
        call_with(self.password.as_deref(), address, command)
    }

    /// Returns the cluster port of a node, if [`Options::is_cluster`] was set.
    #[doc(hidden)]
    pub fn cluster_address(&self, number: usize) -> Option<SocketAddr> {
        self.nodes[number].cluster
    }

    /// Returns the `/metrics` of a Squall node.
    #[doc(hidden)]
    pub fn metrics(&self, number: usize) -> Result<String> {
        self.request(number, "GET /metrics", "")
    }

    /// Returns the client port of a node.
    pub fn address(&self, number: usize) -> SocketAddr {
        self.nodes[number].client
    }

    /// Waits for a leader and returns its number. Fails if a server exits, or on timeout.
    pub fn leader(&mut self) -> Result<usize> {
        let (started, program) = (Instant::now(), self.kind.program());
        loop {
            if let Some(leader) = (0..self.nodes.len()).find(|number| self.leads(*number)) {
                return Ok(leader);
            }
            self.check_running()?;
            ensure!(started.elapsed() < READY_TIMEOUT, "{program} does not serve");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Fails with the end of its log if a node has exited by itself.
    #[doc(hidden)]
    pub fn check_running(&mut self) -> Result<()> {
        let program = self.kind.program();
        for number in 0..self.nodes.len() {
            let Some(child) = &mut self.nodes[number].child else { continue };
            if let Some(status) = child.try_wait()? {
                bail!("{program} has ended ({status}): {}", self.error_output(number));
            }
        }
        Ok(())
    }

    fn error_output(&self, number: usize) -> String {
        let log = fs::read_to_string(self.log(number)).unwrap_or_default();
        let last: Vec<&str> = log.lines().rev().take(3).collect();
        last.into_iter().rev().collect::<Vec<_>>().join(" ")
    }

    /// Returns the `/status` of a Squall node, if it responds.
    pub fn status(&self, number: usize) -> Option<Value> {
        serde_json::from_str(&self.request(number, "GET /status", "").ok()?).ok()
    }

    fn leads(&self, number: usize) -> bool {
        match self.kind {
            Kind::Squall => self.status(number).is_some_and(|status| status["role"] == "leader"),
            Kind::Etcd => {
                let status = self.request(number, "POST /v3/maintenance/status", "{}");
                let status: Value =
                    serde_json::from_str(&status.unwrap_or_default()).unwrap_or_default();
                status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
            }
            Kind::Redis => self
                .call(number, &["INFO", "replication"])
                .is_ok_and(|info| info.contains("role:master")),
        }
    }

    /// Sends an HTTP request such as `GET /status` to a node, and returns the response's body.
    fn request(&self, number: usize, line: &str, body: &str) -> Result<String> {
        let address = self.nodes[number].status;
        let mut stream = TcpStream::connect_timeout(&address, STATUS_TIMEOUT)?;
        stream.set_read_timeout(Some(STATUS_TIMEOUT))?;
        // HTTP/1.0 rules out chunked responses and keep-alive.
        let length = body.len();
        let mut head =
            format!("{line} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n");
        head.extend(self.password.iter().map(|it| format!("Authorization: Bearer {it}\r\n")));
        stream.write_all(format!("{head}\r\n{body}").as_bytes())?;
        let response = std::io::read_to_string(stream)?;
        let (head, body) = response.split_once("\r\n\r\n").context("the response is not HTTP")?;
        ensure!(head.split(' ').nth(1) == Some("200"), "{line}: {}", body.trim());
        Ok(body.to_owned())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|number| self.kill_node(number));
    }
}

/// Sends a Redis command. Returns the reply, which must be a string or a number.
#[doc(hidden)]
pub fn call(address: SocketAddr, command: &[&str]) -> Result<String> {
    call_with(None, address, command)
}

fn call_with(password: Option<&str>, address: SocketAddr, command: &[&str]) -> Result<String> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    if let Some(password) = password {
        exchange(&stream, &["AUTH", password])?;
    }
    exchange(&stream, command)
}

fn exchange(mut stream: &TcpStream, command: &[&str]) -> Result<String> {
    let words = command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    stream.write_all(format!("*{}\r\n{}", command.len(), words.collect::<String>()).as_bytes())?;
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.read_line(&mut line)?;
    match line.trim_end().split_at_checked(1) {
        Some(("+" | ":", text)) => Ok(text.to_owned()),
        Some(("$", bytes)) => Ok(std::io::read_to_string(reader.take(bytes.parse()?))?),
        _ => bail!("the reply to {} is `{}`", command.join(" "), line.trim_end()),
    }
}
