//! Creates the Redis connections of a node, and holds their shared state.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use squall_api::limits::Limits;
use squall_resp::Frame;
use squall_rpc::tls::Tls;

use super::local::config::{Config, Tunable};
use super::local::script_reads::ScriptHistory;
use super::local::scripts::LongScripts;
use super::local::slowlog::SlowLog;
use super::{Backend, Clients, Cluster, Completed, Connection, Hub};
use crate::config::Password;

/// The settings of a front end.
#[derive(Clone, Debug)]
pub struct FrontEndOptions {
    /// The password that `AUTH` requires.
    pub password: Option<Password>,
    /// Encrypts all connections if set.
    pub tls: Option<Tls>,
    /// The size limits of a request.
    pub limits: Limits,
    /// Further connections are refused with an error.
    pub connections_max: usize,
    /// The approximate limit of a client's output buffer.
    pub output_bytes_max: usize,
    /// The duration from which a request enters the slow log.
    pub slowlog_threshold: Duration,
    /// The capacity of the slow log.
    pub slowlog_entries_max: usize,
}

impl Default for FrontEndOptions {
    fn default() -> Self {
        Self {
            password: None,
            tls: None,
            limits: Limits::DEFAULT,
            connections_max: 10_000,
            output_bytes_max: 64 * 1024 * 1024,
            slowlog_threshold: Duration::from_millis(10),
            slowlog_entries_max: 128,
        }
    }
}

/// The node's settings that the front end applies to sockets, or reports. 0 turns each off.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeLimits {
    pub data_dir: String,
    pub idle_timeout_seconds: u64,
    pub keepalive_seconds: u64,
    pub memory_bytes_max: u64,
}

/// The state that all Redis connections of a node share.
pub struct FrontEnd {
    options: FrontEndOptions,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) hub: Arc<Hub>,
    pub(super) config: Config,
    pub(super) slow_log: Mutex<SlowLog>,
    pub(super) long_scripts: LongScripts,
    pub(super) script_history: ScriptHistory,
    /// When the other nodes were last counted, and how many responded.
    pub(super) replicas: Mutex<Option<(Instant, usize)>>,
}

impl FrontEnd {
    /// Creates a front end for `backend`.
    pub fn new(backend: Arc<dyn Backend>, options: FrontEndOptions) -> Self {
        let hub = Arc::new(Hub::new(Default::default(), options.password.as_ref()));
        Self::of_cluster(Arc::new(backend), hub, options, NodeLimits::default())
    }

    pub(crate) fn of_cluster(
        cluster: Arc<dyn Cluster>,
        hub: Arc<Hub>,
        options: FrontEndOptions,
        node: NodeLimits,
    ) -> Self {
        let (slow_log, long_scripts, script_history, replicas) = Default::default();
        hub.clients.memory.set_default_limit(options.output_bytes_max);
        let config = Config::new(&options, node);
        Self { config, options, cluster, hub, slow_log, long_scripts, script_history, replicas }
    }

    /// Runs requests on all hubs. Returns the results that arrive for each, this node's first.
    pub(super) fn everywhere(&self, requests: impl IntoIterator<Item = Frame>) -> Vec<Vec<Frame>> {
        self.everywhere_by(|requests| self.cluster.broadcast(requests, true), requests)
    }

    /// As [`Self::everywhere`], with `send` for the other nodes.
    pub(super) fn everywhere_by(
        &self,
        send: impl FnOnce(&Frame) -> Vec<Frame>,
        requests: impl IntoIterator<Item = Frame>,
    ) -> Vec<Vec<Frame>> {
        let requests: Vec<Frame> = requests.into_iter().collect();
        let (mut results, requests) = (vec![Vec::new(); requests.len()], Frame::Array(requests));
        if results.is_empty() {
            return results;
        }
        for response in [self.hub.respond(&requests)].into_iter().chain(send(&requests)) {
            if let Frame::Array(response) = response {
                results.iter_mut().zip(response).for_each(|(results, result)| results.push(result));
            }
        }
        results
    }

    /// Returns the options that it was created with.
    pub fn options(&self) -> &FrontEndOptions {
        &self.options
    }

    /// Returns the connected clients.
    pub fn clients(&self) -> &Clients {
        &self.hub.clients
    }

    /// Counts the commands of all connections.
    pub fn commands_total(&self) -> u64 {
        self.hub.stats.lock().commands_total
    }

    /// Counts a request that came through the RPC port.
    pub(crate) fn count(&self, request: &Completed) {
        self.hub.stats.lock().activity.count(request);
        if request.took.as_micros() as u64 >= self.config.get(Tunable::SlowLogThresholdUs) as u64 {
            self.hub.stats.count_slow(request);
        }
    }

    /// Serves one connection until either side ends it. A subscriber receives its messages with
    /// the next reply; [`RedisServer`](super::RedisServer) sends them immediately.
    ///
    /// # Errors
    /// Those of `reader` and `writer`. A protocol violation only gets an error reply.
    ///
    /// # Blocking
    /// For as long as the connection lasts.
    pub fn serve(
        &self,
        reader: &mut impl Read,
        mut writer: impl Write,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> io::Result<()> {
        self.connect(&mut writer, [peer, local]).run(reader)
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn connect<'a>(
        &'a self,
        writer: &'a mut dyn Write,
        addresses: [SocketAddr; 2],
    ) -> Box<Connection<'a>> {
        let client = self.hub.clients.enter(addresses, None, self.options.output_bytes_max);
        Connection::new(self, writer, client)
    }
}

/// Returns the error of Redis's protected mode: without a password only loopback clients connect.
pub fn protected_mode_refusal(peer: IpAddr, has_password: bool) -> Option<&'static str> {
    if has_password || peer.to_canonical().is_loopback() {
        return None;
    }
    Some(
        "-DENIED Squall is running in protected mode because no password is set. In this mode \
         connections are only accepted from the loopback interface. To connect from other \
         machines, set a password in the configuration file of every node, restart the nodes, and \
         authenticate with AUTH.\r\n",
    )
}
