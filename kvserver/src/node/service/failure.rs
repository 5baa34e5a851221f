//! The status of a call that the node has understood, but cannot serve.

use squall_rpc::{Status, StatusCode};

pub(super) fn failed(cause: impl ToString) -> Status {
    Status::new(StatusCode::Failed, cause.to_string())
}
