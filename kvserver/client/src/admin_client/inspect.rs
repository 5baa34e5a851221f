//! Collects the members' reports for `kvctl`.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use squall_health::{InspectError, InspectRequest};

use super::AdminClient;

impl AdminClient {
    /// Sends `request` to every member, or to the configured nodes if none lists the members.
    #[doc(hidden)]
    pub fn inspect<R: DeserializeOwned + Send + 'static>(
        &mut self,
        request: &InspectRequest,
    ) -> BTreeMap<u64, Result<R, InspectError>> {
        let ids = match self.members() {
            Ok(members) if !members.is_empty() => members.iter().map(|member| member.id).collect(),
            _ => self.nodes.ids(),
        };
        let clients = ids.into_iter().map(|id| (id, self.nodes.client(id).ok().cloned()));
        request.send_to_all(clients, self.timeout)
    }
}
