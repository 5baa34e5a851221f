//! Loads a snapshot file outside a node, and leaves its values there. So a restore, an export and a
//! recovery need memory for the keys only.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_kvserver_core::store::{ColdRule, ColdSource, SnapshotError};
use squall_raft::snapshot::StateFile;

/// The values that a replay of the log keeps after it has read them.
const WARM_BYTES_MAX: u64 = 64 << 20;
/// A replay keeps this much of changed values. Each spill rewrites the whole state.
const UNSAVED_BYTES_MAX: u64 = 256 << 20;

struct Source(StateFile);

impl ColdSource for Source {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.0.read_at(offset, length)
    }
}

/// `content` reads the state in `file`, which must not change while the result lives.
pub(crate) fn load(
    options: MachineOptions,
    file: StateFile,
    content: &mut dyn Read,
) -> Result<KvStateMachine, SnapshotError> {
    let source = Arc::new(Source(file));
    let mut machine =
        KvStateMachine::read_cold_snapshot(options, content, ColdRule::WORTHWHILE, source)?;
    machine.tidy(WARM_BYTES_MAX);
    Ok(machine)
}

/// Moves the values that a replay has changed to a temporary file in `dir`, if they are many.
pub(crate) fn spill(machine: &mut KvStateMachine, dir: &Path) -> io::Result<()> {
    if machine.store().tier_sizes().unsaved_bytes > UNSAVED_BYTES_MAX {
        let mut file = tempfile::tempfile_in(dir)?;
        let manifest = machine.view().write_with_manifest(&mut file)?;
        machine.adopt_snapshot(manifest, Arc::new(Spill(file)));
    }
    while machine.tidy(WARM_BYTES_MAX) {}
    Ok(())
}

struct Spill(File);

impl ColdSource for Spill {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let left_bytes = self.0.metadata()?.len().saturating_sub(offset);
        let mut bytes = vec![0; left_bytes.min(length as u64) as usize];
        self.0.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}
