//! The nodes that an `AdminClient` knows, and single calls to them. Repeats nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use squall_rpc::proto::kv::{MembersRequest, MembersResponse};
use squall_rpc::{Client, Method, RpcError, UNTRACED, proto};

use crate::config::{ClusterConfig, MemberAddress};
use crate::connector::Connector;

/// The timeout for one node's list of members.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Nodes {
    connector: Connector,
    /// By node id: those of the configuration, updated from each list of members.
    addresses: BTreeMap<u64, MemberAddress>,
    /// By node id; created on first use.
    clients: BTreeMap<u64, Arc<Client>>,
}

/// The failure that a search reports if no node gives a result.
pub(super) struct LastError {
    pub message: String,
    /// A wrong password or certificate explains more than a later failure at a node that is down.
    is_auth_failure: bool,
}

impl LastError {
    pub fn new(message: String) -> Self {
        Self { message, is_auth_failure: false }
    }

    fn record(&mut self, error: &RpcError) {
        if !self.is_auth_failure {
            *self = Self { message: error.to_string(), is_auth_failure: error.is_auth_failure() };
        }
    }
}

impl Default for LastError {
    fn default() -> Self {
        Self::new("no request was sent".into())
    }
}

impl Nodes {
    pub fn new(config: &ClusterConfig) -> Self {
        Self {
            connector: Connector::new(&config.settings),
            addresses: config.nodes.iter().map(|node| (node.id, config.address(node))).collect(),
            clients: BTreeMap::new(),
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.addresses.keys().copied().collect()
    }

    pub fn address(&self, id: u64) -> Option<&MemberAddress> {
        self.addresses.get(&id)
    }

    pub fn insert(&mut self, address: MemberAddress) {
        self.addresses.insert(address.node.id, address);
    }

    /// Records the members' addresses, which the configuration file may lack.
    pub fn learn(&mut self, response: &MembersResponse) {
        for address in response.members.iter().filter_map(MemberAddress::of_member) {
            let id = address.node.id;
            if self.address(id) != Some(&address) {
                self.insert(address);
                // An existing client would call the old address.
                self.clients.remove(&id);
            }
        }
    }

    /// As [`Self::learn`], for a list that may be out of date: known nodes keep their addresses.
    pub fn learn_new(&mut self, response: &MembersResponse) {
        for address in response.members.iter().filter_map(MemberAddress::of_member) {
            self.addresses.entry(address.node.id).or_insert(address);
        }
    }

    /// Returns the first leader that a node names.
    pub fn find_leader(&mut self) -> Result<u64, LastError> {
        let mut last = LastError::default();
        let mut untried = Vec::from_iter(self.addresses.keys().rev().copied());
        while let Some(id) = untried.pop() {
            let Some(response) = self.list_members(id, &mut last) else {
                // Its neighbours in the file may be at the same site, and cut off too.
                untried.reverse();
                continue;
            };
            self.learn(&response);
            if self.addresses.contains_key(&response.leader_id) {
                return Ok(response.leader_id);
            }
            last = LastError::new(format!("node {id} knows no leader"));
        }
        Err(last)
    }

    /// Returns the members as node `id` knows them, or records the failure in `last`.
    pub fn list_members(&mut self, id: u64, last: &mut LastError) -> Option<MembersResponse> {
        match self.call(id, Method::KV_MEMBERS, &MembersRequest::default(), LIST_TIMEOUT) {
            Ok(MembersResponse { error: Some(error), .. }) => *last = LastError::new(error.message),
            Ok(response) => return Some(response),
            Err(error) => last.record(&error),
        }
        None
    }

    pub fn call<Response: prost::Message + Default>(
        &mut self,
        id: u64,
        method: Method,
        request: &impl prost::Message,
        timeout: Duration,
    ) -> Result<Response, RpcError> {
        let response = self.client(id)?.call(method, proto::encode(request), timeout, UNTRACED)?;
        Ok(proto::decode(response)?)
    }

    /// Fails with [`RpcError::Closed`] if the node's address is not known.
    pub fn client(&mut self, id: u64) -> Result<&Arc<Client>, RpcError> {
        let address = self.addresses.get(&id).ok_or(RpcError::Closed)?;
        if !self.clients.contains_key(&id) {
            self.clients.insert(id, Arc::new(self.connector.client(address)?));
        }
        Ok(&self.clients[&id])
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for client in self.clients.values() {
            client.close();
        }
    }
}
