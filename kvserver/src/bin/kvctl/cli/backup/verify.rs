//! `kvctl backup verify`: rehearses a restore, and reports each object that would prevent one.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::json;
use squall_archive::{Point, Utc};
use squall_client::kvctl::replayer::{Job, Rehearsal, Replayer};

use super::location::{ConfigResult, Location};
use super::{show_step, time};
use crate::cli::NOT_DONE;
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::{OutputFormat, Progress, or_dash};

const HELP: &str = "\
The command loads each snapshot, replays the log up to the next snapshot, and compares the result
with that snapshot byte by byte. It needs enough memory for the keys, and space for up to three
snapshots in TMPDIR.

Example, for a nightly job:
  kvctl backup verify --from s3://bucket/shop --since '1 day ago'";

#[derive(clap::Args)]
#[command(after_help = format!("{HELP}\n\n{}", time::HELP))]
pub struct Verify {
    /// Begin with the last snapshot before this time, instead of the oldest.
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    since: Option<u64>,
    #[command(flatten)]
    location: Location,
}

impl Verify {
    pub fn run(
        self,
        replayer: &dyn Replayer,
        file: &ConfigResult,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        let staging = StagingDir::temporary()?;
        let (archive, lineage) = self.location.open(file)?;
        let line = Progress::new(format);
        let progress = &|step| show_step(&line, step);
        let job = Job { archive: &archive, catalog: lineage.root(), dir: staging.dir(), progress };
        let Rehearsal { snapshots, compared, replayed, mut problems } =
            replayer.verify_groups(job, &lineage, self.since.unwrap_or(0))?;
        if problems.is_empty() {
            let problem_of =
                |group| Some(lineage.catalog(group)?.locate(Point::Latest).err()?.in_group(group));
            problems.extend(lineage.groups_at(u64::MAX).into_iter().filter_map(problem_of));
        }

        let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
        for problem in &problems {
            line.warn(format_args!("{problem}"));
        }
        let newest_ms = lineage.newest_ms();
        let periods = match lineage.is_split() {
            true => lineage.times_ms().len(),
            false => lineage.root().periods().len(),
        };
        let verdict = match (problems.len(), periods) {
            (0, 1) => format!("the archive is intact up to {}", or_dash(newest_ms.map(Utc))),
            (0, _) => "the archive is intact, with gaps that `kvctl backup list` shows".into(),
            (count, _) => format!("the archive is damaged; problems: {count}"),
        };
        let result = json!({
            "snapshots": snapshots,
            "compared_snapshots": compared,
            "replayed_entries": replayed,
            "periods": periods,
            "newest_unix_ms": newest_ms,
            "problems": problems,
        });
        line.report(
            result,
            format_args!(
                "snapshots loaded: {snapshots}; entries replayed: {replayed}; later snapshots \
                 that the replay has confirmed: {compared}\n{verdict}"
            ),
        );
        Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NOT_DONE) })
    }
}
