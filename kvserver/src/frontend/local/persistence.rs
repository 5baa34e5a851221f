//! `SAVE` and its relatives. Every write is durable already, so they only make this node take a
//! snapshot, and keep the state that `INFO` shows.

use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Options, Outcome, Parsed, ensure};
use squall_resp::{Frame, error};

use crate::frontend::{Connection, FrontEnd, unix_time};

/// One that runs, and one that waits for it.
const BACKGROUND_SAVES_MAX: usize = 2;

/// Counts a save as in progress at once, and returns the function that performs it.
fn begin_save(front: &FrontEnd) -> impl FnOnce() -> Outcome + use<> {
    let cluster = Arc::clone(&front.cluster);
    let shared = Arc::clone(&front.shared);
    shared.stats.lock().saves_in_progress += 1;
    move || {
        // Read first: the snapshot has at least this revision.
        let revision = cluster.store_stats().revision;
        let result = cluster.save();
        let mut stats = shared.stats.lock();
        stats.saves_in_progress -= 1;
        stats.has_save_failed = result.is_err();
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

/// `BGSAVE [SCHEDULE]`
pub fn bgsave(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut options = Options(&args[1..]);
    options.flag("SCHEDULE");
    options.end()?;
    save_in_background(connection.front)?;
    Ok(Frame::status("Background saving started"))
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
