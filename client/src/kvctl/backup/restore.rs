//! `kvctl backup restore`: writes the state at one point of an archive as an ordinary backup.

use std::fs::{self, Permissions};
use std::num::NonZeroU32;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use serde_json::json;
use squall_archive::{Point, Utc};

use super::location::Location;
use super::replayer::{Job, Replayer, Restored};
use super::{show_step, time};
use crate::kvctl::admin::staging::StagingDir;
use crate::kvctl::output::{OutputFormat, Progress};

pub const WHOLE_STATE: &str =
    "a restore has all databases; give --db to `kvctl backup bring-back`, which selects from it";

const HELP: &str = "\
Without --at and --before, it restores all that the archive has. It needs as much memory as a node,
and changes neither the archive nor a cluster. Give the result to `kvctl backup bring-back` for a
running cluster, or to `kvctl snapshot restore` for a new one.

Examples:
  kvctl backup restore --from s3://bucket/shop --at '10 min ago' --out shop.snap
  kvctl backup restore --from file:///backup/shop --before 4711 --out shop.snap";

#[derive(clap::Args)]
#[command(after_help = format!("{HELP}\n\n{}", time::HELP))]
pub struct Restore {
    /// Restore the state at this time.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    at: Option<u64>,
    /// Restore the state before this entry, as `kvctl backup log` shows it: 4711 or 4711.2.
    #[arg(long, value_name = "ENTRY", value_parser = parse_entry, conflicts_with = "at")]
    before: Option<Point>,
    /// The backup to write. An existing file is replaced only once the new one is complete.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    location: Location,
}

fn parse_entry(text: &str) -> Result<Point, &'static str> {
    const FORMS: &str = "write it as 4711 or 4711.2; a time belongs after --at";
    let (index, request) = text.split_once('.').map_or((text, None), |(a, b)| (a, Some(b)));
    let index = index.parse().map_err(|_| FORMS)?;
    let request = request.map(str::parse::<NonZeroU32>).transpose().map_err(|_| FORMS)?;
    // Before the first request is before the entry.
    Ok(Point::Before { index, request: request.filter(|nth| nth.get() > 1) })
}

impl Restore {
    pub fn run(self, replayer: &dyn Replayer, format: OutputFormat) -> Result<ExitCode> {
        let started = Instant::now();
        let point = self.before.or(self.at.map(Point::At)).unwrap_or(Point::Latest);
        let out = self.out.display();
        let staging =
            StagingDir::beside(&self.out).with_context(|| format!("cannot write {out}"))?;
        let (archive, catalog) = self.location.open()?;
        let line = Progress::new(format);
        let progress = &|step| show_step(&line, step);
        let job = Job { archive: &archive, catalog: &catalog, dir: staging.dir(), progress };
        let Restored { file, index, time_ms, keys, replayed } = replayer.restore(job, point)?;
        fs::set_permissions(&file, Permissions::from_mode(0o600))?;
        staging.publish(&file).with_context(|| format!("cannot write {out}"))?;

        let took = started.elapsed();
        let reaches = match (point, catalog.newest_ms()) {
            (Point::Latest, Some(newest_ms)) => format!(", as of {}", Utc(newest_ms.max(time_ms))),
            _ => String::new(),
        };
        let last_write = if time_ms == 0 { "none".into() } else { Utc(time_ms).to_string() };
        let result = json!({
            "index": index,
            "unix_ms": time_ms,
            "newest_unix_ms": catalog.newest_ms(),
            "keys": keys,
            "replayed_entries": replayed,
            "seconds": took.as_secs_f64(),
        });
        line.report(
            result,
            format_args!(
                "{out} has {point}{reaches}: {keys} keys\nlast entry: {index}; last write: \
                 {last_write}; replayed {replayed} entries in {}",
                squall_hook::Rounded(took)
            ),
        );
        Ok(ExitCode::SUCCESS)
    }
}
