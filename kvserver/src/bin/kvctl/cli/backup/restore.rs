//! Writes the state at one point of an archive as an ordinary backup.

use std::fs::{self, DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, Lineage, Point, Utc};
use squall_client::kvctl::replayer::{EntryName, Job, Replayer, Restored};

use super::location::{ConfigResult, Location};
use super::stops::{self, Request, Stops};
use super::{flushes, on_large_stack, show_step, time};
use crate::cli::Server;
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::{OutputFormat, Progress};

/// The groups' archives usually end within one `--log-every` of each other.
const LAG_MS_MAX: u64 = 30_000;

pub const WHOLE_STATE: &str = "a restore always includes all databases; to select one, pass --db \
    to `kvctl restore --into-cluster`";

/// A point in the history of an archive; by default its end.
#[derive(clap::Args)]
#[command(about = None, long_about = None)]
pub struct Moment {
    /// Restore the state at this time.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    at: Option<u64>,
    /// Restore the state before this log entry, as `kvctl backup log` shows it: 4711, 4711.2 (the
    /// second request in that entry) or 5:4711 (an entry of partition 5).
    #[arg(long, value_name = "ENTRY", value_parser = EntryName::parse, conflicts_with = "at")]
    before: Option<EntryName>,
    /// Restore each partition to its own latest archived write. By default, all partitions stop at
    /// the latest time that the archive has for every partition, and no transaction is torn.
    #[arg(long, conflicts_with_all = ["at", "before"])]
    uneven: bool,
}

#[derive(clap::Args)]
#[command(after_help = time::HELP)]
pub struct Restore {
    #[command(flatten)]
    moment: Moment,
    /// The backup file to write. An existing file is replaced only once the new one is complete.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    location: Location,
}

impl Restore {
    pub fn run(
        self,
        server: &dyn Server,
        file: &ConfigResult,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        restore_to(server, &self.moment, &self.location, file, &self.out, format)
    }
}

pub fn restore_to(
    server: &dyn Server,
    moment: &Moment,
    location: &Location,
    file: &ConfigResult,
    out: &Path,
    format: OutputFormat,
) -> Result<ExitCode> {
    let failed = || format!("cannot write {}", out.display());
    let staging = StagingDir::beside_backup(out).with_context(failed)?;
    let Written { backup, json, text } =
        moment.write(server, location, file, staging.dir(), format)?;
    staging.publish(&backup).with_context(failed)?;
    Progress::new(format).report(json, format_args!("{} has {text}", out.display()));
    Ok(ExitCode::SUCCESS)
}

/// A backup, and its description.
pub struct Written {
    pub backup: PathBuf,
    json: Value,
    pub text: String,
}

impl Moment {
    /// Whether no option is given.
    pub fn is_latest(&self) -> bool {
        self.at.is_none() && self.before.is_none() && !self.uneven
    }

    /// Writes the backup somewhere in `dir`.
    pub fn write(
        &self,
        server: &dyn Server,
        location: &Location,
        file: &ConfigResult,
        dir: &Path,
        format: OutputFormat,
    ) -> Result<Written> {
        let (archive, lineage) = location.open(file)?;
        on_large_stack(server, |replayer| self.replay(replayer, &archive, &lineage, dir, format))
    }

    fn replay(
        &self,
        replayer: &dyn Replayer,
        archive: &Archive,
        lineage: &Lineage,
        dir: &Path,
        format: OutputFormat,
    ) -> Result<Written> {
        let (started, line) = (Instant::now(), Progress::new(format));
        let (stops, state) = match (self.before, self.at) {
            (Some(entry), _) => {
                let entry = start_of_flush(entry, archive, lineage, replayer, &line)?;
                let stops = stops::before(entry, archive, lineage, replayer)?;
                (stops, format!("the state before entry {entry}"))
            }
            (_, Some(time_ms)) => {
                warn_if_inside_flush(time_ms, archive, lineage, replayer, &line)?;
                (stops::at(lineage, time_ms), Point::At(time_ms).to_string())
            }
            _ if self.uneven => (stops::uneven(lineage), Point::Latest.to_string()),
            _ => {
                let stops = stops::latest(lineage)?;
                if let Some(time_ms) = lineage.newest_ms() {
                    warn_if_inside_flush(time_ms, archive, lineage, replayer, &line)?;
                }
                (stops, Point::Latest.to_string())
            }
        };
        let progress = &|step| show_step(&line, step);
        let job = Job { archive, catalog: lineage.root(), dir, progress };
        let parts = replayer.restore_groups(job, lineage, &stops)?;
        check_splits(lineage, &stops, &parts)?;
        let backup = assemble(dir, &stops, &parts)?;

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
            warn_of_later_writes(lineage, &line);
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
        let text = format!(
            "{state}{reaches}: {keys} keys\n{extent}; last write: {last_write}; replayed \
             {replayed} entries in {}",
            squall_hook::Rounded(took)
        );
        Ok(Written { backup, json: result, text })
    }
}

/// Returns the first entry of the flush that `entry` is a part of, or else `entry`.
fn start_of_flush(
    entry: EntryName,
    archive: &Archive,
    lineage: &Lineage,
    replayer: &dyn Replayer,
    line: &Progress,
) -> Result<EntryName> {
    let is_in_partition = !entry.group.is_root() && lineage.catalog(entry.group).is_some();
    let request = is_in_partition.then(|| Request::find(entry, archive, lineage, replayer));
    let Some(request) = request.transpose()?.flatten() else { return Ok(entry) };
    let Some(flush) = request.flush.filter(|_| request.commit.is_none()) else {
        warn_if_inside_flush(request.time_ms.saturating_sub(1), archive, lineage, replayer, line)?;
        return Ok(entry);
    };
    let first = flush.parts(&flushes::near(flush.time_ms, archive, lineage, replayer)?)[0];
    if first.time_ms == flush.time_ms {
        return Ok(entry);
    }
    line.warn(format_args!(
        "entry {entry} is inside a {} that has an entry in each partition; restoring before its \
         first entry, {}",
        flush.name.to_uppercase(),
        first.entry
    ));
    Ok(first.entry)
}

fn warn_if_inside_flush(
    time_ms: u64,
    archive: &Archive,
    lineage: &Lineage,
    replayer: &dyn Replayer,
    line: &Progress,
) -> Result<()> {
    let near = flushes::near(time_ms, archive, lineage, replayer)?;
    let begun = near.iter().filter(|flush| flush.time_ms <= time_ms);
    let mut all = begun.map(|flush| flush.parts(&near));
    if let Some(parts) = all.find(|parts| parts.iter().any(|part| part.time_ms > time_ms)) {
        line.warn(format_args!(
            "that point is inside a {}, which has emptied only some partitions; use --before {}",
            parts[0].name.to_uppercase(),
            parts[0].entry
        ));
    }
    Ok(())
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

/// Returns one file, or a directory in `dir` with a file for each group.
fn assemble(dir: &Path, stops: &Stops, parts: &[Restored]) -> Result<PathBuf> {
    for part in parts {
        fs::set_permissions(&part.file, Permissions::from_mode(0o600))?;
    }
    if let [whole] = parts {
        return Ok(whole.file.clone());
    }
    let dir = dir.join("groups");
    DirBuilder::new().mode(0o700).create(&dir)?;
    for ((group, _), part) in stops.iter().zip(parts) {
        fs::rename(&part.file, dir.join(format!("group-{group}.snap")))?;
    }
    File::open(&dir)?.sync_all()?;
    Ok(dir)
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
