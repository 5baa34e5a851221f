//! Requests that the parser skips for their size, and their replies.

use squall_api::limits::Limits;
use squall_resp::Reply;

use super::prelude::*;
use super::{Spec, key_too_long, value_too_long};

/// Why a request was skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The command's name, empty when that itself was too long.
    pub name: Bytes,
    /// The argument that was too long (0 is the name), or `None` when it was the whole request.
    pub argument: Option<usize>,
    /// The size of that argument, or of the request up to the argument that exceeded the limit.
    pub bytes: u64,
}

/// Returns the reply to a request that the parser skipped for its size.
pub fn refusal_reply(refusal: &Refusal, limits: &Limits) -> Reply {
    let (bytes, limit) = (refusal.bytes, limits.request_bytes_max);
    let (first, last, step) = Spec::named(&refusal.name).map(Spec::key_range).unwrap_or_default();
    let is_key =
        |at: i64| step > 0 && at >= first && (last < 0 || at <= last) && (at - first) % step == 0;
    Reply::from(match refusal.argument {
        None => error!(
            "ERR request is at least {bytes} bytes, the limit is {limit} (request_bytes_max)"
        ),
        Some(at) if is_key(at as i64) => key_too_long(bytes, limits),
        Some(_) => value_too_long(bytes, limits.value_bytes_max),
    })
}
