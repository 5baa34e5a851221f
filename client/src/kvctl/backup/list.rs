//! `kvctl backup list`: shows the periods that can be restored, and the gaps.

use std::ops::RangeInclusive;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::{Value, json};
use squall_archive::envelope::EnvelopeError::{NotEncrypted, WrongKey};
use squall_archive::{ArchiveError, Catalog, Period, Utc};

use super::location::Location;
use crate::kvctl::output::{Column, OutputFormat, Table, mib, or_dash, say};

const ROWS: Table<5> = Table([
    Column::left("", 10),
    Column::left("from", 24),
    Column::left("until", 24),
    Column::left("entries", 21),
    Column::last("snapshots"),
]);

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
    pub fn run(self, format: OutputFormat) -> Result<ExitCode> {
        let (archive, catalog) = self.location.open()?;
        // The names need neither a key nor intact objects.
        match archive.check_key(&catalog) {
            Err(error @ ArchiveError::Envelope(WrongKey { .. } | NotEncrypted { .. })) => {
                return Err(error.into());
            }
            Err(error) => eprintln!("kvctl: {error}"),
            Ok(()) => {}
        }
        let periods = catalog.periods();
        let gap_after = |at: usize| gap(&catalog, &periods[at], periods.get(at + 1));
        let cluster_id = format!("{:032x}", catalog.cluster_id().unwrap_or_default());
        if format == OutputFormat::Json {
            let gaps = (0..periods.len()).filter_map(gap_after);
            let archive = json!({
                "cluster_id": cluster_id,
                "bytes": catalog.bytes(),
                "periods": periods.iter().map(period_json).collect::<Value>(),
                "gaps": gaps.map(gap_json).collect::<Value>(),
            });
            say!("{archive:#}");
            return Ok(ExitCode::SUCCESS);
        }
        say!("cluster {cluster_id}, {} MiB\n{}", mib(catalog.bytes()), ROWS.header());
        for (at, period) in periods.iter().enumerate() {
            let (from_ms, until_ms) = times(period);
            let snapshots = period.snapshots.len().to_string();
            print_row("restorable", from_ms, until_ms, &period.entries, &snapshots);
            if let Some(Gap { entries, from_ms, until_ms, is_missing }) = gap_after(at) {
                let note = if is_missing { "objects are missing" } else { "" };
                print_row("gap", from_ms, until_ms, &entries, note);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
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
    kind: &str,
    from_ms: Option<u64>,
    until_ms: Option<u64>,
    entries: &RangeInclusive<u64>,
    note: &str,
) {
    let (from, until) = (or_dash(from_ms.map(Utc)), or_dash(until_ms.map(Utc)));
    let entries = format!("{} to {}", entries.start(), entries.end());
    say!("{}", ROWS.row([&kind, &from, &until, &entries, &note]).trim_end());
}

fn span_json(from_ms: Option<u64>, until_ms: Option<u64>, entries: &RangeInclusive<u64>) -> Value {
    let text = |time_ms: Option<u64>| time_ms.map(|ms| Utc(ms).to_string());
    json!({
        "from": text(from_ms),
        "until": text(until_ms),
        "from_unix_ms": from_ms,
        "until_unix_ms": until_ms,
        "first_index": entries.start(),
        "last_index": entries.end(),
    })
}

fn period_json(period: &Period) -> Value {
    let (from_ms, until_ms) = times(period);
    let mut value = span_json(from_ms, until_ms, &period.entries);
    let snapshots = period.snapshots.iter().map(|snapshot| {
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
