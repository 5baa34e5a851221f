//! Finds this host's node in the configuration, so that all hosts can have identical files and
//! command lines. `kvserver node` and `kvserver health` call it without `--id`.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use squall_kvserver::config::{ClusterConfig, ConfigError};

/// Returns the id of the only node that has an address of this host.
pub fn find(config: &ClusterConfig, file: &Path) -> anyhow::Result<u64> {
    let local = config.nodes.iter().filter(|node| is_local(node.ip));
    match local.map(|node| node.id).collect::<Vec<_>>().as_slice() {
        [id] => Ok(*id),
        // Not a `ConfigError`, which prevents restarts: the network may still be starting.
        [] => anyhow::bail!(
            "{}: no node has an address of this host; correct the file, or give --id",
            file.display()
        ),
        ids => {
            let problem = format!("nodes {ids:?} have addresses of this host; give --id");
            Err(ConfigError::Invalid { path: file.into(), line: None, key: None, problem }.into())
        }
    }
}

fn is_local(ip: IpAddr) -> bool {
    // A name that does not resolve has the unspecified address.
    !ip.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
}
