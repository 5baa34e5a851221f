//! Validates the nodes of a file: their addresses and ports. `validate.rs` calls it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::address::{UNRESOLVED, is_host_name};
use super::keys::{parse_ip, unknown_key};
use super::raw::{Format, Malformed, RawSetting};
use super::{ADMIN_PORT_OFFSET, MemberAddress, NODES_MAX, NodeConfig, REDIS_PORT_OFFSET};

/// The settings of the nodes, as the file has them.
pub(super) struct RawNodes<'a> {
    format: Format,
    /// By the file's index, which is the node's id minus 1.
    nodes: BTreeMap<usize, RawNode<'a>>,
}

#[derive(Default)]
struct RawNode<'a> {
    ip: Option<&'a RawSetting>,
    port: Option<&'a RawSetting>,
    redis_port: Option<&'a RawSetting>,
    admin_port: Option<&'a RawSetting>,
}

/// One of a node's ports.
struct Port<'a> {
    number: u16,
    /// The key that sets it, or would set it.
    key: String,
    /// The setting that it comes from; for a default, that of the RPC port.
    source: &'a RawSetting,
}

/// The key of each port so far, by host and number.
type TakenPorts = BTreeMap<(String, u16), String>;

impl<'a> RawNodes<'a> {
    pub fn new(format: Format) -> Self {
        Self { format, nodes: BTreeMap::new() }
    }

    pub fn insert(&mut self, index: usize, setting: &'a RawSetting) -> Result<(), Malformed> {
        if index >= NODES_MAX {
            let problem = format!("a cluster has at most {NODES_MAX} nodes, counted from 0");
            return Err(setting.malformed(problem));
        }
        let node = self.nodes.entry(index).or_default();
        let field = match (setting.name.as_str(), self.format) {
            ("ip", _) => &mut node.ip,
            ("port", _) => &mut node.port,
            ("redis_port", Format::Toml) | ("redisport", Format::Lines) => &mut node.redis_port,
            ("admin_port", Format::Toml) | ("adminport", Format::Lines) => &mut node.admin_port,
            _ => return Err(unknown_key(setting, self.format)),
        };
        *field = Some(setting);
        Ok(())
    }

    /// Returns the nodes by id, without gaps. Their names are not resolved.
    pub fn validate(&self) -> Result<Vec<MemberAddress>, Malformed> {
        let Some((&last, _)) = self.nodes.last_key_value() else {
            let remedy = match self.format {
                Format::Toml => "add a [[node]] with ip and port",
                Format::Lines => "add node0ip=… and node0port=…",
            };
            return Err(Malformed::file(format!("no nodes; {remedy} for each node")));
        };
        let mut taken = TakenPorts::new();
        (0..=last).map(|index| self.validate_node(index, &mut taken)).collect()
    }

    fn validate_node(
        &self,
        index: usize,
        taken: &mut TakenPorts,
    ) -> Result<MemberAddress, Malformed> {
        let key = |name| self.format.node_key(index, name);
        let missing = |name| Malformed {
            line: None,
            key: Some(key(name)),
            problem: "missing; every node from 0 up needs an ip and a port".into(),
        };
        let raw = self.nodes.get(&index).ok_or_else(|| missing("ip"))?;
        let (ip, name) = parse_host(raw.ip.ok_or_else(|| missing("ip"))?)?;

        let rpc = Port::parse(key("port"), raw.port.ok_or_else(|| missing("port"))?)?;
        let other_port = |name, given, offset| match given {
            Some(setting) => Port::parse(key(name), setting),
            None => rpc.plus(offset, name, key(name)),
        };
        let redis = other_port("redis_port", raw.redis_port, REDIS_PORT_OFFSET)?;
        let admin = other_port("admin_port", raw.admin_port, ADMIN_PORT_OFFSET)?;

        let host = name.clone().unwrap_or_else(|| ip.to_string());
        for port in [&rpc, &redis, &admin] {
            port.reserve(&host, taken)?;
        }
        let node = NodeConfig {
            id: index as u64 + 1,
            ip,
            rpc_port: rpc.number,
            redis_port: redis.number,
            admin_port: admin.number,
        };
        Ok(MemberAddress { node, name })
    }
}

/// Returns a node's IP address and, if the setting is one, its host name.
fn parse_host(setting: &RawSetting) -> Result<(IpAddr, Option<String>), Malformed> {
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

impl<'a> Port<'a> {
    fn parse(key: String, source: &'a RawSetting) -> Result<Self, Malformed> {
        let value = &source.value;
        match value.parse() {
            Ok(number) if number > 0 => Ok(Port { number, key, source }),
            _ => Err(source.malformed(format!("`{value}` is not a port from 1 to 65535"))),
        }
    }

    /// Returns the default of the port `name`, which is `offset` above this one.
    fn plus(&self, offset: u16, name: &str, key: String) -> Result<Self, Malformed> {
        let sum = u32::from(self.number) + u32::from(offset);
        match u16::try_from(sum) {
            Ok(number) => Ok(Port { number, key, source: self.source }),
            Err(_) => Err(self
                .source
                .malformed(format!("{sum}, the default {name} for it, is above 65535; set {key}"))),
        }
    }

    fn reserve(&self, host: &str, taken: &mut TakenPorts) -> Result<(), Malformed> {
        let Port { number, key, source } = self;
        match taken.insert((host.to_owned(), *number), key.clone()) {
            None => Ok(()),
            Some(other) => Err(source.malformed(format!(
                "{key} is {number}, and so is {other} at {host}; give each its own port"
            ))),
        }
    }
}
