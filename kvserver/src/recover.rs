//! Makes a new cluster from the directory of a stopped node. `kvserver recover` calls it.
//!
//! The node's snapshot and log become a backup, and [`crate::backup`] restores that. So the result
//! is a restored cluster in every respect, and the old nodes cannot join it. This file never writes
//! to the old directory, which may be the only copy.
//!
//! The whole log is applied, as it would be if the node had won an election: a follower learns of
//! a commit only after the client does.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::fs::{self, File};
use std::io;
use std::num::{NonZeroU32, ParseIntError};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use squall_api::limits::SessionLimits;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::state_machine::{
    Entry, KvStateMachine, LogPosition, MachineOptions, ProposalError,
};
use squall_raft::RaftError;
use squall_raft::core::Membership;
use squall_raft::core::types::{self, EntryKind, Index, NodeId, SnapshotMeta};
use squall_raft::group::{Replay, StoppedMember};
use squall_raft::snapshot::{SnapshotOptions, SnapshotReader, SnapshotStore};
use squall_raft::wal::{Identity, WalError};

use crate::backup::{self, BackupError};
use crate::config::{ClusterConfig, data_dir};
use crate::features::LEVEL;
use crate::node;

/// The backup that a recovery leaves in the new data directory, for the nodes on other hosts.
pub const BACKUP_NAME: &str = "recovered.snap";

/// The commands of an entry, and the bytes of a key, that its description shows.
const SHOWN_CALLS_MAX: usize = 3;
const SHOWN_KEY_BYTES_MAX: usize = 48;

/// Why a recovery failed. The old directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{} has no log; name a node's own directory, such as node-1", .0.display())]
    NotANode(PathBuf),
    #[error("the node of {} is running; stop it first", .0.display())]
    Running(PathBuf),
    #[error("the data in {} differ from those of the majority; use another node", .0.display())]
    Diverged(PathBuf),
    #[error(
        "{0}; use another node, or give a file in its snapshots/ to `kvctl snapshot restore`, \
         which loses the writes after that snapshot"
    )]
    Unreadable(RaftError),
    #[error("the node has no intact snapshot that its log continues; use another node or a backup")]
    NoState,
    #[error("entry {0} is already part of the node's snapshots; use another node or a backup")]
    Compacted(Index),
    #[error("the log ends with entry {last}, so there is no entry {index} to leave out")]
    NoSuchEntry { index: Index, last: Index },
    #[error("there is no {place} to leave out: the requests of that entry end with {count}")]
    NoSuchRequest { place: Place, count: usize },
    #[error("entry {index}: {source}; use the release that wrote it, or leave it out")]
    Malformed { index: Index, source: ProposalError },
    #[error("the data have feature level {0}, and this release has {LEVEL}; use a newer one")]
    NewerLevel(u32),
    #[error(
        "the new cluster needs an id of its own, so that it rejects the old nodes; put \
         cluster_id={0:032x} into the configuration file of every new node"
    )]
    NeedsId(u128),
    #[error("{} is never overwritten; move it, or use another --data-dir", .0.display())]
    Occupied(PathBuf),
    #[error("cannot draw a cluster id: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// An entry of the log, written `7`, or one of the requests that share it, written `7.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub index: Index,
    pub request: Option<NonZeroU32>,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.index)?;
        self.request.map_or(Ok(()), |request| write!(f, ".{request}"))
    }
}

impl FromStr for Place {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        match text.split_once('.') {
            Some((index, nth)) => Ok(Self { index: index.parse()?, request: Some(nth.parse()?) }),
            None => Ok(Self { index: text.parse()?, request: None }),
        }
    }
}

/// The entries that a recovery leaves out.
#[derive(Default)]
pub struct Omissions {
    /// These entries, and later attempts of their requests.
    pub skip: BTreeSet<Place>,
    /// This entry and all after it.
    pub from: Option<Index>,
}

/// Where a recovery creates nodes.
pub struct Target<'a> {
    pub config: &'a ClusterConfig,
    pub nodes: &'a [NodeId],
    pub data: &'a Path,
}

impl Target<'_> {
    /// Lists the directories that [`Recovered::install`] writes.
    pub fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.nodes.iter().map(|id| data_dir(self.data, *id)).chain([self.work_dir()])
    }

    fn work_dir(&self) -> PathBuf {
        self.data.join(format!("recover-{}.tmp", std::process::id()))
    }
}

/// A stopped node.
pub struct Survivor(StoppedMember);

/// Receives the place and a description of a request.
pub type Announce<'a> = &'a mut dyn FnMut(Place, &str);

/// The rebuilt state, and what it lacks.
pub struct Recovered {
    machine: KvStateMachine,
    identity: Identity,
    /// The last entry that the state includes.
    pub last: SnapshotMeta,
    /// The entries of [`Omissions::skip`], each with a description.
    pub skipped: Vec<(Place, String)>,
    /// The files that could not be read in full.
    pub damage: Vec<String>,
    /// As [`Recovered::time_ms`], of the last entry that is known to be committed. The time of a
    /// later one proves nothing: a deposed leader may have written it.
    pub committed_time_ms: u64,
}

impl Survivor {
    /// Reads the log in a node's directory, and keeps the node from starting.
    pub fn open(dir: &Path) -> Result<Self, RecoverError> {
        if !dir.join("wal").try_exists().unwrap_or(true) {
            return Err(RecoverError::NotANode(dir.to_owned()));
        }
        if node::is_diverged(dir).map_err(at("list", dir.to_owned()))? {
            return Err(RecoverError::Diverged(dir.to_owned()));
        }
        StoppedMember::read(dir).map(Self).map_err(|error| match error {
            RaftError::Log(WalError::Locked { .. }) => RecoverError::Running(dir.to_owned()),
            error => RecoverError::Unreadable(error),
        })
    }

    pub fn identity(&self) -> Identity {
        self.0.identity()
    }

    /// Returns the last entry. The node with the highest term, then index, has the most writes.
    pub fn last(&self) -> Result<SnapshotMeta, RecoverError> {
        let Replay { start, entries, .. } = self.0.replays().next().ok_or(RecoverError::NoState)?;
        Ok(entries.last().map_or(start, types::Entry::position))
    }

    /// Returns the last entry that the node has recorded as committed.
    pub fn committed(&self) -> Index {
        self.0.committed()
    }

    /// Fails if [`Recovered::install`] would. A replay can take minutes, so call this first.
    pub fn check(&self, target: &Target) -> Result<(), RecoverError> {
        let settings = &target.config.settings;
        // Nodes replace a derived id by that of any old node that responds.
        if settings.cluster_id_is_derived || settings.cluster_id == cluster_id(self.identity()) {
            let mut proposal = [0; 16];
            getrandom::fill(&mut proposal).map_err(RecoverError::Random)?;
            return Err(RecoverError::NeedsId(u128::from_be_bytes(proposal)));
        }
        let is_used = |path: &PathBuf| {
            path.is_file() || path.read_dir().is_ok_and(|mut entries| entries.next().is_some())
        };
        let dirs = target.nodes.iter().map(|id| data_dir(target.data, *id));
        let used = dirs.chain([target.data.join(BACKUP_NAME)]).find(is_used);
        used.map_or(Ok(()), |path| Err(RecoverError::Occupied(path)))
    }

    /// Rebuilds the state. Calls `announce` before each entry runs, since it may end the process.
    /// Scripts need a stack of twice [`squall_script::STACK_BYTES_MIN`].
    pub fn replay(
        &self,
        omissions: &Omissions,
        mut announce: Option<Announce>,
    ) -> Result<Recovered, RecoverError> {
        let last = self.last()?.index;
        let omitted = || omissions.skip.iter().map(|place| place.index).chain(omissions.from);
        if let Some(index) = omitted().find(|index| *index > last) {
            return Err(RecoverError::NoSuchEntry { index, last });
        }
        let (mut state, entries) = self.load(omitted().min())?;
        let is_wanted = |entry: &&types::Entry| omissions.from.is_none_or(|end| entry.index < end);
        let mut skipped_requests = BTreeSet::new();
        state.committed_time_ms = state.time_ms();
        for stored in entries.iter().take_while(is_wanted) {
            let index = stored.index;
            state.last = stored.position();
            if stored.kind != EntryKind::Command {
                continue;
            }
            let whole = Place { index, request: None };
            let mut requests = match Entry::decode_all(&stored.data) {
                Ok(requests) => requests,
                Err(source) if omissions.skip.contains(&whole) => {
                    state.skipped.push((whole, source.to_string()));
                    continue;
                }
                Err(source) => return Err(RecoverError::Malformed { index, source }),
            };
            let is_bundle = requests.len() > 1;
            for entry in &mut requests {
                let part = Place { index, request: NonZeroU32::new(entry.position + 1) };
                let place = if is_bundle { part } else { whole };
                let is_named = omissions.skip.contains(&whole) || omissions.skip.contains(&part);
                let request = &mut entry.proposal;
                if is_named || request.session.is_some_and(|id| skipped_requests.contains(&id)) {
                    // The rest of the entry stays: later entries rely on its time and level.
                    // So does a request that opens a session, which later writes need.
                    let has_commands = !request.commands.calls.is_empty();
                    skipped_requests.extend(request.session.take_if(|_| has_commands));
                    state.skipped.push((place, describe(&std::mem::take(&mut request.commands))));
                } else if let Some(announce) = &mut announce {
                    announce(place, &describe(&request.commands));
                }
                state.apply(entry)?;
            }
            let count = requests.len();
            let is_absent = |place: &&Place| {
                place.index == index && place.request.is_some_and(|nth| nth.get() as usize > count)
            };
            if let Some(&place) = omissions.skip.iter().find(is_absent) {
                return Err(RecoverError::NoSuchRequest { place, count });
            }
            if index <= self.committed() {
                state.committed_time_ms = state.time_ms();
            }
        }
        Ok(state)
    }

    /// Loads the newest intact snapshot before entry `omitted`, and returns the entries after it.
    fn load(&self, omitted: Option<Index>) -> Result<(Recovered, &[types::Entry]), RecoverError> {
        let identity = self.identity();
        let options =
            MachineOptions { hash_key: cluster_id(identity), sessions: SessionLimits::DEFAULT };
        let mut damage = Vec::from_iter(self.0.damage().map(|error| match error {
            // That error's advice is for a node whose cluster still runs.
            WalError::Corrupt { file, offset, .. } => {
                format!("{} is damaged at byte {offset}", file.display())
            }
            error => error.to_string(),
        }));
        let mut failure = RecoverError::NoState;
        for Replay { start, snapshot, entries, .. } in self.0.replays() {
            if let Some(index) = omitted.filter(|index| *index <= start.index) {
                failure = RecoverError::Compacted(index);
                continue;
            }
            match snapshot.map_or(Ok(KvStateMachine::new(options)), |file| read(file, options)) {
                Ok(machine) => {
                    let state = Recovered {
                        machine,
                        identity,
                        last: start,
                        skipped: Vec::new(),
                        damage,
                        committed_time_ms: 0,
                    };
                    return state.check_level().map(|()| (state, entries));
                }
                Err(error) if error.is_damage() => {
                    damage.push(error.to_string());
                    failure = error.into();
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(failure)
    }
}

impl Recovered {
    fn apply(&mut self, entry: &Entry) -> Result<(), RecoverError> {
        let position = LogPosition { index: self.last.index, term: self.last.term };
        // An error means that every replica has skipped the entry.
        let _ = self.machine.apply_entry(entry, position, None);
        drop(self.machine.take_notifications());
        self.machine.take_changes().for_each(drop);
        self.check_level()
    }

    fn check_level(&self) -> Result<(), RecoverError> {
        let level = self.machine.level();
        if level > LEVEL { Err(RecoverError::NewerLevel(level)) } else { Ok(()) }
    }

    pub fn keys(&self) -> u64 {
        self.machine.stats(0).keys
    }

    /// Returns the Unix time of the last entry in milliseconds; 0 if there was no write.
    pub fn time_ms(&self) -> u64 {
        self.machine
            .stats(0)
            .log_time_ms
            .saturating_add_signed(self.machine.skew_ms().saturating_neg())
    }

    /// Creates the nodes' directories and [`BACKUP_NAME`]. Call [`Survivor::check`] first.
    pub fn install(self, target: &Target) -> Result<(), RecoverError> {
        let Target { config, nodes, data } = *target;
        let work = target.work_dir();
        let installed = self.write_backup(config, &work).and_then(|file| {
            backup::restore(&file, config, nodes, data)?;
            let path = data.join(BACKUP_NAME);
            let kept = fs::rename(&file, &path).and_then(|()| File::open(data)?.sync_all());
            kept.map_err(at("create", path))
        });
        let _ = fs::remove_dir_all(work);
        Ok(installed?)
    }

    /// Consumes the state, so that it is not in memory twice during the restore.
    fn write_backup(self, config: &ClusterConfig, dir: &Path) -> Result<PathBuf, BackupError> {
        let snapshots = SnapshotStore::open(dir, self.identity, SnapshotOptions::default())?;
        let mut out =
            snapshots.create(self.last, &Membership::bootstrap(config.initial_members()))?;
        let written = self.machine.view().write_snapshot(&mut out);
        written.map_err(at("write a snapshot in", dir.to_owned()))?;
        Ok(out.finish()?)
    }
}

fn at(action: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Io { action, path, source }
}

fn cluster_id(identity: Identity) -> u128 {
    u128::from_be_bytes(identity.cluster_id)
}

fn read(file: &Path, options: MachineOptions) -> Result<KvStateMachine, BackupError> {
    let mut reader = SnapshotReader::open(file)?;
    let machine = KvStateMachine::read_snapshot(options, &mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    reader.finish()?;
    Ok(machine)
}

/// Names the first commands and their keys. Other arguments may be secrets, and are not shown.
fn describe(batch: &Batch) -> String {
    let mut calls = batch.calls.iter().flat_map(Call::all).filter(|call| !call.is_transaction());
    let show = |call: &Call| {
        let mut text = call.spec.name.to_uppercase();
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
