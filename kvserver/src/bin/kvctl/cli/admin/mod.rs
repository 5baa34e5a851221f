//! The subcommands for members, partitions, backups and the nodes' files.

pub mod compact;
pub mod config;
pub mod log_level;
pub mod members;
pub mod partitions;
pub mod placement;
mod rewind;
pub mod site;
pub mod snapshot;
pub mod staging;
mod takeover;
pub mod wal;

use squall_client::admin_client::BackupProgress;

pub fn percent_received(progress: &BackupProgress) -> u64 {
    100 * progress.bytes / progress.total_bytes.max(1)
}
