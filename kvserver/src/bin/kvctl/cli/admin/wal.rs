//! `kvctl wal`: inspects and verifies a stopped node's log and snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use serde_json::{Value, json};
use squall_raft::snapshot::SnapshotReader;
use squall_raft::wal::WalError;
use squall_raft::wal::inspect::{
    Inspection, RecordContent, RecordInfo, SegmentInfo, Verdict, inspect,
};

use crate::cli::NOT_DONE;
use crate::cli::output::{Column, OutputFormat, Table, mib, or_dash, say};

const SEGMENTS: Table<6> = Table([
    Column::left("segment", 10),
    Column::right("used MiB", 10),
    Column::right("records", 9),
    Column::right("first entry", 13),
    Column::right("last entry", 13),
    Column::last("damaged places").gap(2),
]);

const RECORDS: Table<5> = Table([
    Column::left("segment", 8),
    Column::right("offset", 10),
    Column::right("bytes", 9),
    Column::left("kind", 10).gap(2),
    Column::last("content"),
]);

const AFTER_HELP: &str = "\
DIR is a node's data directory, such as squall-data/node-1, which covers all its partitions; or the
directory of one partition, such as squall-data/node-1/group-2. The command changes nothing, and
needs no cluster.

Exit codes: 0 intact, or only the last write is incomplete, which the node truncates when it starts;
1 damaged; 2 unreadable, or a running node uses the directory.";

#[derive(Subcommand)]
pub enum Wal {
    /// Show the write-ahead log's state and segment files, and each record with --records.
    #[command(after_help = AFTER_HELP)]
    Inspect {
        #[command(flatten)]
        target: Target,
        /// Show every record.
        #[arg(long)]
        records: bool,
    },
    /// Verify the whole log and the snapshots, and report whether the node can start.
    #[command(after_help = AFTER_HELP)]
    Verify {
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
pub struct Target {
    /// The node's data directory.
    dir: PathBuf,
    /// Read the files even if the node is running. The last write may then look incomplete.
    #[arg(long)]
    running: bool,
}

/// How much a subcommand shows. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    Verdict,
    Segments,
    Records,
}

/// What a node's directory holds.
struct Report {
    log: Inspection,
    /// Only the damaged ones, unless the detail is [`Detail::Records`].
    records: Vec<Record>,
    /// In the order of their names.
    snapshots: Vec<SnapshotFile>,
}

struct Record {
    segment: PathBuf,
    info: RecordInfo,
}

struct SnapshotFile {
    path: PathBuf,
    bytes: u64,
    condition: Condition,
}

enum Condition {
    Intact { index: u64, term: u64 },
    Damaged { reason: String },
}

impl Wal {
    pub fn run(&self, format: OutputFormat) -> Result<ExitCode> {
        let (target, detail) = match self {
            Wal::Verify { target } => (target, Detail::Verdict),
            Wal::Inspect { target, records: false } => (target, Detail::Segments),
            Wal::Inspect { target, records: true } => (target, Detail::Records),
        };
        let is_text = format == OutputFormat::Text;
        let root = target.read(detail, format)?;
        let mut is_intact = root.is_intact();
        let mut partitions = Vec::new();
        for (group, partition) in target.partitions()? {
            if is_text {
                say!("\npartition {group}, in {}", partition.dir.display());
            }
            let report = partition.read(detail, format)?;
            is_intact &= report.is_intact();
            let mut json = report.to_json(detail);
            json["group"] = group.into();
            partitions.push(json);
        }
        if !is_text {
            let mut json = root.to_json(detail);
            if !partitions.is_empty() {
                json["partitions"] = partitions.into();
            }
            say!("{json:#}");
        }
        Ok(if is_intact { ExitCode::SUCCESS } else { ExitCode::from(NOT_DONE) })
    }
}

impl Target {
    /// Returns the directories of the node's partitions, by group.
    fn partitions(&self) -> Result<BTreeMap<u8, Target>> {
        let mut partitions = BTreeMap::new();
        let entries = self.dir.read_dir();
        for entry in entries.with_context(|| format!("cannot list {}", self.dir.display()))? {
            let dir = entry?.path();
            let number = || dir.file_name()?.to_str()?.strip_prefix("group-")?.parse::<u8>().ok();
            if let Some(group) = number() {
                partitions.insert(group, Target { dir, running: self.running });
            }
        }
        Ok(partitions)
    }

    /// Reads the files of one group. In the text format it also prints the report.
    fn read(&self, detail: Detail, format: OutputFormat) -> Result<Report> {
        let mut records = Vec::new();
        let log = inspect(&self.log_dir()?, self.running, &mut |segment, info| {
            if detail < Detail::Records && !matches!(info.content, RecordContent::Damaged(_)) {
                return;
            }
            let record = Record { segment: segment.to_owned(), info };
            if detail == Detail::Records && format == OutputFormat::Text {
                // Not kept: a log may have millions.
                say!("{}", record.to_row());
            } else {
                records.push(record);
            }
        })?;
        let snapshots = verify_snapshots(&self.dir.join("snapshots"))?;
        let report = Report { log, records, snapshots };
        if format == OutputFormat::Text {
            report.print(detail);
        }
        Ok(report)
    }

    /// The user may also name the log's directory itself.
    fn log_dir(&self) -> Result<PathBuf> {
        let inside = self.dir.join("wal");
        let dir = if inside.is_dir() { inside } else { self.dir.clone() };
        ensure!(dir.is_dir(), "{} is not a directory", dir.display());
        Ok(dir)
    }
}

fn verify_snapshots(dir: &Path) -> Result<Vec<SnapshotFile>> {
    let mut snapshots = Vec::new();
    if !dir.is_dir() {
        return Ok(snapshots);
    }
    for entry in dir.read_dir().with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            snapshots.push(SnapshotFile::verify(path)?);
        }
    }
    snapshots.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(snapshots)
}

impl SnapshotFile {
    fn verify(path: PathBuf) -> Result<Self> {
        let verified = SnapshotReader::open(&path).and_then(|reader| {
            let meta = reader.meta();
            reader.finish()?;
            Ok(meta)
        });
        let condition = match verified {
            Ok(meta) => Condition::Intact { index: meta.index, term: meta.term },
            Err(error) => Condition::Damaged { reason: error.to_string() },
        };
        Ok(Self { bytes: path.metadata()?.len(), path, condition })
    }

    fn damage(&self) -> Option<&str> {
        match &self.condition {
            Condition::Intact { .. } => None,
            Condition::Damaged { reason } => Some(reason),
        }
    }

    fn to_row(&self) -> String {
        let start = SEGMENTS.partial_row(&[&"snapshot", &mib(self.bytes), &""]);
        match self.condition {
            Condition::Intact { index, .. } => format!("{start} at entry {index}"),
            Condition::Damaged { .. } => format!("{start} DAMAGED"),
        }
    }

    fn to_json(&self) -> Value {
        let Self { path, bytes, condition } = self;
        match condition {
            Condition::Intact { index, term } => json!({
                "file": path_json(path),
                "bytes": bytes,
                "index": index,
                "term": term,
                "damage": null,
            }),
            Condition::Damaged { reason } => {
                json!({ "file": path_json(path), "bytes": bytes, "damage": reason })
            }
        }
    }
}

impl Record {
    fn kind(&self) -> &'static str {
        match self.info.content {
            RecordContent::HardState(_) => "state",
            RecordContent::Entries { .. } => "entries",
            RecordContent::Compaction { .. } => "compaction",
            RecordContent::Unknown(_) => "unknown",
            RecordContent::Damaged(_) => "DAMAGED",
        }
    }

    fn to_row(&self) -> String {
        let RecordInfo { offset, bytes, content, .. } = &self.info;
        RECORDS.row([&short_name(&self.segment), offset, bytes, &self.kind(), &describe(content)])
    }

    fn to_json(&self) -> Value {
        json!({
            "file": path_json(&self.segment),
            "offset": self.info.offset,
            "bytes": self.info.bytes,
            "kind": self.kind().to_lowercase(),
            "text": describe(&self.info.content),
        })
    }
}

fn describe(content: &RecordContent) -> String {
    match content {
        RecordContent::HardState(state) => {
            let vote = state.vote.map_or_else(|| "no node".into(), |id| format!("node {id}"));
            format!("term {}, vote for {vote}, committed {}", state.term, state.commit)
        }
        RecordContent::Entries { first, last, term } => format!("{first} to {last}, term {term}"),
        RecordContent::Compaction { snapshot, keep_from } => {
            format!("snapshot at {}, entries kept from {keep_from}", snapshot.index)
        }
        RecordContent::Unknown(what) => what.clone(),
        RecordContent::Damaged(reason) => (*reason).to_owned(),
    }
}

/// Returns a segment's file name without the zeros that pad its number.
fn short_name(segment: &Path) -> String {
    segment.file_name().unwrap_or_default().to_string_lossy().trim_start_matches('0').to_owned()
}

/// Replaces bytes that are not UTF-8, at which `json!` would panic.
fn path_json(path: &Path) -> Value {
    path.to_string_lossy().into()
}

fn segment_row(table: &Table<6>, segment: &SegmentInfo) -> String {
    let (first_index, last_index) = segment.entries.unzip();
    table.row([
        &short_name(&segment.file),
        &mib(segment.used_bytes),
        &segment.records,
        &or_dash(first_index),
        &or_dash(last_index),
        &segment.damaged,
    ])
}

fn segment_json(segment: &SegmentInfo) -> Value {
    let (first_index, last_index) = segment.entries.unzip();
    json!({
        "file": path_json(&segment.file),
        "file_bytes": segment.file_bytes,
        "used_bytes": segment.used_bytes,
        "records": segment.records,
        "first_index": first_index,
        "last_index": last_index,
        "damaged": segment.damaged,
    })
}

impl Report {
    fn is_intact(&self) -> bool {
        matches!(self.log.verdict, Verdict::Sound { .. })
            && self.snapshots.iter().all(|snapshot| snapshot.damage().is_none())
    }

    fn to_json(&self, detail: Detail) -> Value {
        let log = &self.log;
        let (verdict, damage) = match &log.verdict {
            Verdict::Sound { torn_tail: None } => ("whole", None),
            Verdict::Sound { torn_tail: Some(_) } => ("torn", None),
            Verdict::Mendable { damage, .. } => ("mendable", Some(damage.to_string())),
            Verdict::Lost { damage } => ("lost", Some(damage.to_string())),
        };
        let vote_floor = match &log.verdict {
            Verdict::Mendable { vote_floor, .. } => Some(vote_floor.index),
            _ => None,
        };
        let state = log.state.map(|state| {
            json!({
                "term": state.hard_state.term,
                "vote": state.hard_state.vote,
                "commit": state.hard_state.commit,
                "snapshot_index": state.snapshot.index,
                "first_index": state.first_index,
                "last_index": state.last_index,
            })
        });
        let records_key = if detail == Detail::Records { "records" } else { "damaged_places" };
        json!({
            "cluster_id": format!("{:032x}", u128::from_be_bytes(log.identity.cluster_id)),
            "node_id": log.identity.node_id,
            "incarnation": format!("{:016x}", log.incarnation),
            "verdict": verdict,
            "damage": damage,
            "vote_floor_index": vote_floor,
            "promised_index": vote_floor, // The old name.
            "state": state,
            "segments": log.segments.iter().map(segment_json).collect::<Value>(),
            "snapshots": self.snapshots.iter().map(SnapshotFile::to_json).collect::<Value>(),
            records_key: self.records.iter().map(Record::to_json).collect::<Value>(),
        })
    }

    fn print(&self, detail: Detail) {
        if detail >= Detail::Segments {
            self.print_state();
            self.print_files();
        }
        for Record { segment, info } in &self.records {
            // As JSON strings, which have quotes and no control characters.
            let file = path_json(segment);
            let reason = json!(describe(&info.content));
            say!("damaged: {file} at byte {}, {} bytes: {reason}", info.offset, info.bytes);
        }
        self.print_verdict();
        for damage in self.snapshots.iter().filter_map(SnapshotFile::damage) {
            say!("A snapshot is DAMAGED: {damage}");
        }
    }

    fn print_state(&self) {
        say!("{}, incarnation {:016x}", self.log.identity, self.log.incarnation);
        if let Some(state) = self.log.state {
            say!("{}", describe(&RecordContent::HardState(state.hard_state)));
            say!(
                "entries {} to {} behind the snapshot at {}",
                state.first_index,
                state.last_index,
                state.snapshot.index
            );
        }
    }

    fn print_files(&self) {
        let last = self.log.segments.iter().filter_map(|segment| Some(segment.entries?.1)).max();
        let last = last.unwrap_or(0);
        let table = SEGMENTS.fitting("first entry", last).fitting("last entry", last);
        say!("\n{}", table.header());
        for segment in &self.log.segments {
            say!("{}", segment_row(&table, segment));
        }
        for snapshot in &self.snapshots {
            say!("{}", snapshot.to_row());
        }
        say!();
    }

    fn print_verdict(&self) {
        match &self.log.verdict {
            Verdict::Sound { torn_tail: None } => say!("The log is whole."),
            Verdict::Sound { torn_tail: Some(torn) } => say!(
                "The log is whole up to byte {} of {}, where a crash interrupted a write. The \
                 node truncates it there when it starts, and loses no acknowledged entry.",
                torn.offset,
                torn.file.display()
            ),
            Verdict::Mendable { damage: damage @ WalError::JournalMissing { .. }, .. } => {
                say!("The log is INCOMPLETE: {damage}");
            }
            Verdict::Mendable {
                damage: damage @ (WalError::JournalLost { .. } | WalError::BelowVoteFloor { .. }),
                ..
            } => say!(
                "The log is DAMAGED: {damage}\nIf the other members have a quorum, start the \
                 node: it gets those entries from them, and until then it does not lead."
            ),
            Verdict::Mendable { vote_floor, .. } => say!(
                "The log is DAMAGED, and the node can repair it: start it. It continues from entry \
                 {} and gets the rest, up to entry {}, from the other members; until then it does \
                 not lead. If the disk is failing, replace it and the member (docs/members.md).",
                self.log.state.map_or(0, |state| state.last_index),
                vote_floor.index
            ),
            Verdict::Lost { damage } => say!("The log is DAMAGED beyond repair: {damage}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn row_of_a_damaged_snapshot_has_no_entry() {
        let condition = Condition::Damaged { reason: "checksum".into() };
        let snapshot = SnapshotFile { path: "1.snap".into(), bytes: 1 << 20, condition };
        assert_eq!(snapshot.to_row(), "snapshot          1.0           DAMAGED");
    }

    #[test]
    fn report_accepts_a_path_that_is_not_utf8() {
        let path = PathBuf::from(OsStr::from_bytes(b"n\xff/1"));
        let info = RecordInfo { offset: 0, bytes: 0, content: RecordContent::Damaged("torn") };
        let record = Record { segment: path.clone(), info };
        assert_eq!(record.to_json()["file"], "n\u{fffd}/1");
        let condition = Condition::Intact { index: 1, term: 1 };
        assert_eq!(SnapshotFile { path, bytes: 0, condition }.to_json()["file"], "n\u{fffd}/1");
    }
}
