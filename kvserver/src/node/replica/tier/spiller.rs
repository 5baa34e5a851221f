//! Moves one replica's changed values to its spill file. The applier chooses each batch, and a task
//! writes it meanwhile.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use squall_hook::{JoinHandle, spawn_named};
use squall_kvserver_core::store::{ColdFile, Manifest, SpillBatch, Store};
use squall_raft::group::DiskSpace;
use squall_raft::snapshot::SpillWriter;

use super::{FileSource, Tier};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Where a replica spills, and where it reports a full disk.
#[derive(Clone, Default)]
pub(crate) struct SpillPlace {
    pub dir: PathBuf,
    pub disk_space: Arc<DiskSpace>,
}

struct OpenSpill {
    writer: SpillWriter,
    file: Arc<ColdFile>,
}

/// A batch that a task writes.
struct Writing {
    task: JoinHandle<(OpenSpill, io::Result<Manifest>)>,
    /// The size of the file before the batch.
    start_bytes: u64,
    /// A snapshot has begun since, so the file gets no further batch.
    is_last: bool,
}

pub(super) struct Spiller {
    tier: Arc<Tier>,
    place: SpillPlace,
    /// The file for the next batch. Invariant: absent while `writing`.
    open: Option<OpenSpill>,
    writing: Option<Writing>,
    /// When the last batch has failed, if it has.
    failed_at: Option<Instant>,
    /// The total of all batches.
    pub spilled_bytes: u64,
}

impl Spiller {
    pub fn new(tier: Arc<Tier>, place: SpillPlace) -> Self {
        Self { tier, place, open: None, writing: None, failed_at: None, spilled_bytes: 0 }
    }

    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub fn has_failed(&self) -> bool {
        self.failed_at.is_some()
    }

    pub fn is_ready(&self) -> bool {
        !self.is_writing() && self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
    }

    /// Lets the next batch begin a new file, because a snapshot takes over the present one.
    pub fn end_file(&mut self) {
        self.open = None;
        self.writing.iter_mut().for_each(|writing| writing.is_last = true);
    }

    /// Forgets file and batch, because the store no longer has their records.
    pub fn abandon(&mut self) {
        (self.open, self.writing) = (None, None);
    }

    /// Begins to write a batch. A new file is added to `files`.
    pub fn start(&mut self, batch: SpillBatch, store: &Store, files: &mut Vec<Weak<FileSource>>) {
        debug_assert!(!self.is_writing());
        let mut open = match self.open.take().map_or_else(|| self.create(store, files), Ok) {
            Ok(open) => open,
            Err(error) => return self.fail(&error),
        };
        let start_bytes = open.writer.size_bytes();
        let task = spawn_named("spill", move || {
            let result = open.writer.append(|out, offset| batch.write(out, offset));
            (open, result)
        });
        self.writing = Some(Writing { task, start_bytes, is_last: false });
    }

    fn create(&self, store: &Store, files: &mut Vec<Weak<FileSource>>) -> io::Result<OpenSpill> {
        let number = self.tier.spill_files.fetch_add(1, Relaxed);
        let (writer, reader) = SpillWriter::create(&self.place.dir, number)?;
        let source = self.tier.open(reader);
        files.push(Arc::downgrade(&source));
        Ok(OpenSpill { writer, file: store.cold_file(source) })
    }

    /// Passes the batch to the store if it is written.
    pub fn poll(&mut self, store: &mut Store) {
        if self.writing.as_ref().is_some_and(|writing| writing.task.is_finished()) {
            self.finish(store);
        }
    }

    /// Waits for the batch, and passes it to the store.
    pub fn finish(&mut self, store: &mut Store) {
        let Some(Writing { task, start_bytes, is_last }) = self.writing.take() else { return };
        let Ok((open, result)) = task.join() else {
            return self.fail(&io::Error::other("its task has panicked"));
        };
        match result {
            Ok(manifest) => {
                let bytes = open.writer.size_bytes() - start_bytes;
                self.spilled_bytes += bytes;
                self.tier.gauges.spilled_bytes.fetch_add(bytes, Relaxed);
                store.adopt_spill(manifest, open.file.clone());
                self.forget_failure();
            }
            Err(error) => self.fail(&error),
        }
        self.open = (!is_last).then_some(open);
    }

    /// Follows a success, or the end of the need to spill.
    pub fn forget_failure(&mut self) {
        if self.failed_at.take().is_some() {
            self.place.disk_space.set_spills(false);
        }
    }

    fn fail(&mut self, error: &io::Error) {
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        self.place.disk_space.set_spills(is_full);
        if self.failed_at.replace(Instant::now()).is_none() && !is_full {
            log::error!("cannot write changed values to {}: {error}", self.place.dir.display());
        }
    }
}
