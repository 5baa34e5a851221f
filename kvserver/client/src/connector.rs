//! Creates the RPC clients through which `KvClient` and `AdminClient` reach the nodes.

use std::time::Duration;

use squall_rpc::{Client, ClientConfig, LocalIdentity, RpcError};

use crate::config::{MemberAddress, Settings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Short, so that a client soon notices a node that has restarted.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// The credentials and settings that a client uses for every node.
pub(crate) struct Connector {
    identity: LocalIdentity,
    config: ClientConfig,
}

impl Connector {
    pub fn new(settings: &Settings) -> Self {
        // A client is no member, so it has neither a node id nor a feature level.
        let identity =
            LocalIdentity { cluster_id: settings.handshake_id(), node_id: 0, feature_level: 0 };
        let config = ClientConfig {
            connect_timeout: CONNECT_TIMEOUT,
            backoff_max: BACKOFF_MAX,
            tls: settings.tls.clone(),
            ..ClientConfig::default()
        };
        Self { identity, config }
    }

    /// Sets the size limit of a message, and lets two such messages wait in the queue.
    pub fn with_body_bytes_max(mut self, body_bytes_max: usize) -> Self {
        self.config.body_bytes_max = body_bytes_max;
        self.config.queue_bytes_max = 2 * body_bytes_max;
        self
    }

    /// Returns a client of one node, which connects on first use.
    pub fn client(&self, address: &MemberAddress) -> Result<Client, RpcError> {
        let config =
            ClientConfig { expected_node_id: Some(address.node.id), ..self.config.clone() };
        Client::to(address.rpc_endpoint(), config, self.identity)
    }
}
