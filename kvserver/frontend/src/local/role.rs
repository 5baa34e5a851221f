//! What a node claims to be: a master or a replica.
//!
//! Every node takes writes, so each presents itself as a master. The exceptions are a follower at
//! the cluster port or with `follower_role=replica`, a standby node, and a node that is cut off.

use squall_client::config::FollowerRole;
use squall_kvserver_core::command::prelude::Outcome;
use squall_resp::{Frame, array};

use super::shards::Shards;
use crate::topology::Listener;
use crate::{Connection, FrontEnd, Port, ServerInfo};

/// What a node claims to be in `ROLE`, `INFO` and `HELLO`.
pub enum Role {
    /// Every node takes writes, so a client that searches for a master has found one.
    Master,
    /// Of the primary at this address.
    Replica { host: String, port: u16 },
    /// A replica whose link is down, so that clients search on.
    CutOff,
}

/// A node that presents itself as a replica of this one.
pub struct Replica {
    pub host: String,
    pub port: u16,
    pub offset: u64,
}

impl Role {
    /// Lists the followers that are up, if they call themselves replicas at the Redis port.
    pub fn replicas(&self, front: &FrontEnd, port: Port) -> Vec<Replica> {
        let shows_replicas = front.config.node.follower_role == FollowerRole::Replica;
        if !(shows_replicas && port == Port::Redis && matches!(self, Role::Master)) {
            return Vec::new();
        }
        let describe = |Listener { member, host, port }: Listener| Replica {
            host: host.to_owned(),
            port,
            offset: member.applied_index,
        };
        front
            .cluster
            .status
            .topology()
            .replicas()
            .filter(|it| it.member.is_up)
            .map(describe)
            .collect()
    }

    pub fn of(front: &FrontEnd, port: Port) -> Self {
        Self::shown_as(front, port, front.config.node.follower_role)
    }

    /// Returns the role for `INFO`.
    ///
    /// ioredis begins with that command. It leaves a node that Sentinel has listed as a replica
    /// unless the reply agrees, and ignores the role if it has not come by a Sentinel.
    pub fn for_info(connection: &mut Connection) -> Self {
        let is_first = !std::mem::replace(&mut connection.has_sent_info, true);
        let Connection { front, client, .. } = connection;
        let is_ioredis = || client.state().library_name.starts_with("ioredis");
        match is_first && front.config.node.has_sentinel_port && is_ioredis() {
            true => Self::shown_as(front, client.port, FollowerRole::Replica),
            false => Self::of(front, client.port),
        }
    }

    fn shown_as(front: &FrontEnd, port: Port, follower: FollowerRole) -> Self {
        if !front.is_available() {
            return Role::CutOff;
        }
        if port != Port::Cluster
            && follower == FollowerRole::Master
            && !front.cluster.status.is_standby()
        {
            return Role::Master;
        }
        let topology = front.cluster.status.topology();
        let primary = match port {
            Port::Cluster => Shards::of(&topology).own().map(|shard| shard.primary),
            _ => topology.primary(port),
        };
        match primary {
            Some(primary) if primary.member.id == topology.own_id => Role::Master,
            Some(Listener { host, port, .. }) => Role::Replica { host: host.to_owned(), port },
            None => Role::CutOff,
        }
    }
}

/// Returns the applied index, or the sum of the partitions' ones.
pub fn replication_offset(front: &FrontEnd, info: &ServerInfo) -> u64 {
    let applied =
        front.cluster.status.partitions().into_iter().map(|partition| partition.applied_index);
    applied.reduce(u64::saturating_add).unwrap_or(info.raft_applied_index)
}

/// `ROLE`
pub fn role(connection: &mut Connection) -> Outcome {
    let Connection { front, client, .. } = connection;
    if client.port == Port::Sentinel {
        return Ok(array!["sentinel", array![front.cluster.status.topology().sentinel_name]]);
    }
    let offset = replication_offset(front, &front.cluster.status.info());
    let role = Role::of(front, client.port);
    let describe = |it: Replica| array![it.host, it.port.to_string(), it.offset.to_string()];
    let replicas = Frame::array(role.replicas(front, client.port).into_iter().map(describe));
    Ok(match role {
        Role::Master => array!["master", offset, replicas],
        Role::Replica { host, port } => array!["slave", host, u64::from(port), "connected", offset],
        Role::CutOff => array!["slave", "?", 0_i64, "connect", offset],
    })
}
