//! Inspects and verifies a stopped node's log and snapshots.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Subcommand;
use serde_json::{Value, json};
use squall_raft::snapshot::SnapshotReader;
use squall_raft::wal::inspect::{Inspection, RecordContent, RecordInfo, Verdict, inspect};

use super::NOT_DONE;
use super::output::say;

const AFTER_HELP: &str = "\
DIR is a node's data directory, such as squall-data/node-1. The command changes nothing, and needs
no cluster.
Exit codes: 0 intact (the node truncates a torn tail when it starts), 1 damaged, 2 unreadable, or
a node runs there.";

#[derive(Subcommand)]
pub enum Wal {
    /// Show a log's state and segments, and each record with --records.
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
    /// Read even while the node runs. The end of the log may then look torn.
    #[arg(long)]
    running: bool,
}

impl Wal {
    pub fn run(&self, as_json: bool) -> anyhow::Result<ExitCode> {
        let (target, shows_segments, shows_records) = match self {
            Wal::Inspect { target, records } => (target, true, *records),
            Wal::Verify { target } => (target, false, false),
        };
        let inside = target.dir.join("wal");
        let wal = if inside.is_dir() { &inside } else { &target.dir };
        anyhow::ensure!(wal.is_dir(), "{} is no directory", wal.display());
        let mut records = Vec::new();
        let mut each = |file: &Path, record: RecordInfo| match (&record.content, as_json) {
            (RecordContent::Damaged(_), _) if !shows_records => {
                records.push(to_json(file, &record))
            }
            _ if !shows_records => {}
            (_, true) => records.push(to_json(file, &record)),
            (_, false) => say!("{}", to_text(file, &record)),
        };
        let found = inspect(wal, target.running, &mut each)?;
        let snapshots = snapshots(&target.dir.join("snapshots"))?;
        let is_intact = matches!(found.verdict, Verdict::Sound { .. })
            && snapshots.iter().all(|snapshot| snapshot["damage"].is_null());
        if as_json {
            say!("{:#}", report(&found, &snapshots, &records, shows_records));
        } else {
            if shows_segments {
                print_segments(&found, &snapshots);
            }
            print_verdict(&found, &records, &snapshots);
        }
        Ok(if is_intact { ExitCode::SUCCESS } else { ExitCode::from(NOT_DONE) })
    }
}

/// Verifies every snapshot in `dir`.
fn snapshots(dir: &Path) -> anyhow::Result<Vec<Value>> {
    let mut found = Vec::new();
    if !dir.is_dir() {
        return Ok(found);
    }
    for entry in dir.read_dir().with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "snap") {
            continue;
        }
        let read = SnapshotReader::open(&path).and_then(|reader| {
            let meta = reader.meta();
            reader.finish().map(|()| meta)
        });
        let bytes = path.metadata()?.len();
        found.push(match read {
            Ok(meta) => json!({
                "file": path,
                "bytes": bytes,
                "index": meta.index,
                "term": meta.term,
                "damage": null,
            }),
            Err(error) => json!({ "file": path, "bytes": bytes, "damage": error.to_string() }),
        });
    }
    found.sort_by_key(|snapshot| snapshot["file"].to_string());
    Ok(found)
}

fn describe(content: &RecordContent) -> (&'static str, String) {
    match content {
        RecordContent::HardState(state) => {
            let vote = state.vote.map_or_else(|| "no node".into(), |id| format!("node {id}"));
            ("state", format!("term {}, vote for {vote}, committed {}", state.term, state.commit))
        }
        RecordContent::Entries { first, last, term } => {
            ("entries", format!("{first} to {last}, term {term}"))
        }
        RecordContent::Compaction { snapshot, keep_from } => {
            ("compaction", format!("snapshot at {}, entries kept from {keep_from}", snapshot.index))
        }
        RecordContent::Unknown(what) => ("unknown", what.clone()),
        RecordContent::Damaged(reason) => ("DAMAGED", (*reason).to_owned()),
    }
}

fn name(file: &Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().trim_start_matches('0').to_owned()
}

fn to_text(file: &Path, record: &RecordInfo) -> String {
    let (kind, text) = describe(&record.content);
    format!("{:<8} {:>10} {:>9}  {kind:<10} {text}", name(file), record.offset, record.bytes)
}

fn to_json(file: &Path, record: &RecordInfo) -> Value {
    let (kind, text) = describe(&record.content);
    json!({
        "file": file,
        "offset": record.offset,
        "bytes": record.bytes,
        "kind": kind.to_lowercase(),
        "text": text,
    })
}

fn report(
    found: &Inspection,
    snapshots: &[Value],
    records: &[Value],
    shows_records: bool,
) -> Value {
    let segments = found.segments.iter().map(|segment| {
        json!({
            "file": segment.file,
            "file_bytes": segment.file_bytes,
            "used_bytes": segment.used_bytes,
            "records": segment.records,
            "first_index": segment.entries.map(|(first, _)| first),
            "last_index": segment.entries.map(|(_, last)| last),
            "damaged": segment.damaged,
        })
    });
    let (verdict, damage, vote_floor) = match &found.verdict {
        Verdict::Sound { torn_tail } => {
            (if torn_tail.is_some() { "torn" } else { "whole" }, None, None)
        }
        Verdict::Mendable { damage, vote_floor } => {
            ("mendable", Some(damage.to_string()), Some(vote_floor.index))
        }
        Verdict::Lost { damage } => ("lost", Some(damage.to_string()), None),
    };
    let state = found.state.map(|state| {
        json!({
            "term": state.hard_state.term,
            "vote": state.hard_state.vote,
            "commit": state.hard_state.commit,
            "snapshot_index": state.snapshot.index,
            "first_index": state.first_index,
            "last_index": state.last_index,
        })
    });
    json!({
        "cluster_id": format!("{:032x}", u128::from_be_bytes(found.identity.cluster_id)),
        "node_id": found.identity.node_id,
        "incarnation": format!("{:016x}", found.incarnation),
        "verdict": verdict,
        "damage": damage,
        "vote_floor_index": vote_floor,
        "promised_index": vote_floor, // The old name.
        "state": state,
        "segments": segments.collect::<Value>(),
        "snapshots": snapshots,
        (if shows_records { "records" } else { "damaged_places" }): records,
    })
}

fn print_segments(found: &Inspection, snapshots: &[Value]) {
    say!("{}, incarnation {:016x}", found.identity, found.incarnation);
    if let Some(state) = found.state {
        say!("{}", describe(&RecordContent::HardState(state.hard_state)).1);
        say!(
            "entries {} to {} behind the snapshot at {}",
            state.first_index,
            state.last_index,
            state.snapshot.index
        );
    }
    say!("\nsegment      used MiB   records   first entry    last entry  damaged places");
    for segment in &found.segments {
        let index =
            |index: Option<u64>| index.map_or_else(|| "-".to_owned(), |index| index.to_string());
        say!(
            "{:<10} {:>10.1} {:>9} {:>13} {:>13}  {}",
            name(&segment.file),
            segment.used_bytes as f64 / f64::from(1 << 20),
            segment.records,
            index(segment.entries.map(|(first, _)| first)),
            index(segment.entries.map(|(_, last)| last)),
            segment.damaged
        );
    }
    for snapshot in snapshots {
        let mib = snapshot["bytes"].as_u64().unwrap_or_default() as f64 / f64::from(1 << 20);
        say!("snapshot   {mib:>10.1}           at entry {}", snapshot["index"]);
    }
    say!();
}

fn print_verdict(found: &Inspection, damaged: &[Value], snapshots: &[Value]) {
    for place in damaged.iter().filter(|place| place["kind"] == "damaged") {
        say!(
            "damaged: {} at byte {}, {} bytes: {}",
            place["file"],
            place["offset"],
            place["bytes"],
            place["text"]
        );
    }
    match &found.verdict {
        Verdict::Sound { torn_tail: None } => say!("The log is whole."),
        Verdict::Sound { torn_tail: Some(torn) } => say!(
            "The log is whole up to byte {} of {}, where a crash interrupted an unacknowledged \
             write. The node truncates it there when it starts.",
            torn.offset,
            torn.file.display()
        ),
        Verdict::Mendable { vote_floor, .. } => say!(
            "The log is DAMAGED, and the node can mend it: start it. It continues from entry {} \
             and gets the rest, up to entry {}, from the other members; until then it does not \
             lead. If the disk is failing, replace it and the member (docs/members.md).",
            found.state.map_or(0, |state| state.last_index),
            vote_floor.index
        ),
        Verdict::Lost { damage } => say!("The log is DAMAGED beyond mending: {damage}"),
    }
    for snapshot in snapshots.iter().filter_map(|snapshot| snapshot["damage"].as_str()) {
        say!("A snapshot is DAMAGED: {snapshot}");
    }
}
