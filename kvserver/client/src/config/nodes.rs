//! Validates the nodes of a file: their addresses and ports. `validate.rs` calls it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use squall_api::partitions::check_place_name;

use super::address::{UNRESOLVED, is_host_name};
use super::keys::{NODE_KEYS, overridden, parse_ip, parse_number};
use super::problem::{Problem, Problems};
use super::raw::{Format, RawSetting};
use super::suggest::unknown_key;
use super::{
    ADMIN_PORT_OFFSET, MemberAddress, NODES_MAX, NodeConfig, NodeSettings, REDIS_PORT_OFFSET,
};

/// What a follower calls itself in `INFO`, `ROLE` and `HELLO` at the Redis port. It takes writes
/// either way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum FollowerRole {
    /// A client that looks for a master accepts any node.
    #[default]
    Master,
    /// A client that has all addresses finds exactly one master.
    Replica,
}

/// The settings of the nodes, as the file has them.
pub(super) struct RawNodes<'a> {
    format: Format,
    /// By the file's index, which is the node's id minus 1.
    nodes: BTreeMap<usize, RawNode<'a>>,
}

/// The settings of one node, by their names in [`NODE_KEYS`].
type RawNode<'a> = BTreeMap<&'static str, &'a RawSetting>;

/// One of a node's ports.
struct Port<'a> {
    number: u16,
    /// The key that sets it, or would set it.
    key: String,
    /// The setting that it comes from; for a default, that of the RPC port.
    source: &'a RawSetting,
}

/// Where a node listens on its host.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Port(u16),
    Socket(String),
}

/// The key of each port and socket so far, by host.
type TakenPorts = BTreeMap<(String, Place), String>;

impl<'a> RawNodes<'a> {
    pub fn new(format: Format) -> Self {
        Self { format, nodes: BTreeMap::new() }
    }

    /// Returns the name that the setting has in [`NODE_KEYS`].
    pub fn insert(
        &mut self,
        index: usize,
        setting: &'a RawSetting,
    ) -> Result<&'static str, Problem> {
        let is_named = |name: &&&str| match self.format {
            Format::Toml => setting.name == **name,
            // A key that the cluster has too may keep its spelling.
            Format::Lines if setting.name == **name => {
                overridden(name).is_some() || !name.contains('_')
            }
            Format::Lines => setting.name == name.replace('_', ""),
        };
        let name = NODE_KEYS.iter().find(is_named);
        let name = name.ok_or_else(|| unknown_key(setting, self.format))?;
        if index >= NODES_MAX {
            let problem = format!("a cluster has at most {NODES_MAX} nodes, counted from 0");
            return Err(setting.problem(problem));
        }
        self.nodes.entry(index).or_default().entry(name).or_insert(setting);
        Ok(name)
    }

    /// Returns the valid nodes by id. Their names are not resolved.
    pub fn validate(&self, problems: &mut Problems) -> Vec<(MemberAddress, NodeSettings)> {
        if self.nodes.is_empty() {
            let remedy = match self.format {
                Format::Toml => "add a [[node]] with ip and port",
                Format::Lines => "add node0ip=… and node0port=…",
            };
            problems.add(Problem::of_file(format!("no nodes; {remedy} for each node")));
            return Vec::new();
        }
        // `validate_node` ends at a node's first error.
        for (name, setting) in self.nodes.values().flatten() {
            if name.ends_with("port") {
                problems.keep(Port::parse(setting.key.clone(), setting));
            } else if name.ends_with("ip") {
                problems.keep(parse_host(setting));
            }
        }
        let mut taken = TakenPorts::new();
        let validate = |(index, raw)| problems.keep(self.validate_node(index, raw, &mut taken));
        self.nodes.iter().map(|(index, raw)| (*index, raw)).filter_map(validate).collect()
    }

    fn validate_node(
        &self,
        index: usize,
        raw: &RawNode<'a>,
        taken: &mut TakenPorts,
    ) -> Result<(MemberAddress, NodeSettings), Problem> {
        let key = |name| self.format.node_key(index, name);
        let missing = |name| Problem {
            line: None,
            key: Some(key(name)),
            message: "missing; every node needs an ip and a port".into(),
        };
        let required = |name| raw.get(name).copied().ok_or_else(|| missing(name));
        let optional_port =
            |name| raw.get(name).map(|setting| Port::parse(key(name), setting)).transpose();
        let (host, rpc_port) = (required("ip")?, required("port")?);
        let (ip, name) = parse_host(host)?;

        let rpc = Port::parse(key("port"), rpc_port)?;
        let other_port = |name, offset| match optional_port(name)? {
            Some(port) => Ok(port),
            None => rpc.plus(offset, name, key(name)),
        };
        let redis = other_port("redis_port", REDIS_PORT_OFFSET)?;
        let admin = other_port("admin_port", ADMIN_PORT_OFFSET)?;
        let sentinel = optional_port("sentinel_port")?;
        let cluster = optional_port("cluster_port")?;

        let host = name.clone().unwrap_or_else(|| ip.to_string());
        for port in [&rpc, &redis, &admin].into_iter().chain(&sentinel).chain(&cluster) {
            port.reserve(&host, taken)?;
        }
        let node = NodeConfig {
            id: index as u64 + 1,
            ip,
            rpc_port: rpc.number,
            redis_port: redis.number,
            admin_port: admin.number,
        };

        let announced = |name, bound_name, bound: Option<&Port>| match (optional_port(name)?, bound)
        {
            (Some(port), None) => Err(port
                .source
                .malformed(format!("the node has no such port; set {}", key(bound_name)))),
            (port, _) => Ok(port.map(|port| port.number)),
        };
        let reserve_socket = |setting: &&RawSetting| {
            if setting.value.is_empty() {
                return Err(setting.malformed("empty; remove the line to have no socket"));
            }
            let place = (host.clone(), Place::Socket(setting.value.clone()));
            match taken.insert(place, key("unix_socket")) {
                Some(other) => {
                    Err(setting.malformed(format!("{other} has this path, too; give each its own")))
                }
                None => Ok(PathBuf::from(&setting.value)),
            }
        };
        let own_number = |name| {
            let Some((setting, number)) = raw.get(name).zip(overridden(name)) else {
                return Ok(None);
            };
            parse_number(number, &setting.value).map(Some).map_err(|why| setting.malformed(why))
        };
        let settings = NodeSettings {
            announce_ip: raw.get("announce_ip").copied().map(parse_announced_host).transpose()?,
            announce_redis_port: announced("announce_redis_port", "redis_port", Some(&redis))?,
            announce_sentinel_port: announced(
                "announce_sentinel_port",
                "sentinel_port",
                sentinel.as_ref(),
            )?,
            announce_cluster_port: announced(
                "announce_cluster_port",
                "cluster_port",
                cluster.as_ref(),
            )?,
            sentinel_port: sentinel.map(|port| port.number),
            cluster_port: cluster.map(|port| port.number),
            unix_socket: raw.get("unix_socket").map(reserve_socket).transpose()?,
            site: raw.get("site").copied().map(parse_place).transpose()?,
            rack: raw.get("rack").copied().map(parse_place).transpose()?,
            hot_bytes_max: own_number("hot_bytes_max")?,
        };
        Ok((MemberAddress { node, name }, settings))
    }
}

/// Returns a node's IP address and, if the setting is one, its host name.
fn parse_host(setting: &RawSetting) -> Result<(IpAddr, Option<String>), Problem> {
    if is_host_name(&setting.value) {
        return Ok((UNRESOLVED, Some(setting.value.to_ascii_lowercase())));
    }
    let ip = parse_ip(&setting.value)
        .map_err(|problem| setting.malformed(problem + ", nor a host name"))?;
    if ip.is_unspecified() || ip.is_multicast() {
        return Err(setting.malformed(
            "an address at which the others reach the node is needed; `listen` sets what to bind \
             to",
        ));
    }
    Ok((ip, None))
}

/// Parses the name of a site or a rack.
fn parse_place(setting: &RawSetting) -> Result<String, Problem> {
    check_place_name(&setting.value).map_err(|problem| setting.malformed(problem))?;
    Ok(setting.value.clone())
}

/// Only clients resolve this name.
fn parse_announced_host(setting: &RawSetting) -> Result<String, Problem> {
    let (ip, name) = parse_host(setting)?;
    Ok(name.unwrap_or_else(|| ip.to_string()))
}

impl<'a> Port<'a> {
    fn parse(key: String, source: &'a RawSetting) -> Result<Self, Problem> {
        let value = &source.value;
        match value.parse() {
            Ok(number) if number > 0 => Ok(Port { number, key, source }),
            _ => Err(source.malformed(format!("`{value}` is not a port from 1 to 65535"))),
        }
    }

    /// Returns the default of the port `name`, which is `offset` above this one.
    fn plus(&self, offset: u16, name: &str, key: String) -> Result<Self, Problem> {
        let sum = u32::from(self.number) + u32::from(offset);
        match u16::try_from(sum) {
            Ok(number) => Ok(Port { number, key, source: self.source }),
            Err(_) => Err(self
                .source
                .malformed(format!("{sum}, the default {name} for it, is above 65535; set {key}"))),
        }
    }

    fn reserve(&self, host: &str, taken: &mut TakenPorts) -> Result<(), Problem> {
        let Port { number, key, source } = self;
        match taken.insert((host.to_owned(), Place::Port(*number)), key.clone()) {
            None => Ok(()),
            Some(other) => Err(source.malformed(format!(
                "{key} is {number}, and so is {other} at {host}; give each its own port"
            ))),
        }
    }
}
