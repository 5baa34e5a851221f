//! A member's address, and its encodings in the log and on the wire.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use squall_rpc::Endpoint;
use squall_rpc::proto::kv::{Member, NodeAddress};

use super::NodeConfig;

/// The `ip` of a node whose name is not resolved.
pub(super) const UNRESOLVED: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// The limits of DNS. A name may end with a dot.
const NAME_BYTES_MAX: usize = 254;
const LABEL_BYTES_MAX: usize = 63;

/// A node's addresses, and its host name if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct MemberAddress {
    pub node: NodeConfig,
    /// With a name, `node.ip` is only what the name resolved to at some time.
    pub name: Option<String>,
}

impl MemberAddress {
    pub fn rpc_endpoint(&self) -> Endpoint {
        match &self.name {
            Some(name) => Endpoint::Name(name.clone(), self.node.rpc_port),
            None => Endpoint::Address(self.node.rpc_address()),
        }
    }

    /// Returns the name or else the IP address: what the node's certificate must have.
    pub fn host(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.node.ip.to_string())
    }

    /// Names the node for an operator. The file counts from 0, which invites a wrong id.
    pub fn describe(&self) -> String {
        let id = self.node.id;
        let index = id.saturating_sub(1);
        format!("node {id} at {} (lines node{index}… in the file)", self.rpc_endpoint())
    }

    /// Encodes `IP RPC-PORT REDIS-PORT ADMIN-PORT [NAME]`. Releases without names ignore the last.
    pub fn encode(&self) -> Bytes {
        let NodeConfig { ip, rpc_port, redis_port, admin_port, .. } = self.node;
        let name = self.name.as_ref().map_or_else(String::new, |name| format!(" {name}"));
        format!("{ip} {rpc_port} {redis_port} {admin_port}{name}").into()
    }

    pub fn decode(id: u64, address: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(address).ok()?.split(' ');
        let ip = parts.next()?.parse().ok()?;
        let mut port = || parts.next()?.parse().ok();
        let node =
            NodeConfig { id, ip, rpc_port: port()?, redis_port: port()?, admin_port: port()? };
        Some(Self { node, name: parts.next().filter(|name| is_host_name(name)).map(str::to_owned) })
    }

    pub fn to_wire(&self) -> NodeAddress {
        NodeAddress {
            ip: self.node.ip.to_string(),
            rpc_port: self.node.rpc_port.into(),
            redis_port: self.node.redis_port.into(),
            admin_port: self.node.admin_port.into(),
            host: self.name.clone().unwrap_or_default(),
        }
    }

    /// Returns `None` if the member's address is missing or malformed.
    pub(crate) fn of_member(member: &Member) -> Option<Self> {
        Self::from_wire(member.node_id, member.address.as_ref()?)
    }

    pub fn from_wire(id: u64, address: &NodeAddress) -> Option<Self> {
        let port = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
        let node = NodeConfig {
            id,
            ip: address.ip.parse().ok()?,
            rpc_port: port(address.rpc_port)?,
            redis_port: port(address.redis_port)?,
            admin_port: port(address.admin_port)?,
        };
        Some(Self { node, name: Some(address.host.clone()).filter(|name| is_host_name(name)) })
    }
}

/// Whether `text` has the form of a host name. A numeric last label is a mistyped address.
pub(super) fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    let mut labels = text.strip_suffix('.').unwrap_or(text).split('.');
    text.len() <= NAME_BYTES_MAX
        && labels.clone().all(is_label)
        && !labels.next_back().is_some_and(is_number)
}
