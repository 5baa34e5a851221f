//! The task that reloads the certificates when their files change, and the reload on request.

use std::time::Duration;

use squall_client::config::ClusterConfig;
use squall_raft::core::types::NodeId;
use squall_rpc::tls::TlsError;

use crate::node::shared::Shared;

/// A change takes effect after one to two intervals.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn watch_certificates(shared: &Shared, config: &ClusterConfig) {
    let (Some(tls), Ok(node)) = (&config.settings.tls, config.node(shared.id)) else { return };
    let mut watcher = tls.watch(&config.address(node).host());
    while shared.group.status().is_some() {
        if let result @ (Ok(true) | Err(_)) = watcher.poll() {
            log_reload(node.id, result);
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Makes node `id`, which was started with `config` or a clone of it, reload its certificates now,
/// and logs the outcome. Without a call, a node notices changed files within 2 s.
///
/// # Blocking
/// While the files are read.
pub fn reload_certificates(config: &ClusterConfig, id: NodeId) {
    match (&config.settings.tls, config.node(id)) {
        (Some(tls), Ok(node)) => log_reload(id, tls.reload(&config.address(node).host())),
        _ => log::info!("node {id} has no certificates to reload; other settings need a restart"),
    }
}

fn log_reload(id: NodeId, has_changed: Result<bool, TlsError>) {
    match has_changed {
        Ok(true) => log::info!("node {id} has reloaded its certificates"),
        Ok(false) => log::info!("node {id} has the current certificates already"),
        Err(error) => log::warn!("node {id} keeps its former certificates: {error}"),
    }
}
