//! The nodes that an `AdminClient` knows, and single calls to them. Repeats nothing.

use std::collections::{BTreeMap, BTreeSet};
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
        let id = address.node.id;
        if self.addresses.insert(id, address.clone()) != Some(address) {
            // An existing client would call the old address.
            self.clients.remove(&id);
        }
    }

    /// Records the members' addresses, which the configuration file may lack.
    pub fn learn(&mut self, response: &MembersResponse) {
        for address in response.members.iter().filter_map(MemberAddress::of_member) {
            self.insert(address);
        }
    }

    /// As [`Self::learn`], for a list that may be out of date: known nodes keep their addresses.
    pub fn learn_new(&mut self, response: &MembersResponse) {
        for address in response.members.iter().filter_map(MemberAddress::of_member) {
            self.addresses.entry(address.node.id).or_insert(address);
        }
    }

    /// Returns the node that names itself as the leader, or else one that another node names.
    pub fn find_leader(&mut self) -> Result<u64, LastError> {
        let mut last = LastError::default();
        let leader = search_leader(self.ids(), |id| {
            let response = self.list_members(id, &mut last)?;
            self.learn(&response);
            let named = Some(response.leader_id).filter(|id| self.addresses.contains_key(id));
            if named.is_none() {
                last = LastError::new(format!("node {id} knows no leader"));
            }
            named
        });
        leader.ok_or(last)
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

/// Tries each node at most once, and a named leader next. A name alone proves nothing: a learner
/// that is cut off, or was removed meanwhile, names its last leader for ever.
fn search_leader(ids: Vec<u64>, mut leader_at: impl FnMut(u64) -> Option<u64>) -> Option<u64> {
    let mut untried = Vec::from_iter(ids.into_iter().rev());
    let (mut tried, mut named) = (BTreeSet::new(), None);
    while let Some(id) = untried.pop() {
        if !tried.insert(id) {
            continue;
        }
        match leader_at(id) {
            Some(leader) if leader == id => return Some(id),
            Some(leader) => {
                named = Some(leader);
                untried.push(leader);
            }
            // Its neighbours in the file may be at the same site, and cut off too.
            None => untried.reverse(),
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result for nodes 1 to 5, and the nodes that were tried.
    fn search(names: &[(u64, u64)]) -> (Option<u64>, Vec<u64>) {
        let (names, mut tried) = (BTreeMap::from_iter(names.iter().copied()), Vec::new());
        let leader = search_leader(Vec::from_iter(1..=5), |id| {
            tried.push(id);
            names.get(&id).copied()
        });
        (leader, tried)
    }

    #[test]
    fn search_passes_a_node_that_names_a_dead_leader() {
        assert_eq!(search(&[(5, 1), (2, 3), (3, 3)]), (Some(3), vec![1, 5, 4, 2, 3]));
    }

    #[test]
    fn search_follows_names_and_ends_in_a_cycle() {
        assert_eq!(search(&[(1, 9), (9, 9)]), (Some(9), vec![1, 9]));
        assert_eq!(search(&[(1, 2), (2, 1)]), (Some(1), vec![1, 2, 3, 5, 4]));
        assert_eq!(search(&[]).0, None);
    }
}
