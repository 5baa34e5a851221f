//! Runs the servers of a store on loopback. Dropping the store kills them and deletes their data.

use crate::http;
use crate::store::plan::Kind;
use anyhow::{Context, bail, ensure};
use serde_json::Value;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Node {
    number: usize,
    child: Option<Child>,
    client: SocketAddr,
    /// The HTTP status port. etcd uses its client port.
    status: SocketAddr,
}

#[derive(Debug)]
pub struct Store {
    kind: Kind,
    program: PathBuf,
    /// The command line of each node.
    arguments: Vec<Vec<String>>,
    nodes: Vec<Node>,
    folder: TempDir,
}

/// Finds unused ports. If another program takes one first, the store fails to start.
fn free_ports(count: usize) -> anyhow::Result<Vec<u16>> {
    // Keeping all listeners open makes the ports distinct.
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<Result<_, _>>()?;
    Ok(listeners
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.port()))
        .collect::<Result<_, _>>()?)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

impl Store {
    /// Starts all nodes, with their data in a new folder in `disk`, and waits for a leader.
    /// `settings` are extra lines for Squall's configuration file.
    ///
    /// # Errors
    /// When a process cannot be started, ends, or does not answer in time.
    pub fn start(kind: Kind, program: &Path, disk: &Path, settings: &str) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new()
            .prefix("store-bench-")
            .tempdir_in(disk)
            .with_context(|| format!("a folder in {}", disk.display()))?;
        let path = |name: &str| folder.path().join(name).display().to_string();
        let mut arguments = Vec::new();
        let mut addresses = Vec::new();
        let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        match kind {
            Kind::Squall => {
                let mut file = settings.to_owned();
                for (index, ports) in free_ports(9)?.chunks(3).enumerate() {
                    let [rpc, redis, admin] = ports else {
                        unreachable!("of nine, three at a time")
                    };
                    file += &format!("node{index}ip=127.0.0.1\nnode{index}port={rpc}\n");
                    file +=
                        &format!("node{index}redisport={redis}\nnode{index}adminport={admin}\n");
                    addresses.push((local(*redis), local(*admin)));
                    let id = (index + 1).to_string();
                    let (file, data) = (path("cluster.conf"), path("data"));
                    arguments.push(words(&[
                        "node",
                        "--supervised",
                        "--id",
                        &id,
                        "-f",
                        &file,
                        "--data",
                        &data,
                    ]));
                }
                fs::write(path("cluster.conf"), file)?;
            }
            Kind::Etcd => {
                let ports = free_ports(6)?;
                let url = |port: u16| format!("http://127.0.0.1:{port}");
                let cluster: Vec<String> = ports
                    .chunks(2)
                    .enumerate()
                    .map(|(index, ports)| format!("n{index}={}", url(ports[0])))
                    .collect();
                for (index, ports) in ports.chunks(2).enumerate() {
                    let (peers, clients) = (url(ports[0]), url(ports[1]));
                    addresses.push((local(ports[1]), local(ports[1])));
                    arguments.push(words(&[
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
                    ]));
                }
            }
            Kind::Redis => {
                let port = free_ports(1)?[0];
                addresses.push((local(port), local(port)));
                // An AOF rewrite forks a process, a cost that the other stores do not have.
                let rewrite = ["--auto-aof-rewrite-percentage", "0"];
                let mut line = words(&[
                    "--port",
                    &port.to_string(),
                    "--bind",
                    "127.0.0.1",
                    "--dir",
                    &path(""),
                ]);
                line.extend(words(&[
                    "--appendonly",
                    "yes",
                    "--appendfsync",
                    "always",
                    "--save",
                    "",
                ]));
                line.extend(words(&rewrite));
                arguments.push(line);
            }
        }
        let nodes = addresses
            .into_iter()
            .enumerate()
            .map(|(number, (client, status))| Node { number, child: None, client, status })
            .collect();
        let mut store = Self { kind, program: program.to_owned(), arguments, nodes, folder };
        (0..store.nodes.len()).try_for_each(|number| store.start_node(number))?;
        store.leader()?;
        Ok(store)
    }

    /// # Errors
    /// When there is no process to be had.
    pub fn start_node(&mut self, number: usize) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.log(number))?;
        let child = Command::new(&self.program)
            .args(&self.arguments[number])
            // A supervised kvserver exits when this pipe closes, even if this program is killed.
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Only this program receives Ctrl-C; it then stops the servers.
            .process_group(0)
            .spawn()
            .with_context(|| format!("starting {}", self.program.display()))?;
        self.nodes[number].child = Some(child);
        Ok(())
    }

    fn log(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("log-{number}"))
    }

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

    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| Some(node.child.as_ref()?.id())).collect()
    }

    pub fn address(&self, number: usize) -> SocketAddr {
        self.nodes[number].client
    }

    /// Waits for a leader and returns its number. Fails if a server exits, or on timeout.
    ///
    /// # Errors
    /// When a process has ended, or none leads in time.
    ///
    /// # Blocking
    /// Until then.
    pub fn leader(&mut self) -> anyhow::Result<usize> {
        let started = Instant::now();
        loop {
            if let Some(leader) = self.nodes.iter().find(|node| leads(self.kind, node)) {
                return Ok(leader.number);
            }
            for number in 0..self.nodes.len() {
                let Some(child) = &mut self.nodes[number].child else { continue };
                if let Some(status) = child.try_wait()? {
                    bail!(
                        "{} has ended ({status}): {}",
                        self.kind.program(),
                        self.last_words(number)
                    );
                }
            }
            ensure!(started.elapsed() < READY_TIMEOUT, "{} does not serve", self.kind.program());
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn last_words(&self, number: usize) -> String {
        let log = fs::read_to_string(self.log(number)).unwrap_or_default();
        let last: Vec<&str> = log.lines().rev().take(3).collect();
        last.into_iter().rev().collect::<Vec<_>>().join(" ")
    }

    /// Returns the `/status` of a Squall node, if it responds.
    pub fn status(&self, number: usize) -> Option<Value> {
        ask(self.nodes[number].status, "GET /status", "").ok()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|number| self.kill_node(number));
    }
}

fn leads(kind: Kind, node: &Node) -> bool {
    match kind {
        Kind::Squall => {
            ask(node.status, "GET /status", "").is_ok_and(|status| status["role"] == "leader")
        }
        Kind::Etcd => ask(node.status, "POST /v3/maintenance/status", "{}").is_ok_and(|status| {
            status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
        }),
        Kind::Redis => TcpStream::connect(node.client).is_ok(),
    }
}

fn ask(address: SocketAddr, request: &str, body: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&http::request(address, request, body, ANSWER_TIMEOUT)?)?)
}
