//! `kvctl backup list`: shows the periods that can be restored, and the gaps.

use std::ops::RangeInclusive;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::{Value, json};
use squall_archive::envelope::EnvelopeError::{NotEncrypted, WrongKey};
use squall_archive::{ArchiveError, Catalog, Lineage, Period, StoredSnapshot, Utc};

use super::location::{ConfigResult, Location};
use crate::cli::output::{Column, OutputFormat, Table, mib, or_dash, say};

const ROWS: Table<5> = Table([
    Column::left("", 10),
    Column::left("from", 24),
    Column::left("until", 24),
    Column::left("entries", 21),
    Column::last("snapshots"),
]);

/// With partitions: the times of the whole cluster, and then the periods of each group.
const TIMES: Table<3> =
    Table([Column::left("", 10), Column::left("from", 24), Column::last("until")]);

#[derive(clap::Args)]
pub struct List {
    #[command(flatten)]
    location: Location,
}

/// States that cannot be restored, after a period.
struct Gap {
    entries: RangeInclusive<u64>,
    from_ms: Option<u64>,
    /// `None` until the next snapshot is stored.
    until_ms: Option<u64>,
    /// Objects were lost, rather than never written.
    is_missing: bool,
}

impl List {
    pub fn run(self, file: &ConfigResult, format: OutputFormat) -> Result<ExitCode> {
        let (archive, lineage) = self.location.open(file)?;
        let catalog = lineage.root();
        // The names need neither a key nor intact objects.
        match archive.check_key(catalog) {
            Err(error @ ArchiveError::Envelope(WrongKey { .. } | NotEncrypted { .. })) => {
                return Err(error.into());
            }
            Err(error) => eprintln!("kvctl: {error}"),
            Ok(()) => {}
        }
        let cluster_id = format!("{:032x}", catalog.cluster_id().unwrap_or_default());
        let bytes: u64 = lineage.catalogs().map(|(_, catalog)| catalog.bytes()).sum();
        if format == OutputFormat::Json {
            let mut archive = json!({ "cluster_id": cluster_id, "bytes": bytes });
            if lineage.is_split() {
                add_groups(&mut archive, &lineage);
            } else {
                add_periods(&mut archive, catalog);
            }
            say!("{archive:#}");
            return Ok(ExitCode::SUCCESS);
        }
        say!("cluster {cluster_id}, {} MiB", mib(bytes));
        let last = lineage.catalogs().map(|(_, catalog)| catalog.last_index()).max().unwrap_or(0);
        let table = ROWS.fitting("entries", format!("{last} to {last}"));
        if lineage.is_split() {
            print_groups(&table, &lineage);
        } else {
            say!("{}", table.header());
            print_periods(&table, catalog, "restorable");
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn print_periods(table: &Table<5>, catalog: &Catalog, label: &str) {
    let periods = catalog.periods();
    for (at, period) in periods.iter().enumerate() {
        let (from_ms, until_ms) = times(period);
        let snapshots = stored_snapshots(period).count().to_string();
        print_row(table, label, from_ms, until_ms, &period.entries, &snapshots);
        if let Some(gap) = gap(catalog, period, periods.get(at + 1)) {
            let note = if gap.is_missing { "objects are missing" } else { "" };
            print_row(table, "gap", gap.from_ms, gap.until_ms, &gap.entries, note);
        }
    }
}

fn print_groups(table: &Table<5>, lineage: &Lineage) {
    let times_ms = lineage.times_ms();
    if times_ms.is_empty() {
        say!("there is no time that all groups can restore");
    } else {
        say!("{}", TIMES.header());
    }
    for (at, times) in times_ms.iter().enumerate() {
        say!("{}", TIMES.row([&"restorable", &Utc(*times.start()), &Utc(*times.end())]));
        if let Some(next) = times_ms.get(at + 1) {
            say!("{}", TIMES.row([&"gap", &Utc(*times.end()), &Utc(*next.start())]));
        }
    }
    say!("\n{}", table.header());
    for (group, catalog) in lineage.catalogs() {
        let (label, seal) = (format!("group {group}"), lineage.seal_of(group));
        let has_period = !catalog.snapshots().is_empty();
        print_periods(table, catalog, &label);
        match seal {
            Some(seal) if has_period => {
                let children = format!("into groups {} to {}", seal.first_child, seal.last_child);
                let time = or_dash(Some(Utc(seal.unix_ms)).filter(|_| seal.unix_ms > 0));
                say!("{}", TIMES.row([&"split", &time, &children]));
            }
            None if !has_period => say!("{}", TIMES.row([&label, &"-", &"no snapshot yet"])),
            _ => {}
        }
    }
}

fn add_periods(object: &mut Value, catalog: &Catalog) {
    let periods = catalog.periods();
    let gaps = (0..periods.len()).filter_map(|at| gap(catalog, &periods[at], periods.get(at + 1)));
    object["periods"] = periods.iter().map(period_json).collect();
    object["gaps"] = gaps.map(gap_json).collect();
}

/// The cluster's periods and gaps have only times, because each group has its own entries.
fn add_groups(archive: &mut Value, lineage: &Lineage) {
    let times_ms = lineage.times_ms();
    let span = |from_ms: &u64, until_ms: &u64| times_json(Some(*from_ms), Some(*until_ms));
    archive["periods"] = times_ms.iter().map(|times| span(times.start(), times.end())).collect();
    archive["gaps"] = times_ms.windows(2).map(|two| span(two[0].end(), two[1].start())).collect();
    let describe = |(group, catalog): (_, &Catalog)| {
        let split = lineage.seal_of(group).map(|seal| {
            let children = Vec::from_iter(seal.children());
            json!({ "index": seal.index, "unix_ms": seal.unix_ms, "children": children })
        });
        let mut object = json!({ "group": group, "bytes": catalog.bytes(), "split": split });
        add_periods(&mut object, catalog);
        object
    };
    archive["groups"] = lineage.catalogs().map(describe).collect();
}

fn stored_snapshots(period: &Period) -> impl Iterator<Item = &StoredSnapshot> {
    period.snapshots.iter().filter(|snapshot| !snapshot.is_inherited)
}

fn gap(catalog: &Catalog, period: &Period, next: Option<&Period>) -> Option<Gap> {
    let first = period.entries.end() + 1;
    let last = next.map_or(catalog.last_index(), |next| first.max(next.entries.start() - 1));
    (first <= last).then(|| Gap {
        entries: first..=last,
        from_ms: times(period).1,
        until_ms: next.map(|next| next.snapshots[0].name.time_ms),
        is_missing: catalog.missing().iter().any(|lost| (first..=last).contains(lost.start())),
    })
}

fn times(period: &Period) -> (Option<u64>, Option<u64>) {
    period.times_ms.clone().map(RangeInclusive::into_inner).unzip()
}

fn print_row(
    table: &Table<5>,
    kind: &str,
    from_ms: Option<u64>,
    until_ms: Option<u64>,
    entries: &RangeInclusive<u64>,
    note: &str,
) {
    let (from, until) = (or_dash(from_ms.map(Utc)), or_dash(until_ms.map(Utc)));
    let entries = format!("{} to {}", entries.start(), entries.end());
    say!("{}", table.row([&kind, &from, &until, &entries, &note]).trim_end());
}

fn times_json(from_ms: Option<u64>, until_ms: Option<u64>) -> Value {
    let text = |time_ms: Option<u64>| time_ms.map(|ms| Utc(ms).to_string());
    json!({
        "from": text(from_ms),
        "until": text(until_ms),
        "from_unix_ms": from_ms,
        "until_unix_ms": until_ms,
    })
}

fn span_json(from_ms: Option<u64>, until_ms: Option<u64>, entries: &RangeInclusive<u64>) -> Value {
    let mut value = times_json(from_ms, until_ms);
    value["first_index"] = (*entries.start()).into();
    value["last_index"] = (*entries.end()).into();
    value
}

fn period_json(period: &Period) -> Value {
    let (from_ms, until_ms) = times(period);
    let mut value = span_json(from_ms, until_ms, &period.entries);
    let snapshots = stored_snapshots(period).map(|snapshot| {
        let name = snapshot.name;
        let object = name.to_string();
        let (index, unix_ms, bytes) = (name.index, name.time_ms, snapshot.bytes);
        json!({ "object": object, "index": index, "unix_ms": unix_ms, "bytes": bytes })
    });
    value["snapshots"] = snapshots.collect();
    value
}

fn gap_json(gap: Gap) -> Value {
    let mut value = span_json(gap.from_ms, gap.until_ms, &gap.entries);
    value["objects_missing"] = gap.is_missing.into();
    value
}
