//! Full-disk flags, set by the group and read by its user's admission control.

use std::sync::atomic::{AtomicBool, Ordering};

/// Reports whether a member's disk is full.
///
/// Writes that do not fit wait without acknowledgement. The user should leave the log's reserve to
/// commands that free space.
#[derive(Debug, Default)]
pub struct DiskSpace {
    log_lacks: AtomicBool,
    snapshots_lack: AtomicBool,
}

impl DiskSpace {
    /// Returns whether the log is on its reserve, or the latest snapshot did not fit.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.log_lacks.load(Ordering::Relaxed) || self.snapshots_lack.load(Ordering::Relaxed)
    }

    pub(super) fn log_is_short(&self) -> bool {
        self.log_lacks.load(Ordering::Relaxed)
    }

    pub(super) fn set_log(&self, lacks: bool) {
        if self.log_lacks.swap(lacks, Ordering::Relaxed) != lacks {
            match lacks {
                true => log::error!(
                    "the disk is full: the log is on its reserve, and waits for room when that is used up"
                ),
                false => log::info!("the disk has room for the log again"),
            }
        }
    }

    pub(super) fn set_snapshots(&self, lack: bool) {
        if self.snapshots_lack.swap(lack, Ordering::Relaxed) != lack {
            match lack {
                true => log::error!(
                    "the disk is full: there is no room for the next snapshot, without which the log cannot be cut"
                ),
                false => log::info!("the disk has room for snapshots again"),
            }
        }
    }
}
