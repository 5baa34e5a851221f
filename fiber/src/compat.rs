//! The released names of renamed items. Only `lib.rs` imports this module, to export them.

#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use crate::{Scheduler, WorkGuard};

#[deprecated = "renamed to `WorkGuard`"]
pub type Hold = WorkGuard;

impl Scheduler {
    #[deprecated = "renamed to `work_guard`"]
    pub fn hold(&self) -> Option<WorkGuard> {
        self.work_guard()
    }
}

#[deprecated = "renamed to `sampling_signal`"]
pub fn observer_signal() -> Option<core::ffi::c_int> {
    crate::sampling_signal()
}
