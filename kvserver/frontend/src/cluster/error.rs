//! Why a batch has no replies.

use squall_client::execute::ExecuteFailure;
use squall_resp::{Frame, error};

/// The failure of a batch, worded as the error reply. Except for `Uncertain`, it did not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No leader was found in time.
    #[error("CLUSTERDOWN no leader")]
    NoLeader,
    /// The node is shutting down.
    #[error("CLUSTERDOWN the node is stopping")]
    Stopping,
    /// The node has too many requests in progress.
    #[error("TRYAGAIN the node is overloaded: {0}")]
    Overloaded(String),
    /// The batch may have reached a leader. It may have run, may run later, or may never run.
    #[error("UNCERTAIN the command may or may not have been executed: {0}")]
    Uncertain(String),
    /// Another cause, which the text names.
    #[error("ERR {0}")]
    Refused(String),
    /// The batch may grow the store, which is at its memory limit.
    #[error("OOM {0}")]
    OutOfMemory(String),
    /// The batch needs disk space, and none is free.
    #[error("DISKFULL {0}")]
    DiskFull(String),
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

impl From<BackendError> for Frame {
    #[cold]
    fn from(error: BackendError) -> Frame {
        error!("{error}")
    }
}
