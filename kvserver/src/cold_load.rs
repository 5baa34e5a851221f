//! Lets tools outside a node leave values on disk: in the snapshot that they load, and in temporary
//! files. So a restore, an import, an export and a recovery need memory for the keys only.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_kvserver_core::store::{
    ColdFile, ColdRule, ColdSource, SnapshotError, SpillBatch, Store,
};
use squall_raft::snapshot::StateFile;

/// Changed values may take this fraction of the memory, and those that were only read half of it.
const MEMORY_FRACTION: u64 = 5;
/// They may always take this much.
const UNSAVED_BYTES_MIN: u64 = 64 << 20;

struct Snapshot(StateFile);

impl ColdSource for Snapshot {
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
    KvStateMachine::read_cold_snapshot(
        options,
        content,
        ColdRule::WORTHWHILE,
        Arc::new(Snapshot(file)),
    )
}

/// Keeps the values of a store that replays commands within a part of this process's memory.
#[derive(Default)]
pub(crate) struct Spiller {
    /// Determined when it first matters.
    unsaved_bytes_max: Option<u64>,
    /// The temporary file, for writes and for the store.
    file: Option<(File, Arc<ColdFile>)>,
}

impl Spiller {
    /// Appends the oldest changed values to a temporary file in `dir`, if there are many.
    ///
    /// # Errors
    /// The errors of that file, or a command has failed to read its value since the last call.
    pub fn tidy(&mut self, store: &mut Store, dir: &Path) -> io::Result<()> {
        store.take_tier_failure()?;
        let sizes = store.tier_sizes();
        if sizes.unsaved_bytes + sizes.warm_bytes <= UNSAVED_BYTES_MIN {
            return Ok(());
        }
        let share = || (available_bytes().unwrap_or(0) / MEMORY_FRACTION).max(UNSAVED_BYTES_MIN);
        let bytes_max = *self.unsaved_bytes_max.get_or_insert_with(share);
        // A value that alone exceeds the limit may be growing, and would be written for each
        // change.
        let latest = store.large_unsaved().max();
        let kept_bytes = bytes_max + latest.map_or(0, |(_, bytes)| bytes);
        let is_at_rest = |id| latest.is_none_or(|(latest, _)| id != latest);
        loop {
            while store.tidy(bytes_max / 2) {}
            let is_full = store.tier_sizes().unsaved_bytes > kept_bytes;
            match is_full.then(|| store.spill_batch(bytes_max / 4, is_at_rest)).flatten() {
                Some(batch) => self.append(batch, store, dir)?,
                None => return Ok(()),
            }
        }
    }

    fn append(&mut self, batch: SpillBatch, store: &mut Store, dir: &Path) -> io::Result<()> {
        let (mut file, cold_file) = match self.file.take() {
            Some(open) => open,
            None => {
                let file = tempfile::tempfile_in(dir)?;
                (file.try_clone()?, store.cold_file(Arc::new(Spill(file))))
            }
        };
        let offset = file.stream_position()?;
        let mut out = BufWriter::with_capacity(1 << 20, &file);
        let manifest = batch.write(&mut out, offset)?;
        out.flush()?;
        drop(out);
        store.adopt_spill(manifest, cold_file.clone());
        self.file = Some((file, cold_file));
        if offset > 2 * store.bytes() {
            self.rewrite(store, dir)?;
        }
        Ok(())
    }

    /// Copies the values to a new file, once most of the spill is overwritten or deleted.
    fn rewrite(&mut self, store: &mut Store, dir: &Path) -> io::Result<()> {
        let file = tempfile::tempfile_in(dir)?;
        let manifest = store.view().write_with_manifest(&mut &file)?;
        store.adopt_snapshot(manifest, Arc::new(Spill(file)));
        self.file = None;
        Ok(())
    }
}

struct Spill(File);

impl ColdSource for Spill {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let left_bytes = self.0.metadata()?.len().saturating_sub(offset);
        let mut bytes = vec![0; left_bytes.min(length as u64) as usize];
        self.0.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}

/// Returns the memory that the host has available, or a lower limit of the process's cgroups.
fn available_bytes() -> Option<u64> {
    let host = fs::read_to_string("/proc/meminfo").ok()?;
    let kib = host.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let host_bytes = kib.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10;
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limit_files(&groups).into_iter().filter_map(|file| fs::read_to_string(file).ok());
    Some(limits.filter_map(|text| text.trim().parse().ok()).fold(host_bytes, u64::min))
}

/// Returns the files with the limits of the cgroups that `/proc/self/cgroup` lists, and of their
/// parents.
fn limit_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let (mount, names, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group)
            }
            _ => continue,
        };
        for group in Path::new(group).ancestors() {
            files.extend(names.iter().map(|name| format!("{mount}{}", group.join(name).display())));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use squall_api::features::LEVEL;

    use super::*;

    #[test]
    fn limits_of_both_versions_of_cgroups_and_of_their_parents_count() {
        let expected = [
            "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory.max",
            "/sys/fs/cgroup/memory.high",
        ];
        assert_eq!(limit_files("4:memory:/a\n1:cpu:/b\n0::/\n"), expected);
    }

    #[test]
    fn changed_values_beyond_the_limit_move_to_a_file_and_stay_equal() {
        let (mut store, mut plain) = (Store::at_level(1, LEVEL), Store::at_level(1, LEVEL));
        store.enable_tier(ColdRule::WORTHWHILE);
        let mut spiller = Spiller { unsaved_bytes_max: Some(UNSAVED_BYTES_MIN), file: None };
        for write in 0..480_u32 {
            let (key, value) = ((write % 140) as u8, write.to_le_bytes().repeat(1 << 18));
            store.set(&[key], &value, None);
            plain.set(&[key], &value, None);
            spiller.tidy(&mut store, &std::env::temp_dir()).unwrap();
        }
        assert!(store.tier_sizes().cold_bytes >= UNSAVED_BYTES_MIN / 2);
        assert!(store.view().records().eq(plain.view().records()));
    }
}
