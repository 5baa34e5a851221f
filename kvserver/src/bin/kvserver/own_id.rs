//! Finds this host's nodes in the configuration, so that all hosts can have identical files and
//! command lines. `kvserver` calls it when there is no `--id`.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use squall_kvserver::config::{ClusterConfig, ConfigError};

/// Returns the id of the only node that has an address of this host.
pub fn find(config: &ClusterConfig, file: &Path) -> anyhow::Result<u64> {
    match local_ids(config).as_slice() {
        [id] => Ok(*id),
        // Not a `ConfigError`, which prevents restarts: the network may still be starting.
        [] => anyhow::bail!(
            "{}: no node has an address of this host; correct the file, or give --id",
            file.display()
        ),
        ids => {
            let ids = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
            let problem = format!("nodes {ids} have addresses of this host; give --id");
            Err(ConfigError::Invalid { path: file.into(), line: None, key: None, problem }.into())
        }
    }
}

/// Returns the ids of the nodes that have an address of this host.
pub fn local_ids(config: &ClusterConfig) -> Vec<u64> {
    config.nodes.iter().filter(|node| is_local(node.ip)).map(|node| node.id).collect()
}

fn is_local(ip: IpAddr) -> bool {
    // A name that does not resolve has the unspecified address.
    !ip.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
}
