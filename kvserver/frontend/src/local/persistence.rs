//! `SAVE` and its relatives. Every write is durable already, so they only make this node take a
//! snapshot, and keep the state that `INFO` shows.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Options, Outcome, Parsed, ensure};
use squall_resp::{Frame, error};

use crate::{Connection, FrontEnd, unix_time};

/// One that runs, and one that waits for it.
const BACKGROUND_SAVES_MAX: usize = 2;

/// Counts a save as in progress at once, and returns the function that performs it.
fn begin_save(front: &FrontEnd) -> impl FnOnce() -> Outcome + use<> {
    let cluster = front.cluster.clone();
    let shared = Arc::clone(&front.shared);
    let mut stats = shared.stats.lock();
    stats.saves_in_progress += 1;
    stats.saving_since.get_or_insert_with(Instant::now);
    drop(stats);
    move || {
        // Read first: the snapshot has at least this revision.
        let revision = cluster.status.store_stats().revision;
        let started = Instant::now();
        let result = cluster.replication.save();
        let mut stats = shared.stats.lock();
        stats.saves_in_progress -= 1;
        stats.saving_since = (stats.saves_in_progress > 0).then(Instant::now);
        stats.failed_saves = if result.is_err() { stats.failed_saves + 1 } else { 0 };
        stats.last_save_took = Some(started.elapsed());
        stats.counters.saves += 1;
        result.map_err(|cause| error!("ERR {cause}"))?;
        stats.saved_revision = revision;
        Ok(Frame::OK)
    }
}

/// `SAVE`
pub fn save(connection: &mut Connection) -> Outcome {
    let save = begin_save(connection.front);
    save()
}

/// `BGSAVE [SCHEDULE | CANCEL]`
pub fn bgsave(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut options = Options(&args[1..]);
    let cancels = !options.flag("SCHEDULE") && options.flag("CANCEL");
    options.end()?;
    if cancels {
        let is_saving = connection.front.shared.stats.lock().saves_in_progress > 0;
        ensure!(is_saving, "ERR Background saving is currently not in progress or scheduled");
        return Err(Frame::error("ERR a snapshot cannot be cancelled; it delays no command"));
    }
    save_in_background(connection.front)?;
    let progress = if connection.transaction.is_running { "scheduled" } else { "started" };
    Ok(Frame::Status(format!("Background saving {progress}").into()))
}

/// `BGREWRITEAOF`
pub fn bgrewriteaof(connection: &mut Connection) -> Outcome {
    save_in_background(connection.front)?;
    Ok(Frame::status("Background append only file rewriting started"))
}

fn save_in_background(front: &FrontEnd) -> Parsed<()> {
    let saves = front.shared.stats.lock().saves_in_progress;
    ensure!(saves < BACKGROUND_SAVES_MAX, "ERR Background save already in progress");
    let save = begin_save(front);
    // `INFO` shows the result.
    squall_hook::spawn_named("bgsave", move || drop(save()));
    Ok(())
}

/// `LASTSAVE`. The data is durable up to now.
pub fn lastsave() -> Outcome {
    Ok(unix_time().as_secs().into())
}
