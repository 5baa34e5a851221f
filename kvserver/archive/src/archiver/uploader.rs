//! The queue of log objects, and the task that stores them. The queue bridges an outage of the
//! bucket. When it is full the follower waits, and the nodes keep their log as long as they would.

use std::io::Write;
use std::sync::PoisonError;

use squall_api::partitions::GroupId;
use squall_raft_core::bugs::{Bug, planted};

use super::{Archiver, Phase, RETRY_PAUSE, State, Work};
use crate::ArchiveError;
use crate::name::LogName;

/// The size of the queue, after compression.
const QUEUED_BYTES_MAX: usize = 24 << 20;
/// The limit for a partition's queue is lower, because there may be many partitions.
const PARTITION_QUEUED_BYTES_MAX: usize = 4 << 20;

/// A log object in its envelope.
pub(super) struct Queued {
    name: LogName,
    content: Box<[u8]>,
}

impl State {
    pub(super) fn add_log(&mut self, name: LogName, bytes: u64) {
        self.catalog.add_log(name, bytes);
        if let Some(stored) = &mut self.stored_meanwhile {
            stored.push((name, bytes));
        }
    }

    pub(super) fn has_room_for(&self, group: GroupId, bytes: usize) -> bool {
        let bytes_max = if group.is_root() { QUEUED_BYTES_MAX } else { PARTITION_QUEUED_BYTES_MAX };
        self.queued_bytes == 0 || self.queued_bytes + bytes <= bytes_max
    }

    pub(super) fn enqueue(&mut self, name: LogName, content: Box<[u8]>) {
        if self.queue.back().is_some_and(|earlier| name.replaces(&earlier.name))
            && let Some(mark) = self.queue.pop_back()
        {
            self.queued_bytes -= mark.content.len();
        }
        self.queued_bytes += content.len();
        self.queue.push_back(Queued { name, content });
    }
}

impl Archiver {
    /// Stores log objects until [`Archiver::follow_log`] has ended, and none is left.
    ///
    /// # Blocking
    /// Until then. It repeats a failed upload without limit.
    pub fn upload_log(&self) {
        // An idle cluster gets a mark in each interval, of which only the newest stays.
        let mut previous = self.resumed.map(|header| header.name);
        while let Some(object) = self.dequeue() {
            loop {
                let result = self.put(&object);
                self.record(Work::Upload, &result);
                if result.is_ok() || planted(Bug::FailedUploadSkipped) {
                    break;
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            self.update(|state| {
                state.queued_bytes -= object.content.len();
                state.add_log(object.name, object.content.len() as u64);
            });
            if let Some(mark) = previous.replace(object.name)
                && object.name.replaces(&mark)
                && let Err(error) = self.archive.bucket.delete(&mark.to_string())
            {
                log::debug!("cannot delete an outdated idle mark from the archive: {error}");
            }
        }
    }

    fn dequeue(&self) -> Option<Queued> {
        let is_idle = |state: &mut State| state.queue.is_empty() && state.phase != Phase::Draining;
        let waited = self.changed.wait_while(self.state(), is_idle);
        waited.unwrap_or_else(PoisonError::into_inner).queue.pop_front()
    }

    fn put(&self, Queued { name, content }: &Queued) -> Result<(), ArchiveError> {
        self.splits.store(&self.archive, self.cluster_id)?;
        let mut upload = self.archive.bucket.create(&name.to_string(), content.len() as u64)?;
        upload.write_all(content)?;
        Ok(upload.finish()?)
    }
}
