//! Shows and changes where the replicas of the partitions are.

use std::time::{Duration, Instant};

use squall_api::partitions::{Operation, OperationResponse, Overview, PartitionsRequest};

use super::partitions::call;
use super::{AdminClient, AdminError, RETRY_PAUSE};

/// A node passes the request to the root's leader, which requests the reports of all nodes.
const TIMEOUT: Duration = Duration::from_secs(10);

impl AdminClient {
    /// Returns the balancer's view or, if no node reaches it, that of any node.
    #[doc(hidden)]
    pub fn overview(&mut self) -> Result<Overview, AdminError> {
        let mut best = Err(AdminError::Refused("the file has no node".into()));
        for id in self.nodes.ids() {
            match call::<Overview>(
                self.nodes.client(id)?,
                id,
                &PartitionsRequest::Overview,
                TIMEOUT,
            ) {
                Ok(overview) if overview.balancer.is_some() => return Ok(overview),
                Ok(overview) if !overview.nodes.is_empty() => best = best.or(Ok(overview)),
                // The node has not joined.
                Ok(_) => {}
                Err(error) => best = best.or(Err(error)),
            }
        }
        best
    }

    /// Has the root record a change, which the cluster then carries out by itself. Returns a
    /// version of the layout that has it.
    #[doc(hidden)]
    pub fn operate(&mut self, operation: Operation) -> Result<u64, AdminError> {
        let started = Instant::now();
        let request = PartitionsRequest::Operate(operation);
        // That of a node which has responded explains more than that of one which is down.
        let (mut reason, mut failure) = (None, None);
        for id in self.nodes.ids().into_iter().cycle() {
            match call(self.nodes.client(id)?, id, &request, TIMEOUT) {
                Ok(OperationResponse::Done { version }) => return Ok(version),
                Ok(OperationResponse::Refused(reason)) => return Err(AdminError::Refused(reason)),
                Ok(OperationResponse::NotNow(text)) => reason = Some(AdminError::NotNow(text)),
                Err(refusal @ AdminError::Refused(_)) => return Err(refusal),
                Err(error) => failure = Some(error),
            }
            if started.elapsed() >= self.timeout {
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        Err(reason
            .or(failure)
            .unwrap_or_else(|| AdminError::Refused("the file has no node".into())))
    }
}
