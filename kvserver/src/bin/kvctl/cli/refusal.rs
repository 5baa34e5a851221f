//! Recognizes nodes that run, but whose password, cluster id or certificates do not match the
//! client's.
//!
//! Such a cluster may be healthy, so `kvctl` must neither wait for it nor advise a recovery. A
//! failed request does not show the difference: the released `NoLeader` errors carry their cause
//! only as a text. So [`Refusal::find`] sends a request of its own.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use squall_client::{AdminClient, AdminError, ClusterConfig};
use squall_rpc::RpcError;

/// The cluster refuses this client. Has the failure at one of the nodes.
#[derive(Debug, thiserror::Error)]
#[error("the nodes refuse this configuration file: {0}")]
pub struct Refusal(AdminError);

impl Refusal {
    /// Returns a refusal if more nodes of `config` refuse this client than accept it.
    ///
    /// # Blocking
    /// Until half of the nodes have accepted the client, or all requests have ended. A silent node
    /// takes 2 s.
    pub fn find(config: &ClusterConfig) -> Option<Self> {
        let (mut refusals, mut acceptances) = (Vec::new(), 0);
        for contact in contact_all(config) {
            match contact {
                Contact::Accepted => acceptances += 1,
                Contact::Refused(error) => refusals.push(error),
                Contact::Unreachable => {}
            }
            if 2 * acceptances >= config.nodes.len() {
                return None;
            }
        }
        if refusals.len() > acceptances { refusals.pop().map(Self) } else { None }
    }
}

/// Returns whether a request to one node has failed at the password, cluster id or certificates.
pub fn is_auth_failure(error: &AdminError) -> bool {
    matches!(error, AdminError::Node { source, .. } if source.is_auth_failure())
}

/// What has become of a new connection to a node.
enum Contact {
    Accepted,
    Refused(AdminError),
    Unreachable,
}

/// Returns the result for each node, as it arrives.
fn contact_all(config: &ClusterConfig) -> mpsc::Receiver<Contact> {
    let (sender, contacts) = mpsc::channel();
    for node in &config.nodes {
        let (config, id, sender) = (config.clone(), node.id, sender.clone());
        thread::spawn(move || {
            let _ = sender.send(contact(&config, id));
        });
    }
    contacts
}

fn contact(config: &ClusterConfig, id: u64) -> Contact {
    // The client's timeout limits retries, and a report has none.
    match AdminClient::new(config, Duration::ZERO).partition_report(id) {
        Ok(_) => Contact::Accepted,
        Err(error) if is_auth_failure(&error) => Contact::Refused(error),
        // Only the request has failed. A release without partitions has no report, for example.
        Err(AdminError::Refused(_) | AdminError::Node { source: RpcError::Remote(_), .. }) => {
            Contact::Accepted
        }
        Err(_) => Contact::Unreachable,
    }
}
