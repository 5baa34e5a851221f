//! Replays an archive's log in a state machine outside any cluster, for `kvctl backup`.
//!
//! `state.rs` loads a snapshot and applies entries. `restore.rs` and `verify.rs` decide which.

mod commands;
mod restore;
mod state;
mod verify;

use bytes::Bytes;
use squall_archive::{ArchiveError, Point};
use squall_client::kvctl::replayer::{Job, LoggedCommand, Rehearsal, Replayer, Restored};
use squall_kvserver_core::command::Spec;

/// Replays with the server's state machine.
pub struct StoreReplayer;

impl Replayer for StoreReplayer {
    fn stack_bytes(&self) -> usize {
        2 * squall_script::STACK_BYTES_MIN
    }

    fn restore(&self, job: Job, point: Point) -> Result<Restored, ArchiveError> {
        restore::restore(&job, point)
    }

    fn verify(&self, job: Job, since_ms: u64) -> Result<Rehearsal, ArchiveError> {
        verify::verify(&job, since_ms)
    }

    fn has_command(&self, name: &str) -> bool {
        Spec::with_full_name(name.as_bytes()).is_some()
    }

    fn commands(&self, entry: &Bytes, visit: &mut dyn FnMut(LoggedCommand)) -> Result<(), String> {
        commands::list(entry, visit).map_err(|error| error.to_string())
    }
}
