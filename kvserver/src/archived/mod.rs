//! Replays an archive's log in a state machine outside any cluster, for `kvctl backup`.
//!
//! `state.rs` loads a snapshot and applies entries. `restore.rs` and `verify.rs` decide which.
//! `groups.rs` passes a parent's state to its children. `prefetch.rs` downloads ahead.
//! `fork/` replays two histories, for an undo.

mod commands;
mod fork;
mod groups;
mod prefetch;
mod restore;
mod state;
mod verify;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Lineage, Point};
use squall_client::kvctl::replayer::{
    Fork, Job, LoggedCommand, LoggedPiece, Omission, Rehearsal, Replayer, Restored,
};
use squall_kvserver_core::command::Spec;

use self::groups::Groups;

/// Replays with the server's state machine.
pub struct StoreReplayer;

impl Replayer for StoreReplayer {
    fn stack_bytes(&self) -> usize {
        crate::script_stack::BYTES
    }

    fn restore(&self, job: Job, point: Point) -> Result<Restored, ArchiveError> {
        restore::restore(&mut Groups::new(&job, None), GroupId::ROOT, point)
            .map(|(restored, _)| restored)
    }

    fn restore_groups(
        &self,
        job: Job,
        lineage: &Lineage,
        stops: &[(GroupId, Point)],
    ) -> Result<Vec<Restored>, ArchiveError> {
        restore::restore_all(Groups::new(&job, Some(lineage)), stops)
    }

    fn verify(&self, job: Job, since_ms: u64) -> Result<Rehearsal, ArchiveError> {
        verify::verify(Groups::new(&job, None), since_ms)
    }

    fn verify_groups(
        &self,
        job: Job,
        lineage: &Lineage,
        since_ms: u64,
    ) -> Result<Rehearsal, ArchiveError> {
        verify::verify(Groups::new(&job, Some(lineage)), since_ms)
    }

    fn fork(
        &self,
        job: Job,
        lineage: &Lineage,
        (group, index): (GroupId, u64),
        omissions: &[Omission],
    ) -> Result<Box<dyn Fork>, ArchiveError> {
        let before = Point::Before { index, request: None };
        let load = || restore::load(&mut Groups::new(&job, Some(lineage)), group, before);
        Ok(Box::new(fork::Fork::new([load()?, load()?], omissions, job.dir.into())))
    }

    fn pieces(&self, entry: &Bytes) -> Vec<LoggedPiece> {
        commands::pieces(entry)
    }

    fn has_command(&self, name: &str) -> bool {
        Spec::with_full_name(name.as_bytes()).is_some()
    }

    fn commands(&self, entry: &Bytes, visit: &mut dyn FnMut(LoggedCommand)) -> Result<(), String> {
        commands::list(entry, visit).map_err(|error| error.to_string())
    }
}
