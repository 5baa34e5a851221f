//! Checks that refuse an operator's change.

use squall_api::partitions::OperationResponse::{self, Refused};
use squall_api::partitions::{RACK_BYTES_MAX, check_place_name};

pub(super) type Checked<T = ()> = Result<T, OperationResponse>;

pub(super) fn ensure(holds: bool, reason: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Refused(reason())) }
}

/// Checks the name of a rack or a site.
pub(super) fn check_name(name: &str) -> Checked {
    ensure(name.len() <= RACK_BYTES_MAX, || format!("a name has up to {RACK_BYTES_MAX} bytes"))?;
    check_place_name(name).map_err(Refused)
}
