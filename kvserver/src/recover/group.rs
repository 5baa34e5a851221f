//! Rebuilds the state of one group from its snapshot, or from its parent's seal, and its log.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use squall_api::limits::SessionLimits;
use squall_api::partitions::{GroupId, Partition};
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_core::state_machine::{
    Entry, KvStateMachine, LogPosition, MachineOptions, SplitResult,
};
use squall_kvserver_core::store::{ColdRule, Placement};
use squall_raft::RaftError;
use squall_raft::core::Membership;
use squall_raft::core::types::{self, EntryKind, Index, NodeId, SnapshotMeta};
use squall_raft::group::{Replay, StoppedMember};
use squall_raft::snapshot::SnapshotReader;
use squall_raft::wal::{Identity, WalError};

use super::transactions::Implied;
use super::{Announce, Omissions, Place, RecoverError, at};
use crate::backup::BackupError;
use crate::cold_load::Spiller;
use crate::cut::{End, Trail};
use crate::features::LEVEL;
use crate::node::{self, files};

/// The commands of an entry, and the bytes of a key, that its description shows.
const SHOWN_CALLS_MAX: usize = 3;
const SHOWN_KEY_BYTES_MAX: usize = 48;

/// A group's files on a stopped node.
pub(super) struct StoppedGroup {
    group: GroupId,
    member: StoppedMember,
}

/// The rebuilt state of a group, in memory.
pub(super) struct Replayed {
    pub machine: KvStateMachine,
    /// The result of its seal, if the replay has applied that.
    split_result: Option<SplitResult>,
    pub report: RecoveredGroup,
}

/// What the rebuilt state of a group has and lacks.
pub struct RecoveredGroup {
    /// The survivor whose files have given it.
    pub node: NodeId,
    pub(super) placement: Placement,
    /// Its snapshot; `None` in a dry run, and for a parent that has passed its keys on.
    pub(super) file: Option<PathBuf>,
    pub keys: u64,
    /// The Unix time of the last entry in milliseconds; 0 if there was no write.
    pub time_ms: u64,
    /// The first entry that it lacks, although the log has it; an ancestor's counts as the seal.
    omitted: Option<Index>,
    /// The last entry that the state includes.
    pub last: SnapshotMeta,
    /// The last entry of the log.
    pub end: SnapshotMeta,
    /// The last entry that the node has recorded as committed.
    pub committed: Index,
    /// The entries of [`Omissions::skip`], each with a description.
    pub skipped: Vec<(Place, String)>,
    /// The files that could not be read in full.
    pub damage: Vec<String>,
    /// As `time_ms`, of the last entry that is known to be committed. The time of a later
    /// one proves nothing: a deposed leader may have written it.
    pub committed_time_ms: u64,
    trail: Trail,
    /// What its omissions mean for the other groups.
    pub(super) implied: Implied,
}

impl StoppedGroup {
    /// Reads the log, and keeps the node from starting.
    pub fn open(node_dir: &Path, group: GroupId) -> Result<Self, RecoverError> {
        let dir = files::group_dir(node_dir, group);
        if node::is_diverged(&dir).map_err(at("list", dir.clone()))? {
            return Err(RecoverError::Diverged(dir));
        }
        match StoppedMember::read_tail(&dir) {
            Ok(member) => Ok(Self { group, member }),
            Err(RaftError::Log(WalError::Locked { .. })) => Err(RecoverError::Running(dir)),
            Err(error) if group.is_root() => Err(RecoverError::Unreadable(error)),
            Err(source) => Err(RecoverError::UnreadableGroup { group, source }),
        }
    }

    pub fn identity(&self) -> Identity {
        self.member.identity()
    }

    /// Returns the last entry, if the group has a snapshot or any entries.
    pub fn end(&self) -> Option<SnapshotMeta> {
        match self.member.replays().next() {
            Some(Replay { start, entries, .. }) => {
                Some(entries.last().map_or(start, types::Entry::position))
            }
            None => self.member.last_entry(),
        }
    }

    /// Returns the members at the end of the log.
    pub fn members(&self) -> Option<Membership> {
        let Replay { start, snapshot, entries, .. } = self.member.replays().next()?;
        let recent = entries.iter().rfind(|entry| entry.kind == EntryKind::Members);
        match recent.or(self.member.old_configuration_after(start.index)) {
            Some(entry) => Membership::decode(&entry.data),
            None => Some(SnapshotReader::open(snapshot?).ok()?.members().clone()),
        }
    }

    fn committed(&self) -> Index {
        self.member.committed()
    }

    /// Rebuilds the state. `inherited` is the one that the parent's seal has given the group. It
    /// stays if no replay can begin, for the files of another node. Values that exceed the memory
    /// go to a temporary file in `spill_dir`.
    pub fn replay(
        &self,
        cluster_id: u128,
        inherited: &mut Option<Replayed>,
        (omissions, implied): (&Omissions, &Implied),
        announce: &mut Option<Announce>,
        spill_dir: &Path,
    ) -> Result<Replayed, RecoverError> {
        let group = self.group;
        let omitted = || omissions.places().filter(|place| place.group == group);
        let is_own = |place: &&Place| place.group == group;
        let first_implied = implied.from.iter().chain(&implied.replayed).filter(is_own).min();
        let first = omitted().chain(first_implied.copied()).min();
        let (mut state, entries) = self.load(cluster_id, inherited, first)?;
        let last = state.report.end.index;
        if let Some(place) = omitted().find(|place| place.index > last) {
            return Err(RecoverError::NoSuchEntry { place: place.entry(), last });
        }
        let end = omissions.from.iter().chain(&implied.from).filter(is_own).min();
        let (mut skipped_requests, mut spiller) = (BTreeSet::new(), Spiller::default());
        for stored in self
            .member
            .old_entries_after(state.report.last.index)
            .chain(entries.iter().cloned().map(Ok))
        {
            let stored = stored
                .map_err(|error| RecoverError::UnreadableGroup { group, source: error.into() })?;
            let index = stored.index;
            if let Some(end) = end.filter(|end| index >= end.index) {
                if omissions.from.contains(end) {
                    let requests = Entry::decode_all(&stored.data).unwrap_or_default();
                    state.report.implied.stop_before(&requests);
                }
                break;
            }
            spiller
                .tidy(state.machine.store_mut(), spill_dir)
                .map_err(|error| at("write to", spill_dir.into())(error))?;
            state.report.last = stored.position();
            if stored.kind != EntryKind::Command {
                continue;
            }
            let whole = Place { group, index, request: None };
            let mut requests = match Entry::decode_all(&stored.data) {
                Ok(requests) => requests,
                Err(source) if omissions.skip.contains(&whole) => {
                    state.report.skipped.push((whole, source.to_string()));
                    continue;
                }
                Err(source) => return Err(RecoverError::Malformed { place: whole, source }),
            };
            let is_bundle = requests.len() > 1;
            for entry in &mut requests {
                let part = Place { group, index, request: NonZeroU32::new(entry.position + 1) };
                let place = if is_bundle { part } else { whole };
                let is_named = omissions.skip.contains(&whole) || omissions.skip.contains(&part);
                let request = &mut entry.proposal;
                if let Some(step) = request.commands.step() {
                    // The step itself stays: later ones rely on it.
                    let is_skipped = |(attempt, _)| is_named || implied.skipped.contains(&attempt);
                    if step.piece().is_some_and(is_skipped) {
                        state.report.skipped.push((place, describe(&request.commands)));
                        state.report.implied.skip(step, &mut request.commands);
                    } else if let Some(announce) = announce {
                        announce(place, &describe(&request.commands));
                    }
                } else if is_named
                    || request.session.is_some_and(|id| skipped_requests.contains(&id))
                {
                    // The rest of the entry stays: later entries rely on its time and level.
                    // So does a request that opens a session, which later writes need.
                    let has_commands = !request.commands.calls.is_empty();
                    skipped_requests.extend(request.session.take_if(|_| has_commands));
                    state
                        .report
                        .skipped
                        .push((place, describe(&std::mem::take(&mut request.commands))));
                } else if let Some(announce) = announce {
                    announce(place, &describe(&request.commands));
                }
                state.apply(entry)?;
            }
            let count = requests.len();
            let is_absent = |place: &&Place| {
                place.entry() == whole
                    && place.request.is_some_and(|nth| nth.get() as usize > count)
            };
            if let Some(&place) = omissions.skip.iter().find(is_absent) {
                return Err(RecoverError::NoSuchRequest { place, count });
            }
            if index <= self.committed() {
                state.report.committed_time_ms = state.time_ms();
            }
        }
        Ok(state)
    }

    /// Loads the newest intact state before entry `omitted`, and returns the entries after it.
    fn load(
        &self,
        cluster_id: u128,
        inherited: &mut Option<Replayed>,
        omitted: Option<Place>,
    ) -> Result<(Replayed, &[types::Entry]), RecoverError> {
        let options = MachineOptions { hash_key: cluster_id, sessions: SessionLimits::DEFAULT };
        let mut damage = Vec::from_iter(self.member.damage().map(|error| match error {
            // That error's advice is for a node whose cluster still runs.
            WalError::Corrupt { file, offset, .. } => {
                format!("{} is damaged at byte {offset}", file.display())
            }
            error => error.to_string(),
        }));
        // The group's own snapshots have what an ancestor leaves out.
        let of_ancestor = inherited.as_ref().and_then(|state| state.report.omitted);
        let first_omitted = of_ancestor.or(omitted.map(|place| place.index));
        let mut failure = RecoverError::NoState;
        let mut loaded = None;
        // Only the root begins with an empty state.
        let is_usable = |replay: &Replay| replay.snapshot.is_some() || self.group.is_root();
        for Replay { start, snapshot, entries, .. } in self.member.replays().filter(is_usable) {
            if let Some(index) = first_omitted.filter(|index| *index <= start.index) {
                failure =
                    RecoverError::Compacted(Place { group: self.group, index, request: None });
                continue;
            }
            let empty = || Ok(KvStateMachine::with_tier(options, ColdRule::WORTHWHILE));
            match snapshot.map_or_else(empty, |file| read(file, options)) {
                Ok(machine) => {
                    loaded =
                        Some((Replayed::new(self.identity().node_id, machine, start), entries));
                    break;
                }
                Err(error) if error.is_damage() => {
                    damage.push(error.to_string());
                    failure = error.into();
                }
                Err(error) => return Err(error.into()),
            }
        }
        let from_seal = || {
            let entries = self.member.entries_after(inherited.as_ref()?.report.last)?;
            Some((inherited.take()?, entries))
        };
        let (mut state, entries) = loaded.or_else(from_seal).ok_or(failure)?;
        if let Some(place) = omitted.filter(|place| place.index <= state.report.last.index) {
            return Err(RecoverError::Compacted(place.entry()));
        }
        state.report.node = self.identity().node_id;
        state.report.end = self.end().unwrap_or(state.report.last);
        state.report.committed = state.report.committed.max(self.committed());
        (state.report.damage, state.report.omitted) = (damage, first_omitted);
        state.check_level().map(|()| (state, entries))
    }
}

impl Replayed {
    fn new(node: NodeId, machine: KvStateMachine, last: SnapshotMeta) -> Self {
        let report = RecoveredGroup {
            node,
            placement: machine.store().placement().clone(),
            file: None,
            keys: 0,
            time_ms: 0,
            omitted: None,
            last,
            end: last,
            committed: last.index,
            skipped: Vec::new(),
            damage: Vec::new(),
            committed_time_ms: 0,
            trail: Trail::starting_at(last.index, machine.participant()),
            implied: Implied::default(),
        };
        let mut state = Self { machine, split_result: None, report };
        state.report.committed_time_ms = state.time_ms();
        state
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), RecoverError> {
        let position = LogPosition { index: self.report.last.index, term: self.report.last.term };
        // An error means that every replica has skipped the entry.
        let _ = self.machine.apply_entry(entry, position, None);
        let failure = self.machine.store().take_tier_failure();
        failure
            .map_err(|error| RaftError::Apply { index: position.index, source: error.into() })
            .map_err(RecoverError::Unreadable)?;
        drop(self.machine.take_notifications());
        self.machine.take_changes().for_each(drop);
        self.report.trail.follow(position.index, self.machine.participant());
        if let Some(split_result) = self.machine.take_split_result() {
            self.split_result = Some(split_result);
        }
        self.check_level()
    }

    fn check_level(&self) -> Result<(), RecoverError> {
        let level = self.machine.level();
        if level > LEVEL { Err(RecoverError::NewerLevel(level)) } else { Ok(()) }
    }

    /// Takes the states that its seal has created, if the replay has applied that.
    pub fn take_children(&mut self) -> Vec<Self> {
        let Some(SplitResult { position, children, .. }) = self.split_result.take() else {
            return Vec::new();
        };
        let seal = SnapshotMeta { index: position.index, term: position.term };
        let parent = &self.report;
        let child = |machine| {
            let mut child = Self::new(parent.node, machine, seal);
            let own = &mut child.report;
            own.omitted = parent.omitted.filter(|index| *index <= seal.index).map(|_| seal.index);
            own.committed_time_ms = own.committed_time_ms.min(parent.committed_time_ms);
            child
        };
        children.into_iter().map(child).collect()
    }

    pub fn partition(&self) -> Partition {
        self.machine.store().placement().partition
    }

    /// Frees the state, and completes its report.
    pub fn finish(self, file: Option<PathBuf>) -> RecoveredGroup {
        let placement = self.machine.store().placement().clone();
        let (keys, time_ms) = (self.machine.stats(0).keys, self.time_ms());
        RecoveredGroup { placement, file, keys, time_ms, ..self.report }
    }

    fn time_ms(&self) -> u64 {
        self.machine
            .stats(0)
            .log_time_ms
            .saturating_add_signed(self.machine.skew_ms().saturating_neg())
    }
}

impl RecoveredGroup {
    pub(super) fn take_end(&mut self) -> End {
        let trail = std::mem::take(&mut self.trail);
        End { placement: self.placement.clone(), last: self.last, trail }
    }

    /// Whether the operator has left out any of its entries, or of its ancestors'.
    pub(super) fn has_omissions(&self) -> bool {
        self.omitted.is_some()
    }

    /// Returns the group with the keys that it has at the end.
    pub fn partition(&self) -> Partition {
        self.placement.partition
    }
}

fn read(file: &Path, options: MachineOptions) -> Result<KvStateMachine, BackupError> {
    let mut reader = SnapshotReader::open(file)?;
    let machine = crate::cold_load::load(options, reader.state_file(), &mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    reader.finish()?;
    Ok(machine)
}

/// Names the first commands and their keys. Other arguments may be secrets, and are not shown.
fn describe(batch: &Batch) -> String {
    let mut calls =
        batch.all_calls().filter(|call| !call.spec.has(flag::TRANSACTION | flag::ACROSS));
    let show = |call: &Call| {
        let mut text = call.origin().name.to_uppercase();
        if let Some(key) = call.keys().next() {
            let _ = write!(text, " {}", key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii());
        }
        text
    };
    let shown = calls.by_ref().take(SHOWN_CALLS_MAX).map(show).collect::<Vec<_>>().join(", ");
    match calls.count() {
        0 if shown.is_empty() => "no command".into(),
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
