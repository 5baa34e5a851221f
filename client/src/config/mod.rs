//! The configuration of a cluster: one file, the same on every node.
//!
//! `raw.rs` parses the file, and this module validates it into a [`ClusterConfig`]. Every error
//! names the file, the line, the key and the remedy.
//!
//! A file has lines like `node0ip=127.0.0.1`, or TOML with `[[node]]` tables if its name ends in
//! `.toml`. The settings have the same names in both forms; `docs/configuration.md` lists them.

mod address;
mod identity;
mod password;
mod raw;
mod settings;
mod write;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

#[doc(hidden)]
pub use address::MemberAddress;
use address::{UNRESOLVED, is_host_name};
pub use password::Password;
use raw::{Malformed, RawSetting};
pub use settings::Settings;
use settings::{ALIASES, NUMBERS, Number, TLS_KEYS};
use siphasher::sip::SipHasher13;
use squall_raft::core::Membership;
use squall_rpc::Endpoint;
use squall_rpc::tls::Tls;

/// The maximum cluster size. Every write goes to all nodes, so more would only be slower.
pub const NODES_MAX: usize = 31;

/// The ports of a default cluster's first node; the other nodes count up.
const DEFAULT_RPC_PORT: u16 = 7001;
const DEFAULT_REDIS_PORT: u16 = 7379;
const DEFAULT_ADMIN_PORT: u16 = 7479;
/// The default offsets of a node's other ports from its RPC port.
pub(crate) const REDIS_PORT_OFFSET: u16 = 1000;
pub(crate) const ADMIN_PORT_OFFSET: u16 = 2000;

/// Why a configuration cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum ConfigError {
    #[error("{}: cannot read the configuration: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file cannot be written, or exists already.
    #[error("{}: cannot write the configuration: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The content is invalid. `line` counts from 1, and `problem` includes the remedy.
    #[error(
        "{}{}: {}{problem}",
        path.display(),
        line.map(|line| format!(":{line}")).unwrap_or_default(),
        key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default()
    )]
    Invalid { path: PathBuf, line: Option<usize>, key: Option<String>, problem: String },
    #[error("a cluster of {nodes} nodes is not possible; choose 1 to {NODES_MAX}")]
    NodeCount { nodes: usize },
    #[error("there is no node {id}; the configuration has nodes 1 to {nodes}")]
    NoSuchNode { id: u64, nodes: usize },
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's id, from 1. Node 1 is `node0` in the file.
    pub id: u64,
    /// The address for peers and clients. For a host name, what it resolved to when the file was
    /// read, or the unspecified address.
    pub ip: IpAddr,
    /// The port for peers and the Rust clients.
    pub rpc_port: u16,
    /// The port of the Redis protocol.
    pub redis_port: u16,
    /// The port for status and metrics.
    pub admin_port: u16,
}

impl NodeConfig {
    /// Returns the address for peers and the Rust clients.
    pub fn rpc_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.rpc_port)
    }

    /// Returns the address for Redis clients.
    pub fn redis_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.redis_port)
    }

    /// Returns the address for status and metrics.
    pub fn admin_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.admin_port)
    }
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The nodes, by id without gaps.
    pub nodes: Vec<NodeConfig>,
    /// The settings that all nodes share.
    pub settings: Settings,
}

impl ClusterConfig {
    /// Reads and validates a file. Blocks on the disk and the resolver.
    ///
    /// # Errors
    /// [`ConfigError`] with the place and the remedy.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(raw::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        Ok(Self::check(path, &bytes)?.resolved())
    }

    /// Validates `text` as the content of `path`, whose extension selects the form.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] with the place and the remedy.
    ///
    /// # Blocking
    /// On the certificates and the resolver, if the text names certificates or hosts.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        Ok(Self::check(path, text.as_bytes())?.resolved())
    }

    /// Resolves the nodes' names. A name may have no address while its host is down.
    fn resolved(mut self) -> Self {
        for node in &mut self.nodes {
            let Some(name) = self.settings.host_names.get(&node.id) else { continue };
            let found = Endpoint::Name(name.clone(), node.rpc_port).resolve().unwrap_or_default();
            node.ip = found.first().map_or(UNRESOLVED, SocketAddr::ip);
            self.settings.tls = self.settings.tls.take().map(|tls| tls.with_name(node.ip, name));
        }
        self
    }

    #[doc(hidden)]
    pub fn address(&self, node: &NodeConfig) -> MemberAddress {
        MemberAddress { node: node.clone(), name: self.settings.host_names.get(&node.id).cloned() }
    }

    /// Returns the initial members: the same bytes on every node, independent of its resolver.
    #[doc(hidden)]
    pub fn initial_members(&self) -> Membership {
        Membership::bootstrap(self.nodes.iter().map(|node| {
            let mut address = self.address(node);
            if address.name.is_some() {
                address.node.ip = UNRESOLVED;
            }
            (node.id, address.encode())
        }))
    }

    /// Validates the content of a file without resolving names.
    #[doc(hidden)]
    pub fn check(path: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        let raw = raw::decode(bytes).and_then(if is_toml(path) {
            raw::parse_toml
        } else {
            raw::parse_lines
        });
        for setting in raw.iter().flatten() {
            if let Some(warning) = setting.warning {
                log::warn!("{}:{}: {}: {warning}", path.display(), setting.line, setting.key);
            }
        }
        let folder = path.parent().unwrap_or(Path::new(""));
        raw.and_then(|raw| validate(&raw, is_toml(path), folder)).map_err(|malformed| {
            ConfigError::Invalid {
                path: path.to_owned(),
                line: malformed.line,
                key: malformed.key,
                problem: malformed.problem,
            }
        })
    }

    /// Returns the default configuration for `nodes` nodes on this machine.
    ///
    /// # Errors
    /// [`ConfigError::NodeCount`] unless `nodes` is 1 to [`NODES_MAX`].
    pub fn default_cluster(nodes: usize, cluster_id: u128) -> Result<Self, ConfigError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(ConfigError::NodeCount { nodes });
        }
        let node = |index: u16| NodeConfig {
            id: u64::from(index) + 1,
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            rpc_port: DEFAULT_RPC_PORT + index,
            redis_port: DEFAULT_REDIS_PORT + index,
            admin_port: DEFAULT_ADMIN_PORT + index,
        };
        Ok(Self {
            nodes: (0..nodes as u16).map(node).collect(),
            settings: Settings::with_id(cluster_id),
        })
    }

    /// Returns the node with this id, or [`ConfigError::NoSuchNode`].
    pub fn node(&self, id: u64) -> Result<&NodeConfig, ConfigError> {
        let nodes = self.nodes.len();
        self.nodes.iter().find(|node| node.id == id).ok_or(ConfigError::NoSuchNode { id, nodes })
    }

    /// Returns the address that `node` binds to: `listen`, or else its own.
    pub fn bind_ip(&self, node: &NodeConfig) -> IpAddr {
        self.settings.listen.unwrap_or(node.ip)
    }
}

/// Returns the directory of node `id` below `data`.
pub fn data_dir(data: &Path, id: u64) -> PathBuf {
    data.join(format!("node-{id}"))
}

/// Returns the file that a program reads without `--config`: that of a local cluster in the current
/// directory, or else that of an installed server.
///
/// ```no_run
/// let config = squall_client::ClusterConfig::load(&squall_client::config::default_file());
/// ```
///
/// # Blocking
/// For disk I/O.
pub fn default_file() -> PathBuf {
    let (local, installed) = (Path::new("squall-data"), Path::new("/etc/squall"));
    // Tests the directories, so that a user who may not read the file gets that error.
    let folder = if installed.exists() && !local.exists() { installed } else { local };
    folder.join("cluster.conf")
}

fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

#[derive(Default)]
struct RawNode<'a> {
    ip: Option<&'a RawSetting>,
    port: Option<&'a RawSetting>,
    redis_port: Option<&'a RawSetting>,
    admin_port: Option<&'a RawSetting>,
}

fn malformed(setting: &RawSetting, problem: impl Into<String>) -> Malformed {
    Malformed { line: Some(setting.line), key: Some(setting.key.clone()), problem: problem.into() }
}

fn validate(raw: &[RawSetting], is_toml: bool, folder: &Path) -> Result<ClusterConfig, Malformed> {
    let mut seen: BTreeMap<(Option<usize>, &str), &RawSetting> = BTreeMap::new();
    let mut raw_nodes: BTreeMap<usize, RawNode<'_>> = BTreeMap::new();
    let mut settings = Settings::with_id(0);
    let mut cluster_id = None;
    let mut tls_files = [None; TLS_KEYS.len()];
    for setting in raw {
        let alias = ALIASES.iter().find(|(old, _)| *old == setting.name);
        let name = alias.map_or(setting.name.as_str(), |(_, new)| new);
        if let Some(first) = seen.insert((setting.node, name), setting) {
            return Err(malformed(
                setting,
                format!("set twice, first on line {}; remove one", first.line),
            ));
        }
        let Some(index) = setting.node else {
            match name {
                "cluster_id" => cluster_id = Some(parse_cluster_id(setting)?),
                "password" => {
                    let problem = "a password has 1 to 16384 bytes; remove the line to have none";
                    settings.password = Some(
                        Password::new(&setting.value).ok_or_else(|| malformed(setting, problem))?,
                    );
                }
                "listen" => settings.listen = Some(parse_ip(setting)?),
                "admin_hosts" => settings.admin_hosts = parse_names(setting)?,
                "otlp_endpoint" => settings.otlp_endpoint = Some(parse_endpoint(setting)?),
                "tls_certificate" => tls_files[0] = Some(setting),
                "tls_key" => tls_files[1] = Some(setting),
                "tls_ca_certificate" => tls_files[2] = Some(setting),
                "read_mode" => settings.lease_reads = parse_read_mode(setting)?,
                name => match NUMBERS.iter().find(|number| number.name == name) {
                    Some(number) => *(number.field)(&mut settings) = parse_number(setting, number)?,
                    None => return Err(unknown_key(setting, is_toml)),
                },
            }
            continue;
        };
        if index >= NODES_MAX {
            return Err(malformed(
                setting,
                format!("a cluster has at most {NODES_MAX} nodes, counted from 0"),
            ));
        }
        let node = raw_nodes.entry(index).or_default();
        match (name, is_toml) {
            ("ip", _) => node.ip = Some(setting),
            ("port", _) => node.port = Some(setting),
            ("redis_port", true) | ("redisport", false) => node.redis_port = Some(setting),
            ("admin_port", true) | ("adminport", false) => node.admin_port = Some(setting),
            _ => return Err(unknown_key(setting, is_toml)),
        }
    }

    let heartbeat_ms_max = settings.election_timeout_ms / 3;
    if settings.heartbeat_ms > heartbeat_ms_max {
        let at_fault = seen
            .get(&(None, "heartbeat_interval_ms"))
            .or_else(|| seen.get(&(None, "election_timeout_ms")));
        let problem = format!(
            "heartbeat_interval_ms is {}, but may be at most a third of election_timeout_ms ({}), \
             {heartbeat_ms_max}: one lost heartbeat must not cause an election",
            settings.heartbeat_ms, settings.election_timeout_ms
        );
        return Err(Malformed {
            line: at_fault.map(|setting| setting.line),
            key: at_fault.map(|setting| setting.key.clone()),
            problem,
        });
    }

    settings.tls = load_tls(tls_files, folder)?;
    let nodes = validate_nodes(&raw_nodes, is_toml, &mut settings.host_names)?;
    settings.cluster_id_is_derived = cluster_id.is_none();
    let mut config = ClusterConfig { nodes, settings };
    config.settings.cluster_id = cluster_id.unwrap_or_else(|| derived_cluster_id(&config));
    Ok(config)
}

/// Loads the certificates, if the file names them. Paths are relative to `folder`.
fn load_tls(
    files: [Option<&RawSetting>; TLS_KEYS.len()],
    folder: &Path,
) -> Result<Option<Tls>, Malformed> {
    let Some(first) = files.into_iter().flatten().next() else { return Ok(None) };
    let [Some(certificate), Some(key), Some(authority)] = files else {
        return Err(malformed(
            first,
            format!("encryption needs all three of {}", TLS_KEYS.join(", ")),
        ));
    };
    let path = |file: &RawSetting| folder.join(&file.value);
    Tls::load(&path(certificate), &path(key), &path(authority)).map(Some).map_err(|error| {
        let at_fault = [key, authority].into_iter().find(|file| path(file) == error.path());
        malformed(at_fault.unwrap_or(certificate), error.to_string())
    })
}

fn validate_nodes(
    raw_nodes: &BTreeMap<usize, RawNode<'_>>,
    is_toml: bool,
    host_names: &mut BTreeMap<u64, String>,
) -> Result<Vec<NodeConfig>, Malformed> {
    let key = |index: usize, name: &str| match is_toml {
        true => format!("node[{index}].{name}"),
        false => format!("node{index}{}", name.replace('_', "")),
    };
    let Some(last) = raw_nodes.last_key_value().map(|(index, _)| *index) else {
        let example = if is_toml {
            "add a [[node]] with ip and port"
        } else {
            "add node0ip=… and node0port=…"
        };
        return Err(Malformed {
            line: None,
            key: None,
            problem: format!("no nodes; {example} for each node"),
        });
    };
    let mut nodes = Vec::new();
    let mut taken: BTreeMap<(String, u16), String> = BTreeMap::new();
    for index in 0..=last {
        let missing = |name: &str| Malformed {
            line: None,
            key: Some(key(index, name)),
            problem: "missing; every node from 0 up needs an ip and a port".into(),
        };
        let raw = raw_nodes.get(&index).ok_or_else(|| missing("ip"))?;
        let raw_ip = raw.ip.ok_or_else(|| missing("ip"))?;
        let has_name = is_host_name(&raw_ip.value);
        let (ip, host) = if has_name {
            host_names.insert(index as u64 + 1, raw_ip.value.to_ascii_lowercase());
            (UNRESOLVED, raw_ip.value.to_ascii_lowercase())
        } else {
            let ip = parse_ip(raw_ip).map_err(|error| Malformed {
                problem: error.problem + ", nor a host name",
                ..error
            })?;
            (ip, ip.to_string())
        };
        if !has_name && (ip.is_unspecified() || ip.is_multicast()) {
            let problem = "an address at which the others reach the node is needed; `listen` sets \
                what to bind to";
            return Err(malformed(raw_ip, problem));
        }
        let raw_port = raw.port.ok_or_else(|| missing("port"))?;
        let rpc_port = parse_port(raw_port)?;
        let other_port = |given: Option<&RawSetting>, name: &str, offset: u16| match given {
            Some(setting) => parse_port(setting),
            None => rpc_port.checked_add(offset).ok_or_else(|| {
                let default = u32::from(rpc_port) + u32::from(offset);
                let problem = format!(
                    "{default}, the default {name} for it, is above 65535; set {}",
                    key(index, name)
                );
                malformed(raw_port, problem)
            }),
        };
        let redis_port = other_port(raw.redis_port, "redis_port", REDIS_PORT_OFFSET)?;
        let admin_port = other_port(raw.admin_port, "admin_port", ADMIN_PORT_OFFSET)?;
        for (name, given, port) in [
            ("port", raw.port, rpc_port),
            ("redis_port", raw.redis_port, redis_port),
            ("admin_port", raw.admin_port, admin_port),
        ] {
            let owner = key(index, name);
            if let Some(other) = taken.insert((host.clone(), port), owner.clone()) {
                let at_fault = given.unwrap_or(raw_port);
                let problem = format!(
                    "{owner} is {port}, and so is {other} at {host}; give each its own port"
                );
                return Err(malformed(at_fault, problem));
            }
        }
        nodes.push(NodeConfig { id: index as u64 + 1, ip, rpc_port, redis_port, admin_port });
    }
    Ok(nodes)
}

fn unknown_key(setting: &RawSetting, is_toml: bool) -> Malformed {
    let node_keys = match (is_toml, setting.node) {
        (true, Some(_)) => {
            return malformed(setting, "unknown; a node has ip, port, redis_port and admin_port");
        }
        (true, None) => "[[node]]",
        (false, _) => "node0ip, node0port, node0redisport, node0adminport (and so on for node1, …)",
    };
    let keys = settings::keys().join(", ");
    malformed(setting, format!("unknown; the keys are {node_keys}, {keys}"))
}

fn parse_number(setting: &RawSetting, number: &Number) -> Result<u64, Malformed> {
    let (min, max, default) = (number.range.start(), number.range.end(), number.default);
    setting.value.parse().ok().filter(|value| number.range.contains(value)).ok_or_else(|| {
        let value = &setting.value;
        malformed(
            setting,
            format!("`{value}` is not a number from {min} to {max} (the default is {default})"),
        )
    })
}

fn parse_ip(setting: &RawSetting) -> Result<IpAddr, Malformed> {
    let value = &setting.value;
    value.parse().map_err(|_| {
        malformed(setting, format!("`{value}` is not an IP address such as 127.0.0.1 or ::1"))
    })
}

fn parse_names(setting: &RawSetting) -> Result<Vec<String>, Malformed> {
    let check = |name: &str| match is_host_name(name) {
        true => Ok(name.to_owned()),
        false => Err(malformed(
            setting,
            format!("`{name}` is not a host name; separate names by commas"),
        )),
    };
    setting.value.split(',').map(str::trim).map(check).collect()
}

/// Returns the address and the path of a collector's URL, with the defaults of OTLP.
fn parse_endpoint(setting: &RawSetting) -> Result<(String, String), Malformed> {
    let parse = || {
        let rest = setting.value.strip_prefix("http://")?.trim_end_matches('/');
        let (host, path) = rest.split_once('/').unwrap_or((rest, "v1/traces"));
        let (host, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().ok()?),
            None => (host, 4318),
        };
        let target = format!("{host}:{port}");
        let is_host = address::is_host_name(host) || target.parse::<SocketAddr>().is_ok();
        (is_host && path.bytes().all(|byte| byte.is_ascii_graphic()))
            .then(|| (target, format!("/{path}")))
    };
    let problem = "write http://HOST:PORT; for https, forward through a local collector";
    parse().ok_or_else(|| malformed(setting, problem))
}

/// Returns whether reads use leases.
fn parse_read_mode(setting: &RawSetting) -> Result<bool, Malformed> {
    match setting.value.as_str() {
        "quorum" => Ok(false),
        "lease" => Ok(true),
        other => Err(malformed(setting, format!("`{other}` is neither `quorum` nor `lease`"))),
    }
}

fn parse_port(setting: &RawSetting) -> Result<u16, Malformed> {
    let value = &setting.value;
    match value.parse() {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(malformed(setting, format!("`{value}` is not a port from 1 to 65535"))),
    }
}

fn parse_cluster_id(setting: &RawSetting) -> Result<u128, Malformed> {
    let digits = setting.value.replace('-', "");
    let valid = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = valid.then(|| u128::from_str_radix(&digits, 16).ok()).flatten();
    id.ok_or_else(|| {
        malformed(setting, format!("`{}` is not an id of 32 hexadecimal digits", setting.value))
    })
}

/// Derives a cluster id from the nodes' addresses, so that all nodes compute the same.
fn derived_cluster_id(config: &ClusterConfig) -> u128 {
    let addresses: Vec<String> =
        config.nodes.iter().map(|node| config.address(node).rpc_endpoint().to_string()).collect();
    let text = addresses.join(",");
    let half = |key| u128::from(SipHasher13::new_with_keys(key, 0).hash(text.as_bytes()));
    half(0) << 64 | half(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Limits;

    const TWO_NODES: &str =
        "node0ip=127.0.0.1\nnode0port=29016\nnode1ip=127.0.0.1\nnode1port=29017\n";

    fn lines(text: &str) -> Result<ClusterConfig, ConfigError> {
        ClusterConfig::parse(Path::new("test.conf"), text)
    }

    fn toml(text: &str) -> Result<ClusterConfig, ConfigError> {
        ClusterConfig::parse(Path::new("test.toml"), text)
    }

    #[test]
    fn the_form_of_lines_with_its_default_ports() {
        let config = lines(TWO_NODES).unwrap();
        let node = |id, rpc_port| NodeConfig {
            id,
            ip: "127.0.0.1".parse().unwrap(),
            rpc_port,
            redis_port: rpc_port + 1000,
            admin_port: rpc_port + 2000,
        };
        assert_eq!(config.nodes, [node(1, 29016), node(2, 29017)]);
        assert_eq!(config.settings.election_timeout_ms, 500);
        assert!(config.settings.password.is_none());
        assert_eq!(config.bind_ip(&config.nodes[0]), config.nodes[0].ip);
        assert_eq!(config.node(2).unwrap().redis_address(), "127.0.0.1:30017".parse().unwrap());
        assert_eq!(
            config.node(0).unwrap_err().to_string(),
            "there is no node 0; the configuration has nodes 1 to 2"
        );
    }

    #[test]
    fn both_forms_are_equivalent() {
        let settings = "password=secret\nlisten=0.0.0.0\nelection_timeout_ms=900\n\
            value_bytes_max=1000\ncluster_id=01234567-89ab-cdef-0123-456789abcdef\n";
        let a =
            lines(&format!("{settings}{TWO_NODES}node1redisport=1\nnode1adminport=2\n")).unwrap();
        let b = toml(
            "password = \"secret\"\nlisten = \"0.0.0.0\"\nelection_timeout_ms = 900\n\
             value_bytes_max = 1000\ncluster_id = \"0123456789ABCDEF0123456789abcdef\"\n[[node]]\n\
             ip = \"127.0.0.1\"\nport = 29016\n[[node]]\nip = \"127.0.0.1\"\nport = 29017\n\
             redis_port = 1\nadmin_port = 2\n",
        )
        .unwrap();
        assert_eq!(a.nodes, b.nodes);
        for config in [a, b] {
            assert!(config.settings.password.as_ref().unwrap().matches(b"secret"));
            assert_eq!(config.settings.cluster_id, 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
            assert_eq!(config.settings.cluster_id_short(), "01234567");
            assert_eq!(config.bind_ip(&config.nodes[1]), IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            assert_eq!((config.nodes[1].redis_port, config.nodes[1].admin_port), (1, 2));
            assert_eq!(config.settings.limits().value_bytes_max, 1000);
        }
    }

    #[test]
    fn old_keys_are_aliases() {
        let parse = |text: &str| lines(&format!("{text}\n{TWO_NODES}"));
        for text in [
            "heartbeat_ms=7\nno_leader_wait_ms=8\nreads=lease",
            "heartbeat_interval_ms=7\nleader_wait_timeout_ms=8\nread_mode=lease",
        ] {
            let set = parse(text).unwrap().settings;
            assert_eq!((set.heartbeat_ms, set.no_leader_wait_ms, set.lease_reads), (7, 8, true));
        }
        let error = parse("tls_authority=a\ntls_ca_certificate=b").unwrap_err().to_string();
        assert!(error.contains("set twice, first on line 1"), "{error}");
    }

    #[test]
    fn without_an_id_the_addresses_make_one() {
        let id = |text: &str| lines(text).unwrap().settings.cluster_id;
        assert_eq!(id(TWO_NODES), id(&format!("heartbeat_ms=50\n{TWO_NODES}")));
        assert_ne!(id(TWO_NODES), id(&TWO_NODES.replace("29017", "29018")));
    }

    #[test]
    fn errors_name_the_file_the_line_the_key_and_the_remedy() {
        for (extra, expected) in [
            ("foo=1", "test.conf:5: foo: unknown; the keys are node0ip, node0port"),
            ("reads=stale", "test.conf:5: reads: `stale` is neither `quorum` nor `lease`"),
            ("node0foo=1", "test.conf:5: node0foo: unknown; the keys are"),
            ("nonsense", "test.conf:5: expected `key=value`, found `nonsense`"),
            ("node0ip=127.0.0.2", "test.conf:5: node0ip: set twice, first on line 1; remove one"),
            ("node2ip=10.0.0.256", "test.conf:5: node2ip: `10.0.0.256` is not an IP address"),
            (
                "node2ip=0.0.0.0",
                "test.conf:5: node2ip: an address at which the others reach the node is needed",
            ),
            (
                "node2ip=127.0.0.1",
                "test.conf: node2port: missing; every node from 0 up needs an ip and a port",
            ),
            ("node2port=1", "test.conf: node2ip: missing"),
            ("node3port=1", "test.conf: node2ip: missing"),
            ("node31port=1", "test.conf:5: node31port: a cluster has at most 31 nodes"),
            ("node0redisport=0", "test.conf:5: node0redisport: `0` is not a port from 1 to 65535"),
            (
                "node0redisport=65536",
                "test.conf:5: node0redisport: `65536` is not a port from 1 to 65535",
            ),
            ("node0redisport=-1", "test.conf:5: node0redisport: `-1` is not a port"),
            (
                "node0redisport=29017",
                "test.conf:4: node1port: node1port is 29017, and so is node0redisport at \
                 127.0.0.1; give each its own port",
            ),
            (
                "node0adminport=30016",
                "test.conf:5: node0adminport: node0adminport is 30016, and so is node0redisport",
            ),
            (
                "election_timeout_ms=10",
                "test.conf:5: election_timeout_ms: `10` is not a number from 50 to 60000",
            ),
            ("election_timeout_ms=1s", "test.conf:5: election_timeout_ms: `1s` is not a number"),
            (
                "election_timeout_ms=200",
                "test.conf:5: election_timeout_ms: heartbeat_interval_ms is 100, but may be at \
                 most",
            ),
            (
                "heartbeat_ms=400",
                "test.conf:5: heartbeat_ms: heartbeat_interval_ms is 400, but may be at most a \
                 third",
            ),
            (
                "value_bytes_max=99999999999999999999",
                "test.conf:5: value_bytes_max: `99999999999999999999` is not",
            ),
            ("password=", "test.conf:5: password: a password has 1 to 16384 bytes"),
            (
                "cluster_id=xyz",
                "test.conf:5: cluster_id: `xyz` is not an id of 32 hexadecimal digits",
            ),
            (
                "tls_key=node.key",
                "test.conf:5: tls_key: encryption needs all three of tls_certificate, tls_key, \
                 tls_ca_certificate",
            ),
            (
                "tls_certificate=/none.pem\ntls_key=/none.key\ntls_authority=/ca.pem",
                "test.conf:5: tls_certificate: /none.pem: no certificate in PEM form can be read",
            ),
            ("listen=everywhere", "test.conf:5: listen: `everywhere` is not an IP address"),
        ] {
            let error = lines(&format!("{TWO_NODES}{extra}\n")).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{extra}: {error}");
        }
    }

    #[test]
    fn errors_in_toml_and_in_whole_files() {
        for (text, expected) in [
            ("", "test.toml: no nodes; add a [[node]] with ip and port"),
            ("foo = 1\n", "test.toml:1: foo: unknown; the keys are [[node]], cluster_id"),
            (
                "[[node]]\nip = \"::1\"\nredisport = 1\n",
                "test.toml:3: node[0].redisport: unknown; a node has ip, port",
            ),
            ("[[node]]\nip = \"::1\"\n", "test.toml: node[0].port: missing"),
            ("heartbeat_ms = 1.5\n", "test.toml:1: heartbeat_ms: expected a string or an integer"),
            ("a = 1\nb = \n", "test.toml:2: "),
        ] {
            let error = toml(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(
            lines("# nothing\n")
                .unwrap_err()
                .to_string()
                .starts_with("test.conf: no nodes; add node0ip=")
        );
        let high = "node0ip=127.0.0.1\nnode0port=65000\n";
        assert_eq!(
            lines(high).unwrap_err().to_string(),
            "test.conf:2: node0port: 66000, the default redis_port for it, is above 65535; set \
             node0redisport"
        );
        let error =
            ClusterConfig::load(Path::new("/nonexistent/test.conf")).unwrap_err().to_string();
        assert!(
            error.starts_with("/nonexistent/test.conf: cannot read the configuration: "),
            "{error}"
        );
    }

    #[test]
    fn the_default_cluster() {
        let config = ClusterConfig::default_cluster(3, 7).unwrap();
        let ports: Vec<_> = config
            .nodes
            .iter()
            .map(|node| (node.rpc_port, node.redis_port, node.admin_port))
            .collect();
        assert_eq!(ports, [(7001, 7379, 7479), (7002, 7380, 7480), (7003, 7381, 7481)]);
        for nodes in [0, NODES_MAX + 1] {
            assert!(ClusterConfig::default_cluster(nodes, 7).is_err());
        }
    }

    #[test]
    fn the_defaults_are_within_their_bounds_and_the_limits_agree() {
        assert!(NUMBERS.iter().all(|number| number.range.contains(&number.default)));
        let limits = Settings::with_id(0).limits();
        assert_eq!(
            (limits.key_bytes_max, limits.value_bytes_max),
            (Limits::DEFAULT.key_bytes_max, Limits::DEFAULT.value_bytes_max)
        );
    }
}
