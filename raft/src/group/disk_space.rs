//! Full-disk flags, set by the group and read by its user's admission control.

use std::sync::atomic::{AtomicBool, Ordering};

/// Reports whether a member's disk is full.
///
/// Writes that do not fit wait without acknowledgement. The user should leave the log's reserve to
/// commands that free space.
#[derive(Debug, Default)]
pub struct DiskSpace {
    log_full: AtomicBool,
    snapshots_full: AtomicBool,
    spills_full: AtomicBool,
}

impl DiskSpace {
    /// Returns whether the log is on its reserve, or the latest snapshot did not fit.
    #[must_use]
    pub fn is_short(&self) -> bool {
        [&self.log_full, &self.snapshots_full, &self.spills_full]
            .iter()
            .any(|flag| flag.load(Ordering::Relaxed))
    }

    /// Records whether the state machine's own files lack space.
    #[doc(hidden)]
    pub fn set_spills(&self, is_full: bool) {
        set(&self.spills_full, is_full, "changed values", "they stay in memory");
    }

    pub(super) fn log_is_short(&self) -> bool {
        self.log_full.load(Ordering::Relaxed)
    }

    pub(super) fn set_log(&self, is_full: bool) {
        set(&self.log_full, is_full, "the log", "it uses its reserve, then waits");
    }

    pub(super) fn set_snapshots(&self, is_full: bool) {
        set(&self.snapshots_full, is_full, "snapshots", "the log cannot be compacted");
    }
}

fn set(flag: &AtomicBool, is_full: bool, what: &str, effect: &str) {
    match (flag.swap(is_full, Ordering::Relaxed), is_full) {
        (false, true) => log::error!("the disk is full: no space for {what}; {effect}"),
        (true, false) => log::info!("the disk has free space for {what} again"),
        _ => {}
    }
}
