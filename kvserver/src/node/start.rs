//! Assembles a node: binds its ports, opens its files, and starts the groups and the other tasks.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use squall_client::config::{
    ClusterConfig, ConfigError, ConfigFile, NodeConfig, ServerSettings, Transition, data_dir,
};
use squall_hook::spawn_named;
use squall_kvserver_frontend::{
    FrontEnd, FrontEndOptions, MAIN_WORKER, Port, RedisServer, UnixSocket,
};
use squall_raft::core::types::NodeId;
use squall_rpc::{LocalIdentity, RpcError, RpcMetrics, Server};

use super::admin::{self, Admin, AdminServer, History};
use super::directory::Directory;
use super::error::NodeError;
use super::gateway::{self, NodeStatus};
use super::options::{self, NodeOptions};
use super::partitions::{self, Partitions};
use super::request::SpanQueue;
use super::routing::Dispatcher;
use super::service::Service;
use super::upkeep;

/// The listen backlog, capped by `somaxconn`. After a restart all clients reconnect together, and
/// those beyond std's 128 would stall for a second or more.
const BACKLOG: i32 = 4096;

/// The parts of a running node that its stop needs.
pub(super) struct Parts {
    pub partitions: Arc<Partitions>,
    pub rpc: Server,
    /// The Redis port comes first.
    pub redis_servers: Vec<RedisServer>,
    pub admin: AdminServer,
    pub history: Arc<History>,
}

/// Starts the node from the main worker, on which all its tasks are thus placed.
pub(super) fn start(
    config: &ConfigFile,
    id: NodeId,
    data: &Path,
    options: NodeOptions,
) -> Result<Parts, NodeError> {
    let place_and_start = || {
        // The tasks of an isolated caller have threads of their own, and need no worker.
        let _ = squall_fiber::move_to_worker(MAIN_WORKER);
        start_here(config, id, data, options)
    };
    // In a task of its own, so that the caller is not placed.
    let started = squall_hook::scope(|scope| scope.spawn(place_and_start).join());
    started.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn start_here(
    config: &ConfigFile,
    id: NodeId,
    data: &Path,
    options: NodeOptions,
) -> Result<Parts, NodeError> {
    let startup = Startup::new(config, id, data)?;
    // Bind first: a second start of the same node must fail before it touches the data.
    let redis_listeners = startup.listen_for_redis_clients(&config.server)?;
    let admin_listener = startup.listen(startup.node.admin_port, "administration")?;
    let unix_socket = listen_on_unix_socket(&config.server, id)?;
    // Only voters bootstrap. The leader sends a standby node all that it needs.
    let options = NodeOptions { join: options.join || config.starts_as_standby(id), ..options };
    let (partitions, pending) = Partitions::start(startup.for_groups(), options)?;
    let admin = Arc::new(startup.build_upper_parts(&partitions));
    let rpc = startup.start_rpc_server(&admin).inspect_err(|_| partitions.stop())?;
    partitions.start_tasks(pending);
    start_background_tasks(&admin);

    let history = admin.history.clone();
    let system_error = |source| startup.system_error(source);
    let mut redis_servers = Vec::new();
    for (port, listener) in redis_listeners {
        let server =
            RedisServer::start_as(port, listener, admin.front_end.clone()).map_err(system_error)?;
        if port != Port::Redis {
            log::info!("node {id} serves clients in {} mode on {}", port.mode(), server.address());
        }
        redis_servers.push(server);
    }
    if let Some(socket) = unix_socket {
        log::info!("node {id} serves Redis clients on the socket {}", socket.path.display());
        redis_servers[0].add_unix_socket(socket, admin.front_end.clone());
    }
    let admin = AdminServer::start(admin_listener, admin).map_err(system_error)?;
    log::info!(
        "node {id} serves Redis clients on {}, its peers on {}, administration on {}",
        redis_servers[0].address(),
        rpc.local_addr(),
        admin.address()
    );
    Ok(Parts { partitions, rpc, redis_servers, admin, history })
}

fn listen_on_unix_socket(
    settings: &ServerSettings,
    id: NodeId,
) -> Result<Option<UnixSocket>, ConfigError> {
    let path = settings.nodes.get(&id).and_then(|node| node.unix_socket.as_ref());
    let bind = |path: &PathBuf| {
        UnixSocket::bind(path, settings.unix_socket_permissions, BACKLOG).map_err(|error| {
            let problem = format!("node {id} cannot use it as its unix_socket: {error}");
            ConfigError::Invalid { path: path.clone(), line: None, key: None, problem }
        })
    };
    path.map(bind).transpose()
}

/// What the steps of a start have in common.
struct Startup<'a> {
    file: &'a ConfigFile,
    config: &'a ClusterConfig,
    transition: &'a Transition,
    node: &'a NodeConfig,
    bind_ip: IpAddr,
    /// The node's own directory.
    dir: PathBuf,
    identity: LocalIdentity,
    rpc_metrics: Arc<RpcMetrics>,
}

impl<'a> Startup<'a> {
    fn new(file: &'a ConfigFile, id: NodeId, data: &Path) -> Result<Self, NodeError> {
        let (config, transition) = (&file.cluster, &file.server.transition);
        let settings = &config.settings;
        let node = config.node(id)?;
        let bind_ip = config.bind_ip(node);
        if let Some(name) = settings.host_names.get(&id)
            && bind_ip.is_unspecified()
            && settings.listen.is_none()
        {
            let problem =
                format!("its name {name} cannot be resolved; correct the name, or set `listen`");
            return Err(NodeError::System { id, source: io::Error::other(problem) });
        }
        for key in &transition.keys {
            log::warn!("node {id} also accepts former or missing credentials, because of {key}");
        }
        let identity = LocalIdentity {
            cluster_id: settings.handshake_id(),
            node_id: id,
            feature_level: settings.feature_level_max as u32,
        };
        let dir = data_dir(data, id);
        Ok(Self {
            file,
            config,
            transition,
            node,
            bind_ip,
            dir,
            identity,
            rpc_metrics: Arc::default(),
        })
    }

    fn listen(&self, port: u16, purpose: &'static str) -> Result<TcpListener, NodeError> {
        let address = SocketAddr::new(self.bind_ip, port);
        let failed = |source| NodeError::Listen { id: self.node.id, address, purpose, source };
        let listener = TcpListener::bind(address).map_err(failed)?;
        socket2::SockRef::from(&listener).listen(BACKLOG).map_err(failed)?;
        Ok(listener)
    }

    /// Binds the Redis port, and then the optional ones.
    fn listen_for_redis_clients(
        &self,
        settings: &ServerSettings,
    ) -> Result<Vec<(Port, TcpListener)>, NodeError> {
        let own = settings.nodes.get(&self.node.id).cloned().unwrap_or_default();
        let mut listeners = Vec::new();
        for (port, number, purpose) in [
            (Port::Redis, Some(self.node.redis_port), "Redis clients"),
            (Port::Sentinel, own.sentinel_port, "clients in Sentinel mode"),
            (Port::Cluster, own.cluster_port, "clients in cluster mode"),
        ] {
            if let Some(number) = number {
                listeners.push((port, self.listen(number, purpose)?));
            }
        }
        Ok(listeners)
    }

    fn for_groups(&self) -> partitions::Startup {
        partitions::Startup {
            file: Arc::new(self.file.clone()),
            address: self.config.address(self.node),
            dir: self.dir.clone(),
            identity: self.identity,
            rpc_metrics: self.rpc_metrics.clone(),
        }
    }

    /// Builds the routes, the front end and the history. [`Admin`] holds all of them.
    fn build_upper_parts(&self, partitions: &Arc<Partitions>) -> Admin {
        let file = self.file;
        let settings = &self.config.settings;
        let table = &partitions.table;
        let shared = &table.root().shared;
        let starts_split = file.server.partitions > 1;
        let dispatcher = Dispatcher {
            table: table.clone(),
            starts_split,
            hash_key: settings.cluster_id,
            limits: settings.limits(),
        };
        let spans = SpanQueue::new(settings).map(Arc::new);
        let started = Instant::now();
        let directory =
            Arc::new(Directory::new(table.clone(), file, &self.config.address(self.node)));
        let status = NodeStatus {
            table: table.clone(),
            directory: directory.clone(),
            cluster_id: settings.cluster_id_short(),
            redis_port: self.node.redis_port,
            started,
        };
        let front_end = FrontEnd::of_cluster(
            gateway::connect(dispatcher.clone(), spans.clone(), status),
            partitions.node.front_state.clone(),
            FrontEndOptions::of_settings(settings),
            options::node_limits(settings, &file.server, self.node.id, &self.dir),
        );
        Admin {
            config: self.config.clone(),
            transition: self.transition.clone(),
            own_config: self.node.clone(),
            started,
            node: partitions.node.clone(),
            root: shared.clone(),
            partitions: partitions.clone(),
            dispatcher,
            directory,
            front_end: Arc::new(front_end),
            spans,
            rpc_metrics: self.rpc_metrics.clone(),
            history: Arc::new(History::open(&self.dir)),
        }
    }

    fn start_rpc_server(&self, admin: &Arc<Admin>) -> Result<Server, NodeError> {
        let id = self.node.id;
        let address = SocketAddr::new(self.bind_ip, self.node.rpc_port);
        let config = options::rpc_server(&self.config.settings, self.rpc_metrics.clone());
        let service = Arc::new(Service::new(admin.clone()));
        Server::bind(address, config, self.identity, service).map_err(|source| match source {
            RpcError::Bind { kind, .. } => {
                NodeError::Listen { id, address, purpose: "the other nodes", source: kind.into() }
            }
            source => NodeError::Rpc { id, source },
        })
    }

    fn system_error(&self, source: io::Error) -> NodeError {
        NodeError::System { id: self.node.id, source }
    }
}

/// Each of the tasks ends by itself once the group has stopped.
fn start_background_tasks(admin: &Arc<Admin>) {
    let spawn = |name: &str, task: fn(&Admin)| {
        let admin = admin.clone();
        spawn_named(format!("{name}-{}", admin.node.id), move || task(&admin));
    };
    spawn("directory", |admin| admin.directory.run());
    spawn("names", |admin| upkeep::resolve_names(&admin.root));
    spawn("workers", |admin| upkeep::adapt_workers(&admin.root));
    spawn("standby", |admin| {
        let progress = || admin.partitions.table.own_progress();
        upkeep::report_progress(&admin.root, &admin.config, progress);
    });
    if admin.config.settings.tls.is_some() {
        spawn("certificates", |admin| upkeep::watch_certificates(&admin.root, &admin.config));
    }
    if admin.node.front_state.audit.is_some() {
        spawn("audit", |admin| upkeep::write_audit_log(&admin.root));
    }
    // Operators know the history's task by this name in `/fibers`.
    spawn("monitor", |admin| {
        admin.history.record(&admin.partitions.table, &admin.front_end, &admin.config.settings);
    });
    spawn("journal", |admin| admin.history.keep_saved(&admin.root));
    spawn("otlp", admin::export_traces);
}
