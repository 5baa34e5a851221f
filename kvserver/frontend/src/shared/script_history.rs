//! Remembers which scripts of this node's clients have written, so that the others can run as
//! reads. A wrong guess costs only time, so a checksum identifies a script, and each worker
//! has its own history.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use squall_kvserver_core::command::{Call, flag};

use super::per_worker::PerWorker;

/// A longer history starts again.
const SCRIPTS_MAX: usize = 50_000;

/// Has the scripts by a checksum of their text, digest or name.
#[derive(Default)]
pub(crate) struct ScriptHistory(PerWorker<Mutex<BTreeMap<u32, Known>>>);

#[derive(Clone, Copy, Default)]
struct Known {
    has_written: bool,
}

impl ScriptHistory {
    /// Returns whether to try a script as a read, and records a text that is new.
    pub fn is_worth_a_try(&self, script: &Call) -> bool {
        if script.spec.has(flag::READONLY) {
            return true;
        }
        let checksum = checksum(script);
        let mut history = self.0.own().lock();
        match history.get(&checksum) {
            Some(known) => !known.has_written,
            // The first `EVAL` of a text loads it, which needs the log anyway.
            None if script.spec.has(flag::SCRIPT_TEXT) => {
                entry(&mut history, checksum);
                false
            }
            None => true,
        }
    }

    pub fn record_write(&self, script: &Call) {
        let checksum = checksum(script);
        entry(&mut self.0.own().lock(), checksum).has_written = true;
    }
}

fn checksum(script: &Call) -> u32 {
    crc32c::crc32c(&script.args[1])
}

/// Returns the entry of a script, which it adds if necessary.
fn entry(history: &mut BTreeMap<u32, Known>, checksum: u32) -> &mut Known {
    if history.len() >= SCRIPTS_MAX {
        history.clear();
    }
    history.entry(checksum).or_default()
}
