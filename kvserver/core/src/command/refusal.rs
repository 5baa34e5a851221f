//! The errors for requests and arguments that are too long.

use squall_api::limits::Limits;
use squall_resp::Reply;

use super::Spec;
use super::prelude::*;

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
    let bytes = refusal.bytes;
    Reply::from(match refusal.argument {
        Some(at) if is_key(&refusal.name, at as i64) => key_too_long(bytes, limits),
        Some(_) => value_too_long(bytes, limits.value_bytes_max),
        None => error!(
            "ERR request is at least {bytes} bytes, the limit is {} (request_bytes_max)",
            limits.request_bytes_max
        ),
    })
}

/// Whether argument `at` of a command is a key, as far as that is known without the arguments.
fn is_key(command: &[u8], at: i64) -> bool {
    let (first, last, step) = Spec::named(command).map(Spec::key_range).unwrap_or_default();
    step > 0 && at >= first && (last < 0 || at <= last) && (at - first) % step == 0
}

pub(super) fn key_too_long(bytes: u64, limits: &Limits) -> Frame {
    error!("ERR key is {bytes} bytes, the limit is {} (key_bytes_max)", limits.key_bytes_max)
}

pub(super) fn value_too_long(bytes: u64, value_bytes_max: u64) -> Frame {
    error!("ERR value is {bytes} bytes, the limit is {value_bytes_max} (value_bytes_max)")
}
