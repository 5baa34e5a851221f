//! Converts the errors of Raft and of the state machine to the failure of a request, and that to
//! the error of a Redis client.

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::state_machine::ApplyError;
use squall_raft::group::{ProposeError, ReadError};

use crate::frontend::BackendError;

pub(super) const NO_LEADER: ExecuteFailure = ExecuteFailure::NotLeader { leader: None };

pub(super) fn from_apply_error(error: ApplyError) -> ExecuteFailure {
    match error {
        ApplyError::Session(error) => ExecuteFailure::Session(error),
        error => ExecuteFailure::Refused(error.to_string()),
    }
}

pub(super) fn from_read_error(error: ReadError) -> ExecuteFailure {
    match error {
        ReadError::NotLeader { leader } => ExecuteFailure::NotLeader { leader },
        _ => ExecuteFailure::Stopped,
    }
}

pub(super) fn from_propose_error(error: ProposeError) -> ExecuteFailure {
    match error {
        ProposeError::NotLeader { leader } => ExecuteFailure::NotLeader { leader },
        ProposeError::Indefinite => ExecuteFailure::Indefinite("leadership was lost".into()),
        ProposeError::Stopped => ExecuteFailure::Stopped,
        ProposeError::TooLarge { .. } => ExecuteFailure::Refused(error.to_string()),
        error => ExecuteFailure::Overloaded(error.to_string()),
    }
}

/// Turns `Indefinite` into `NotLeader`, for an entry that only prepares a request. Even if that
/// entry is in doubt, the request is not: it was not proposed.
pub(super) fn without_doubt(failure: ExecuteFailure) -> ExecuteFailure {
    match failure {
        ExecuteFailure::Indefinite(_) => NO_LEADER,
        failure => failure,
    }
}

impl From<ExecuteFailure> for BackendError {
    fn from(failure: ExecuteFailure) -> Self {
        match failure {
            ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_) => {
                BackendError::NoLeader
            }
            ExecuteFailure::Indefinite(reason) => BackendError::Uncertain(reason),
            ExecuteFailure::Overloaded(reason) => BackendError::Overloaded(reason),
            ExecuteFailure::Session(error) => BackendError::Refused(error.to_string()),
            // The leader's refusal of a forwarded command is a whole error reply.
            ExecuteFailure::Refused(reason) => {
                BackendError::Refused(reason.trim_start_matches("ERR ").to_owned())
            }
            ExecuteFailure::OutOfMemory(reason) => BackendError::OutOfMemory(reason),
            ExecuteFailure::DiskFull(reason) => BackendError::DiskFull(reason),
            ExecuteFailure::Stopped => BackendError::Stopping,
        }
    }
}
