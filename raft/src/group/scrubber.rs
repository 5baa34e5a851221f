//! The scrubber: reads the member's files at a limited rate, so that damage is repaired before it
//! reaches a second member.
//!
//! Reads only. The state in memory is intact, so the repair is a new snapshot that replaces the
//! damaged files. Started by the group's handle.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use squall_fiber::sync as queue;

use super::handle::{Event, Shared};
use super::traits::StateMachine;
use crate::error::RaftError;
use crate::snapshot::{SnapshotError, SnapshotStore};
use crate::wal::{Identity, WalError, scrub};

/// A pause after each slice limits the rate to 16 MiB/s.
const SLICE_BYTES: u64 = 256 << 10;
const SLICE_PAUSE: Duration = Duration::from_millis(16);
/// After damage the next pass, which confirms the repair, comes within this time.
const CONFIRM_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    Snapshot,
    Log,
}

pub(super) struct Scrubber<M: StateMachine> {
    pub interval: Duration,
    pub log: Option<(PathBuf, Identity)>,
    pub snapshots: Arc<SnapshotStore>,
    pub events: queue::Sender<Event<M>>,
    pub shared: Arc<Shared>,
    /// Disconnects when the group stops.
    pub stop: Receiver<()>,
}

impl<M: StateMachine> Scrubber<M> {
    pub fn run(self) -> Result<(), RaftError> {
        let mut pause = self.interval;
        while self.sleep(pause) {
            pause = self.interval;
            // One wrong read is no reason to write a snapshot.
            if let Some((damage, what)) = self.find_damage().and_then(|_| self.find_damage()) {
                log::error!(
                    "scrub: {what}; a new snapshot replaces the file. Replace the disk if it is \
                     failing"
                );
                let _ = self.events.send(Event::Damaged(damage));
                pause = pause.min(CONFIRM_AFTER);
            }
            self.shared.scrubs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns false when the group stops.
    fn sleep(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    fn find_damage(&self) -> Option<(Damage, String)> {
        let mut unpaced = 0;
        let mut pace = |bytes| {
            unpaced += bytes;
            let slices = (unpaced / SLICE_BYTES) as u32;
            unpaced %= SLICE_BYTES;
            slices == 0 || self.sleep(SLICE_PAUSE * slices)
        };
        let corrupt =
            |file: PathBuf, offset| format!("{} is corrupt at byte {offset}", file.display());
        match self
            .log
            .as_ref()
            .map_or(Ok(()), |(dir, identity)| scrub::scrub(dir, identity, &mut pace))
        {
            Err(WalError::Corrupt { file, offset, .. }) => {
                return Some((Damage::Log, corrupt(file, offset)));
            }
            Err(error @ WalError::Io { action: "read", .. }) => {
                return Some((Damage::Log, error.to_string()));
            }
            Err(error) => log::warn!("scrub: {error}"),
            Ok(()) => {}
        }
        let newest = *self.snapshots.list().ok()?.first()?;
        match self.snapshots.scrub(newest, &mut pace) {
            Err(SnapshotError::Corrupt { file, offset, .. }) => {
                Some((Damage::Snapshot, corrupt(file, offset)))
            }
            // A newer snapshot may have replaced it.
            _ => None,
        }
    }
}
