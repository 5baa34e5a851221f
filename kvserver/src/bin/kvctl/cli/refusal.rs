//! Recognizes a node that runs, but does not accept the client's configuration.
//!
//! It must search text: the released variants of `AdminError` and `KvClientError` carry their cause
//! in no other form. Code that has the `RpcError` calls its `is_auth_failure`.

use squall_rpc::CloseReason;
use squall_rpc::proto::rpc::goaway::Code;

/// Returns whether `error` reports a wrong password, cluster id or certificate.
pub fn is_refusal(error: &str) -> bool {
    let reasons = [CloseReason::Refused(Code::WrongCluster), CloseReason::Tls];
    reasons.iter().any(|reason| error.contains(&reason.to_string()))
}
