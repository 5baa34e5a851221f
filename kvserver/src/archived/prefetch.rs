//! Downloads the snapshots of the next groups while one is replayed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

use squall_archive::StoredSnapshot;
use squall_client::kvctl::replayer::{Job, Step};

use super::state::Downloaded;

/// So many snapshots may be on disk, besides the one in use.
const DOWNLOADS: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Passes `work` a function that returns each of `snapshots` in turn. It returns `None` after a
/// failure, which recurs when the caller downloads the snapshot itself.
pub(super) fn with_prefetch<T>(
    job: &Job,
    snapshots: &[Option<StoredSnapshot>],
    work: impl FnOnce(&mut dyn FnMut() -> Option<Downloaded>) -> T,
) -> T {
    let (archive, dir) = (job.archive, job.dir);
    let (received_bytes, has_ended) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let fetch = move |snapshot: &Option<StoredSnapshot>| {
        let mut counted = 0;
        let progress = &mut |bytes| {
            received_bytes.fetch_add(bytes - std::mem::replace(&mut counted, bytes), Relaxed);
            if has_ended.load(Relaxed) { Err(io::Error::other("not needed")) } else { Ok(()) }
        };
        Downloaded::fetch_to(dir, archive, snapshot.as_ref()?.name, progress).ok()
    };
    let total_bytes = snapshots.iter().flatten().map(|snapshot| snapshot.bytes).sum();
    thread::scope(|scope| {
        let start = |first: usize| {
            let (sender, files) = mpsc::sync_channel(0);
            let mut own = snapshots.iter().skip(first).step_by(DOWNLOADS);
            scope.spawn(move || own.all(|snapshot| sender.send(fetch(snapshot)).is_ok()));
            files
        };
        let downloads = Vec::from_iter((0..DOWNLOADS.min(snapshots.len())).map(start));
        let mut turns = downloads.iter().cycle();
        let result = work(&mut || {
            let files = turns.next()?;
            loop {
                match files.recv_timeout(PROGRESS_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => {}
                    result => return result.ok().flatten(),
                }
                (job.progress)(Step::Downloading {
                    bytes: received_bytes.load(Relaxed),
                    total_bytes,
                });
            }
        });
        has_ended.store(true, Relaxed);
        result
    })
}
