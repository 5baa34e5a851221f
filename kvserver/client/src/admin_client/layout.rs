//! Shows and changes where the replicas of the partitions are.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use squall_api::partitions::{
    NodeReport, Operation, OperationResponse, Overview, PartitionsRequest, Preview,
};

use super::partitions::call;
use super::{AdminClient, AdminError, RETRY_PAUSE};

/// A node passes the request to the root's leader, which requests the reports of all nodes.
const TIMEOUT: Duration = Duration::from_secs(10);

impl AdminClient {
    /// Returns the balancer's view or, if no node reaches it, that of any node.
    #[doc(hidden)]
    pub fn overview(&mut self) -> Result<Overview, AdminError> {
        let (mut partial, mut failure) = (None, None);
        for (id, report) in self.request_reports(&self.nodes.ids())? {
            match self.call_if_reported::<Overview>(id, report, &PartitionsRequest::Overview) {
                Ok(overview) if overview.balancer.is_some() => return Ok(overview),
                Ok(overview) if !overview.nodes.is_empty() => partial = partial.or(Some(overview)),
                // The node has not joined.
                Ok(_) => {}
                // A refusal explains more than the silence of another node.
                Err(_) if matches!(failure, Some(AdminError::Refused(_))) => {}
                Err(error) => failure = Some(error),
            }
        }
        partial.ok_or_else(|| failure.unwrap_or_else(no_member))
    }

    /// Has the root record a change, which the cluster then carries out by itself. Returns a
    /// version of the layout that has it.
    #[doc(hidden)]
    pub fn operate(&mut self, operation: Operation) -> Result<u64, AdminError> {
        let version_of = |response| match response {
            OperationResponse::Done { version } => Ok(version),
            refusal => Err(refusal),
        };
        self.request_change(&PartitionsRequest::Operate(operation), version_of)
    }

    /// Returns what [`Self::operate`] would lead to, and changes nothing.
    #[doc(hidden)]
    pub fn preview(&mut self, operation: Operation) -> Result<Overview, AdminError> {
        self.request_change(&PartitionsRequest::Preview(operation), |preview: Preview| preview)
    }

    fn request_change<R: DeserializeOwned, T>(
        &mut self,
        request: &PartitionsRequest,
        read: impl Fn(R) -> Result<T, OperationResponse>,
    ) -> Result<T, AdminError> {
        let started = Instant::now();
        // The error of a node which has responded explains more than that of one which is down.
        let (mut reason, mut failure) = (None, None);
        loop {
            for (id, report) in self.request_reports(&self.nodes.ids())? {
                match self.call_if_reported(id, report, request).map(&read) {
                    Ok(Ok(result)) => return Ok(result),
                    Ok(Err(OperationResponse::NotNow(text))) => {
                        reason = Some(AdminError::NotNow(text))
                    }
                    Ok(Err(OperationResponse::Refused(text))) => {
                        return Err(AdminError::Refused(text));
                    }
                    Ok(Err(OperationResponse::Done { .. })) => {}
                    Err(refusal @ AdminError::Refused(_)) => return Err(refusal),
                    Err(error) => failure = Some(error),
                }
                if started.elapsed() >= self.timeout {
                    break;
                }
            }
            if started.elapsed() >= self.timeout {
                return Err(reason.or(failure).unwrap_or_else(no_member));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Calls only a node that has just sent a report: one that is cut off would take the whole
    /// timeout, and these requests often concern such a node.
    fn call_if_reported<R: DeserializeOwned>(
        &mut self,
        id: u64,
        report: Result<NodeReport, AdminError>,
        request: &PartitionsRequest,
    ) -> Result<R, AdminError> {
        self.learn_members_of(&report?);
        call(self.nodes.client(id)?, id, request, TIMEOUT)
    }
}

fn no_member() -> AdminError {
    AdminError::NotNow("no node of the file is a member".into())
}
