//! `kvctl backup restore`: writes the state at one point of an archive as an ordinary backup.

use std::fs::{self, DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Lineage, Point, Utc};
use squall_client::kvctl::replayer::{Job, Replayer, Restored};

use super::location::Location;
use super::stops::{self, EntryName, Stops};
use super::{show_step, time};
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::{OutputFormat, Progress};

/// The groups' archives usually end within one `--log-every` of each other.
const LAG_MS_MAX: u64 = 30_000;

pub const WHOLE_STATE: &str = "a restore always includes all databases; to select one, pass --db \
    to `kvctl backup bring-back`";

const HELP: &str = "\
Without --at and --before, the command restores the latest state in the archive. It needs enough
memory for the keys, and changes neither the archive nor any cluster. Load the result into a running
cluster with `kvctl backup bring-back`, or into a new cluster with `kvctl snapshot restore`. If the
cluster has partitions, all are restored to the same point in time, and the result is a directory.

Examples:
  kvctl backup restore --from s3://bucket/shop --at '10 min ago' --out shop.snap
  kvctl backup restore --from file:///backup/shop --before 4711 --out shop.snap";

#[derive(clap::Args)]
#[command(after_help = format!("{HELP}\n\n{}", time::HELP))]
pub struct Restore {
    /// Restore the state at this time.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    at: Option<u64>,
    /// Restore the state before this log entry, as `kvctl backup log` shows it: 4711, 4711.2 (the
    /// second request in that entry) or 5:4711 (an entry of partition 5).
    #[arg(long, value_name = "ENTRY", value_parser = EntryName::parse, conflicts_with = "at")]
    before: Option<EntryName>,
    /// Restore each partition to its own latest archived write. By default, all partitions stop at
    /// the latest time that the archive has for every partition.
    #[arg(long, conflicts_with_all = ["at", "before"])]
    uneven: bool,
    /// The backup file to write. An existing file is replaced only once the new one is complete.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    location: Location,
}

impl Restore {
    pub fn run(self, replayer: &dyn Replayer, format: OutputFormat) -> Result<ExitCode> {
        let started = Instant::now();
        let out = self.out.display();
        let staging =
            StagingDir::beside_backup(&self.out).with_context(|| format!("cannot write {out}"))?;
        let (archive, lineage) = self.location.open()?;
        let (stops, state) = match (self.before, self.at) {
            (Some(entry), _) => {
                let stops = stops::before(entry, &archive, &lineage, replayer)?;
                (stops, format!("the state before entry {entry}"))
            }
            (_, Some(time_ms)) => (stops::at(&lineage, time_ms), Point::At(time_ms).to_string()),
            _ if self.uneven => (stops::uneven(&lineage), Point::Latest.to_string()),
            _ => (stops::latest(&lineage)?, Point::Latest.to_string()),
        };
        let line = Progress::new(format);
        let progress = &|step| show_step(&line, step);
        let job = Job { archive: &archive, catalog: lineage.root(), dir: staging.dir(), progress };
        let parts = replayer.restore_groups(job, &lineage, &stops)?;
        check_splits(&lineage, &stops, &parts)?;
        publish(staging, &stops, &parts).with_context(|| format!("cannot write {out}"))?;

        let took = started.elapsed();
        let sum = |field: fn(&Restored) -> u64| parts.iter().map(field).sum::<u64>();
        let (keys, replayed) = (sum(|part| part.keys), sum(|part| part.replayed));
        let time_ms = parts.iter().map(|part| part.time_ms).max().unwrap_or(0);
        let is_latest = self.before.is_none() && self.at.is_none();
        let newest_ms = lineage.newest_ms();
        let reaches = match newest_ms.filter(|_| is_latest) {
            Some(newest_ms) => format!(", as of {}", Utc(newest_ms.max(time_ms))),
            None => String::new(),
        };
        if is_latest && !self.uneven {
            warn_of_later_writes(&lineage, &line);
        }
        let last_write = if time_ms == 0 { "none".into() } else { Utc(time_ms).to_string() };
        let mut result = json!({
            "index": parts[0].index,
            "unix_ms": time_ms,
            "newest_unix_ms": newest_ms,
            "keys": keys,
            "replayed_entries": replayed,
            "seconds": took.as_secs_f64(),
        });
        let mut extent = format!("last entry: {}", parts[0].index);
        if parts.len() > 1 {
            let describe = |((group, _), part): (&(GroupId, Point), &Restored)| {
                let Restored { index, keys, .. } = part;
                json!({ "group": group, "index": index, "keys": keys })
            };
            result["groups"] = stops.iter().zip(&parts).map(describe).collect();
            extent = format!("partitions: {}", parts.len() - 1);
        }
        line.report(
            result,
            format_args!(
                "{out} has {state}{reaches}: {keys} keys\n{extent}; last write: {last_write}; \
                 replayed {replayed} entries in {}",
                squall_hook::Rounded(took)
            ),
        );
        Ok(ExitCode::SUCCESS)
    }
}

/// The groups were chosen by the names in the archive. Their states must agree, or keys would be
/// absent or double.
fn check_splits(lineage: &Lineage, stops: &Stops, parts: &[Restored]) -> Result<()> {
    for (&(group, _), part) in stops.iter().zip(parts) {
        if part.has_split && lineage.seal_of(group).is_none() {
            bail!(ArchiveError::SplitMissing(group));
        }
        ensure!(
            part.has_split == (group.is_root() && parts.len() > 1),
            "the cluster's clock was set near the split of group {group}; choose another time"
        );
    }
    Ok(())
}

/// Publishes one file, or a directory with a file for each group.
fn publish(staging: StagingDir, stops: &Stops, parts: &[Restored]) -> Result<()> {
    for part in parts {
        fs::set_permissions(&part.file, Permissions::from_mode(0o600))?;
    }
    if let [whole] = parts {
        return staging.publish(&whole.file);
    }
    let dir = staging.path("groups");
    DirBuilder::new().mode(0o700).create(&dir)?;
    for ((group, _), part) in stops.iter().zip(parts) {
        fs::rename(&part.file, dir.join(format!("group-{group}.snap")))?;
    }
    File::open(&dir)?.sync_all()?;
    staging.publish(&dir)
}

/// One group that lags holds back all others.
fn warn_of_later_writes(lineage: &Lineage, line: &Progress) {
    let furthest_ms = lineage.catalogs().filter_map(|(_, catalog)| catalog.newest_ms()).max();
    if let Some((common_ms, furthest_ms)) = lineage.newest_ms().zip(furthest_ms)
        && furthest_ms.saturating_sub(common_ms) > LAG_MS_MAX
    {
        line.warn(format_args!(
            "some groups reach {}; --uneven restores each to its own latest write",
            Utc(furthest_ms)
        ));
    }
}
