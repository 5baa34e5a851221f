//! The RPC `KV_INSPECT`, which requests a report from a node: its request, and the calling side.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use squall_rpc::runtime::spawn_named;
use squall_rpc::{Client, Method, RpcError, UNTRACED};

use crate::Window;

/// Request and response are JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InspectRequest {
    /// Returns a [`Report`](crate::Report).
    Report(Window),
    /// Returns the [`Span`](crate::Span)s that reach into this many last milliseconds.
    Availability(u64),
    /// Returns the load and the elections of this many last milliseconds, up to a week.
    History(u64),
    /// Returns the text of a page of the admin port.
    Page(String),
    /// Returns what `/trace` does, for each id.
    Traces(Vec<NonZeroU64>),
}

/// Why a node's response is missing. In JSON it is its message.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    #[error("its address is not known")]
    UnknownAddress,
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// The node that collects the responses cannot give its own.
    #[error("{0}")]
    Local(String),
}

impl InspectError {
    pub(crate) fn is_auth_failure(&self) -> bool {
        matches!(self, InspectError::Rpc(error) if error.is_auth_failure())
    }
}

impl From<String> for InspectError {
    fn from(message: String) -> Self {
        InspectError::Local(message)
    }
}

impl Serialize for InspectError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl InspectRequest {
    /// Sends the request to the nodes in parallel, and blocks for up to `timeout`. A node without a
    /// client has no known address.
    pub fn send_to_all<R: DeserializeOwned + Send + 'static>(
        &self,
        nodes: impl Iterator<Item = (u64, Option<Arc<Client>>)>,
        timeout: Duration,
    ) -> BTreeMap<u64, Result<R, InspectError>> {
        let (sender, results) = mpsc::channel();
        for (id, client) in nodes {
            let body = json!(self).to_string();
            let sender = sender.clone();
            spawn_named(format!("inspect-{id}"), move || {
                _ = sender.send((id, call(client, body, timeout)));
            });
        }
        drop(sender);
        results.iter().collect()
    }
}

fn call<R: DeserializeOwned>(
    client: Option<Arc<Client>>,
    body: String,
    timeout: Duration,
) -> Result<R, InspectError> {
    let client = client.ok_or(InspectError::UnknownAddress)?;
    let response = client.call(Method::KV_INSPECT, body.into(), timeout, UNTRACED)?;
    Ok(serde_json::from_slice(&response)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_a_string_in_json() {
        let result: Result<(), _> = Err(InspectError::UnknownAddress);
        assert_eq!(json!(result), json!({ "Err": "its address is not known" }));
    }
}
