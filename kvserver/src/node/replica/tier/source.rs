//! Reads cold values from a replica's snapshot files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::{ColdSource, ColdValue, Fetched, Unreadable};
use squall_raft::snapshot::StateFile;

use crate::node::replica::TierGauges;

/// The reads that one request has in flight.
const READERS_MAX: usize = 32;

pub(super) struct SnapshotSource {
    pub group: GroupId,
    file: StateFile,
    gauges: Arc<TierGauges>,
    is_damaged: AtomicBool,
}

impl SnapshotSource {
    pub fn new(group: GroupId, file: StateFile, gauges: Arc<TierGauges>) -> Self {
        Self { group, file, gauges, is_damaged: AtomicBool::new(false) }
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Relaxed)
    }
}

impl ColdSource for SnapshotSource {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let started = Instant::now();
        self.file.read_at(offset, length).inspect(|_| self.gauges.record_read(started.elapsed()))
    }

    fn read_ahead(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.file.read_at(offset, length)
    }

    fn report_damage(&self, offset: u64, cause: Option<&io::Error>) {
        self.gauges.failed_reads.fetch_add(1, Relaxed);
        if !self.is_damaged.swap(true, Relaxed) {
            let cause = cause.map_or("it does not match its checksum".into(), io::Error::to_string);
            log::error!(
                "cannot read the value at byte {offset} of the state in {}: {cause}. Replace the \
                 disk if it is failing",
                self.file.path().display()
            );
        }
    }
}

/// Reads values at once, in tasks of their own. They stay in memory while the result lives.
///
/// # Blocking
/// Until the disk has delivered all of them.
pub(crate) fn fetch_all(values: &[ColdValue]) -> Result<Vec<Fetched>, Unreadable> {
    let fetch = |values: &[ColdValue]| values.iter().map(ColdValue::fetch).collect();
    let mut shares = values.chunks(values.len().div_ceil(READERS_MAX).max(1));
    let own = shares.next().unwrap_or_default();
    let spawn = |share: Vec<_>| squall_hook::spawn(move || fetch(&share));
    let readers = Vec::from_iter(shares.map(<[_]>::to_vec).map(spawn));
    let mut all: Result<Vec<_>, _> = fetch(own);
    for reader in readers {
        let fetched: Result<Vec<_>, _> = reader.join().unwrap_or(Err(Unreadable));
        all = all.and_then(|mut all| fetched.map(|fetched| all.extend(fetched)).map(|()| all));
    }
    all
}
