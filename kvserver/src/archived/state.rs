//! A state that is loaded from an archive's snapshot, and advanced by its log.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::{Path, PathBuf};

use squall_api::limits::SessionLimits;
use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, LogName, Point, SnapshotName, StoredSnapshot};
use squall_client::kvctl::replayer::{Job, Step};
use squall_kvserver_core::state_machine::{
    EncodedBundle, Entry, KvStateMachine, LogPosition, MachineOptions, Proposal, ProposalError,
    SplitResult,
};
use squall_kvserver_core::store;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::Membership;
use squall_raft::core::types::{self, EntryKind, Index, SnapshotMeta};
use squall_raft::snapshot::{SnapshotError, SnapshotOptions, SnapshotReader, SnapshotStore};
use squall_raft::wal::Identity;

use crate::cold_load::{self, Spiller};
use crate::cut::Trail;
use crate::features::LEVEL;

/// Entries per prefetch: enough to overlap cache misses, few enough to stay in the cache.
const PREFETCHED_MAX: usize = 16;

/// A snapshot in a temporary file. Dropping it removes the file.
pub(super) struct Downloaded {
    pub name: SnapshotName,
    file: PathBuf,
}

impl Downloaded {
    pub fn fetch(job: &Job, snapshot: &StoredSnapshot) -> Result<Self, ArchiveError> {
        Self::fetch_to(job.dir, job.archive, snapshot.name, &mut |bytes| {
            (job.progress)(Step::Downloading { bytes, total_bytes: snapshot.bytes });
            Ok(())
        })
    }

    pub fn fetch_to(
        dir: &Path,
        archive: &Archive,
        name: SnapshotName,
        progress: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<Self, ArchiveError> {
        let file = dir.join(format!("downloaded-{}-{}", name.group, name.index));
        let downloaded = Self { name, file };
        let mut out = BufWriter::new(File::create(&downloaded.file)?);
        archive.download(name, &mut out, progress)?;
        out.flush()?;
        Ok(downloaded)
    }

    pub fn open(&self) -> Result<SnapshotReader, ArchiveError> {
        let reader = SnapshotReader::open(&self.file).map_err(|error| self.failure(error))?;
        let SnapshotName { cluster_id, group, index, .. } = self.name;
        if (reader.writer().cluster_id, reader.meta().index) != (owner(cluster_id, group), index) {
            return Err(ArchiveError::damaged(self.name, "it has the content of another object"));
        }
        Ok(reader)
    }

    fn failure(&self, error: SnapshotError) -> ArchiveError {
        match error {
            SnapshotError::Corrupt { reason, .. } => ArchiveError::damaged(self.name, reason),
            error => ArchiveError::Io(error.into()),
        }
    }
}

impl Drop for Downloaded {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.file);
    }
}

/// Returns what a group's files have in the place of the cluster id.
fn owner(cluster_id: u128, group: GroupId) -> [u8; 16] {
    (cluster_id ^ u128::from(u8::from(group))).to_be_bytes()
}

fn is_wrong_content(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

pub(super) struct State {
    pub machine: KvStateMachine,
    /// The last entry that it includes.
    pub last: SnapshotMeta,
    pub trail: Trail,
    cluster_id: u128,
    identity: Identity,
    members: Membership,
}

impl State {
    pub fn load(job: &Job, snapshot: &Downloaded) -> Result<Self, ArchiveError> {
        (job.progress)(Step::Loading);
        let mut reader = snapshot.open()?;
        let (last, identity, members) = (reader.meta(), reader.writer(), reader.members().clone());
        // The order of the keys, which commands such as `SPOP` depend on, follows this key.
        let hash_key =
            if planted(Bug::ReplayWithOtherHashKey) { 0 } else { snapshot.name.cluster_id };
        let options = MachineOptions { hash_key, sessions: SessionLimits::DEFAULT };
        let machine =
            cold_load::load(options, reader.state_file(), &mut reader).map_err(|error| {
                match error {
                    store::SnapshotError::UnknownVersion { found, .. } => {
                        ArchiveError::NewerFormat {
                            object: snapshot.name.to_string(),
                            version: found,
                        }
                    }
                    // The temporary file has failed.
                    store::SnapshotError::Io(error) if !is_wrong_content(&error) => {
                        ArchiveError::Io(error)
                    }
                    error => ArchiveError::damaged(snapshot.name, error),
                }
            })?;
        reader.finish().map_err(|error| snapshot.failure(error))?;
        let trail = Trail::starting_at(last.index, machine.participant());
        let state =
            Self { machine, last, trail, cluster_id: snapshot.name.cluster_id, identity, members };
        state.check_level().map(|()| state)
    }

    #[cfg(test)]
    pub fn empty() -> Self {
        let options = MachineOptions { hash_key: 1, sessions: SessionLimits::DEFAULT };
        Self {
            machine: KvStateMachine::new(options),
            last: SnapshotMeta { index: 0, term: 0 },
            trail: Trail::default(),
            cluster_id: 1,
            identity: Identity { cluster_id: owner(1, GroupId::ROOT), node_id: 1 },
            members: Membership::of_voters([1]),
        }
    }

    /// Returns whether the group has passed its keys to its children.
    pub fn has_split(&self) -> bool {
        self.machine.store().placement().is_sealed()
    }

    /// Takes the states of the children, if a replay has applied the seal.
    pub fn take_children(&mut self) -> Vec<(GroupId, State)> {
        let Some(SplitResult { seal, position, children, .. }) = self.machine.take_split_result()
        else {
            return Vec::new();
        };
        let last = SnapshotMeta { index: position.index, term: position.term };
        let cluster_id = self.cluster_id;
        let child = |(group, machine): (_, KvStateMachine)| {
            let trail = Trail::starting_at(last.index, machine.participant());
            let identity = Identity { cluster_id: owner(cluster_id, group), ..self.identity };
            (
                group,
                State { machine, last, trail, cluster_id, identity, members: seal.members.clone() },
            )
        };
        seal.split
            .children
            .iter()
            .map(|partition| partition.group)
            .zip(children)
            .map(child)
            .collect()
    }

    /// Returns the Unix time of the last write, in milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.unix_ms(self.machine.stored_stats().log_time_ms)
    }

    fn unix_ms(&self, log_time_ms: u64) -> u64 {
        log_time_ms.saturating_add_signed(self.machine.skew_ms().saturating_neg())
    }

    /// Applies the entries of `log` that precede `point`, up to entry `last`. It fails rather than
    /// stop earlier.
    pub fn replay(
        &mut self,
        job: &Job,
        log: &[LogName],
        point: Point,
        last: Index,
    ) -> Result<(), ArchiveError> {
        if self.last.index >= last {
            return Ok(());
        }
        let log = &log[log.partition_point(|name| name.last <= self.last.index)..];
        let log = &log[..log.partition_point(|name| name.after < last)];
        // Damage after the requested time does no harm.
        let mut is_covered = false;
        let mut spiller = Spiller::default();
        let ended = job.archive.read_log(log, |name, object| {
            let missing = ArchiveError::LogMissing(self.last.index + 1..=name.after);
            let object = match if name.after > self.last.index { Err(missing) } else { object } {
                Ok(object) => object,
                Err(error) if is_covered && error.is_damage() => return Break(Ok(())),
                Err(error) => return Break(Err(error)),
            };
            let new = &object.entries[(self.last.index - name.after) as usize..];
            let wanted = &new[..new.partition_point(|entry| entry.index <= last)];
            for entries in wanted.chunks(PREFETCHED_MAX) {
                self.machine.prefetch_entries(entries.iter().map(|entry| &entry.data));
                for entry in entries {
                    let flow = self.apply(name, entry, point);
                    if let Err(error) = spiller.tidy(self.machine.store_mut(), job.dir) {
                        return Break(Err(error.into()));
                    }
                    flow?;
                }
            }
            (job.progress)(Step::Replaying { index: self.last.index, time_ms: self.time_ms() });
            is_covered = matches!(point, Point::At(time_ms) if time_ms <= name.until_ms);
            Continue(())
        });
        match ended {
            Break(result) => result,
            Continue(()) if self.last.index == last => Ok(()),
            Continue(()) => Err(ArchiveError::LogMissing(self.last.index + 1..=last)),
        }
    }

    fn apply(
        &mut self,
        object: &LogName,
        entry: &types::Entry,
        point: Point,
    ) -> ControlFlow<Result<(), ArchiveError>> {
        if entry.kind == EntryKind::Command {
            let time_ms = Proposal::time_ms(&entry.data).map(|log_ms| self.unix_ms(log_ms));
            let requests_max = match point {
                Point::At(at_ms) if time_ms > Some(at_ms) => return Break(Ok(())),
                Point::Before { index, request: Some(nth) } if index == entry.index => {
                    nth.get() - 1
                }
                _ => u32::MAX,
            };
            match self.apply_requests(entry, requests_max) {
                Ok(count) if count <= requests_max && requests_max != u32::MAX => {
                    let reason = format!("the requests of that entry end with {count}");
                    return Break(Err(ArchiveError::Outside { point: point.to_string(), reason }));
                }
                Ok(_) => {}
                Err(ProposalError::UnknownVersion { found }) => {
                    let (object, version) = (format!("entry {}", entry.index), found.into());
                    return Break(Err(ArchiveError::NewerFormat { object, version }));
                }
                Err(error) => return Break(Err(ArchiveError::damaged(object, error))),
            }
        }
        self.last = entry.position();
        self.trail.follow(entry.index, self.machine.participant());
        self.check_level().map_or_else(|error| Break(Err(error)), Continue)
    }

    /// Applies the first requests of an entry, and returns how many it has.
    fn apply_requests(
        &mut self,
        entry: &types::Entry,
        count_max: u32,
    ) -> Result<u32, ProposalError> {
        let position = LogPosition { index: entry.index, term: entry.term };
        let bundle = EncodedBundle::of(&entry.data)?;
        if let Some(bundle) = &bundle {
            self.machine.prefetch_bundle(bundle);
        }
        let single = bundle.is_none().then(|| Entry::decode(&entry.data));
        let mut count = 0;
        for request in bundle.into_iter().flatten().chain(single) {
            let request = request?;
            if count < count_max {
                // An error means that every replica has skipped the request.
                let _ = self.machine.apply_entry(&request, position, None);
                drop(self.machine.take_notifications());
                self.machine.flush_changes(|_| ());
            }
            count += 1;
        }
        Ok(count)
    }

    pub fn check_level(&self) -> Result<(), ArchiveError> {
        let (index, level) = (self.last.index, self.machine.level());
        if level > LEVEL { Err(ArchiveError::NewerLevel { index, level }) } else { Ok(()) }
    }

    /// Writes an ordinary backup into `dir`, and returns its path.
    pub fn write(self, dir: &Path) -> io::Result<PathBuf> {
        let snapshots = SnapshotStore::open(dir, self.identity, SnapshotOptions::default())?;
        let mut out = snapshots.create(self.last, &self.members)?;
        self.machine.view().write_snapshot(&mut out)?;
        Ok(out.finish()?)
    }
}
