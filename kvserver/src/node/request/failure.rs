//! Converts the errors of Raft and of the state machine to the failure of a request.

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::state_machine::ApplyError;
use squall_raft::group::{ProposeError, ReadError};

use crate::node::replica::Unserved;

pub(crate) const NO_LEADER: ExecuteFailure = ExecuteFailure::NotLeader { leader: None };

pub(super) fn from_unserved(reason: Unserved) -> ExecuteFailure {
    match reason {
        Unserved::Skipped(ApplyError::Session(error)) => ExecuteFailure::Session(error),
        Unserved::Skipped(error) => ExecuteFailure::Refused(error.to_string()),
        Unserved::Cold(_) | Unserved::Unreadable => {
            ExecuteFailure::Overloaded("a value on disk was not read".into())
        }
        Unserved::NeedsTick => ExecuteFailure::Overloaded("log time lags behind".into()),
    }
}

/// The failure of a request whose bundle has no result for it.
#[cold]
pub(crate) fn lost_bundle() -> ExecuteFailure {
    ExecuteFailure::Indefinite("the request was sent with others, and has no result".into())
}

/// Returns the results of a bundle of `count` requests that has failed as a whole.
#[cold]
pub(super) fn for_each<R>(
    count: usize,
    failure: &ExecuteFailure,
) -> Vec<Result<R, ExecuteFailure>> {
    (0..count).map(|_| Err(failure.clone())).collect()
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
