//! What all Redis connections of a node have in common.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use squall_resp::Frame;
use squall_rpc::tls::{Stream, Tls};

use super::local::config::Config;
use super::local::scripts::LongScripts;
use super::local::slowlog::SlowLog;
use super::{Backend, Clients, Cluster, Connection, Hub, Limits};
use crate::config::Password;

/// The settings of a front end.
#[derive(Clone, Debug)]
pub struct FrontEndOptions {
    /// What clients must authenticate with, if anything.
    pub password: Option<Password>,
    /// With it, connections are encrypted.
    pub tls: Option<Tls>,
    /// How large the parts of a request may be.
    pub limits: Limits,
    /// How many connections are served at a time; further ones are refused with a message.
    pub connections_max: usize,
    /// How many bytes of replies are kept for a client that does not read them yet, about.
    pub output_bytes_max: usize,
    /// From how long on a request is kept in the slow log.
    pub slowlog_threshold: Duration,
    /// How many requests the slow log keeps.
    pub slowlog_entries_max: usize,
}

impl Default for FrontEndOptions {
    /// No password, [`Limits::DEFAULT`], 10,000 connections, 64 MiB; the latest 128 requests of 10 ms and more.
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

/// What all Redis connections of a node have in common.
pub struct FrontEnd {
    options: FrontEndOptions,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) hub: Arc<Hub>,
    pub(super) config: Config,
    pub(super) slow_log: Mutex<SlowLog>,
    pub(super) long_scripts: LongScripts,
    /// When the other nodes were last counted, and how many responded.
    pub(super) replicas: Mutex<Option<(Instant, usize)>>,
}

impl FrontEnd {
    /// A front end to `backend`.
    pub fn new(backend: Arc<dyn Backend>, options: FrontEndOptions) -> Self {
        Self::of_cluster(
            Arc::new(backend),
            Arc::new(Hub::new((0, 0))),
            options,
            NodeLimits::default(),
        )
    }

    pub(crate) fn of_cluster(
        cluster: Arc<dyn Cluster>,
        hub: Arc<Hub>,
        options: FrontEndOptions,
        node: NodeLimits,
    ) -> Self {
        let (slow_log, long_scripts, replicas) = Default::default();
        Self {
            config: Config::new(&options, node),
            options,
            cluster,
            hub,
            slow_log,
            long_scripts,
            replicas,
        }
    }

    /// Has the hubs of all nodes execute requests. Returns the results of each request: that of
    /// this node, then those of the nodes that responded.
    pub(super) fn everywhere(&self, requests: impl IntoIterator<Item = Frame>) -> Vec<Vec<Frame>> {
        let requests: Vec<Frame> = requests.into_iter().collect();
        let (mut results, requests) = (vec![Vec::new(); requests.len()], Frame::Array(requests));
        if results.is_empty() {
            return results;
        }
        for response in
            [self.hub.respond(&requests)].into_iter().chain(self.cluster.broadcast(&requests, true))
        {
            if let Frame::Array(response) = response {
                results.iter_mut().zip(response).for_each(|(results, result)| results.push(result));
            }
        }
        results
    }

    /// The settings.
    pub fn options(&self) -> &FrontEndOptions {
        &self.options
    }

    /// The connected clients.
    pub fn clients(&self) -> &Clients {
        &self.hub.clients
    }

    /// How many commands were taken on, by all connections.
    pub fn commands_total(&self) -> u64 {
        self.hub.stats.lock().commands_total
    }

    /// Serves one connection until either side ends it. A subscriber receives its messages with
    /// the next reply; [`RedisServer`](super::RedisServer) sends them immediately.
    ///
    /// # Errors
    /// Those of `reader` and `writer`. A client that violates the protocol is told so, and is no error here.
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
        self.connect(&mut writer, [peer, local], None).run(reader)
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn connect<'a>(
        &'a self,
        writer: &'a mut dyn Write,
        addresses: [SocketAddr; 2],
        stream: Option<Arc<Stream>>,
    ) -> Box<Connection<'a>> {
        Connection::new(
            self,
            writer,
            self.hub.clients.enter(addresses, stream, self.options.output_bytes_max),
        )
    }
}

/// The message for a client at `peer` that may not connect, as Redis's protected mode has it: without a
/// password, only this machine may.
pub fn protected_mode_refusal(peer: IpAddr, has_password: bool) -> Option<&'static str> {
    if has_password || peer.to_canonical().is_loopback() {
        return None;
    }
    Some(
        "-DENIED Squall is running in protected mode because no password is set. In this mode connections are only \
         accepted from the loopback interface. To connect from other machines, set a password in the configuration \
         file of every node, restart the nodes, and authenticate with AUTH.\r\n",
    )
}
