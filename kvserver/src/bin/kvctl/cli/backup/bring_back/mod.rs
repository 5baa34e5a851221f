//! `kvctl restore --into-cluster`: copies keys from a backup into a cluster that keeps serving.
//!
//! `plan.rs` compares the backup with the cluster, and changes nothing. `write.rs` then sends each
//! key as one command, or leaves it to `large.rs`. `libraries.rs` does both for functions, and
//! `tally.rs` counts and prints the outcomes. The cluster decides in the log entry of each write
//! whether its key exists, so clients may write at the same time.

mod large;
mod libraries;
mod plan;
mod tally;
mod write;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use squall_archive::SnapshotName;
use squall_client::Reply;

use crate::cli::admin::snapshot::warn_of_lacks;
use crate::cli::admin::staging::is_backup_dir;
use crate::cli::import::{DATABASES, LoadOptions, Loader, Memory, Target, feature_level};
use crate::cli::output::Progress;
use crate::cli::session::TargetOptions;
use crate::cli::words::number;
use crate::cli::{BackupContent, Cluster, NOT_DONE};
pub use large::{NAME_PREFIX as TEMPORARY_PREFIX, TemporaryKey};
use plan::Selection;
use tally::{Ending, Listing, Tally};

const PAYLOAD_BYTES_MAX: u64 = 256 << 10;
const UNCHANGED: &str = "nothing was written";

#[derive(clap::Args)]
pub struct BringBack {
    /// The backup file.
    #[arg(value_name = "FILE")]
    input: PathBuf,
    #[command(flatten)]
    options: Options,
}

#[derive(clap::Args)]
pub struct Options {
    /// Restore only the keys that match this pattern, as in KEYS. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Write the keys of --db to this database instead.
    #[arg(long, value_name = "INDEX")]
    into_db: Option<u64>,
    /// Overwrite the keys and libraries that exist now. Their newer content is lost.
    #[arg(long)]
    replace: bool,
    /// Show what would happen, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print each key and library with its outcome: added, replaced, kept or expired.
    #[arg(long)]
    list: bool,
}

/// What happens to a key or library that the cluster has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfPresent {
    Keep,
    Replace,
}

/// The cluster's Unix time, which decides what has expired. This machine's clock may differ.
struct Clock {
    read_at: Instant,
    unix_ms: u64,
}

impl Clock {
    fn of(cluster: &Cluster) -> Result<Self> {
        if let Reply::Array(time) = cluster.execute(command!["TIME"])?
            && let [Reply::Bulk(seconds), Reply::Bulk(us)] = &time[..]
        {
            let unix_ms =
                number::<u64>(seconds)?.saturating_mul(1000) + number::<u64>(us)? / 1000 % 1000;
            return Ok(Self { read_at: Instant::now(), unix_ms });
        }
        bail!("the cluster's reply to TIME has an unknown form")
    }

    fn now_ms(&self) -> u64 {
        self.unix_ms.saturating_add(self.read_at.elapsed().as_millis() as u64)
    }
}

/// What all steps use.
struct Job<'a> {
    backup: &'a dyn BackupContent,
    sink: Sink<'a>,
    clock: Clock,
    if_present: IfPresent,
}

/// The cluster that receives the values.
pub struct Sink<'a> {
    pub target: Target,
    loader: Loader<'a>,
    pub progress: &'a Progress,
}

impl<'a> Sink<'a> {
    pub fn new(cluster: &Cluster, progress: &'a Progress) -> Result<Self> {
        let options = LoadOptions {
            limits: cluster.config.settings.limits(),
            holds_expiries: false,
            skips_modules: false,
            feature_level: feature_level(cluster)?,
        };
        Ok(Self { target: Target::new(cluster)?, loader: Loader::new(options, progress), progress })
    }

    /// Whether a payload is sent in pieces, so that no log entry delays the clients for long.
    pub fn is_large(&self, payload: &[u8]) -> bool {
        payload.len() as u64 > PAYLOAD_BYTES_MAX.min(self.loader.options.limits.value_bytes_max / 2)
    }

    /// Fails if the cluster would refuse writes or evict keys after it has grown like this.
    pub fn check_room(&self, added_bytes: u64, freed_bytes: u64) -> Result<()> {
        let memory = Memory::of(&self.target)?;
        let bytes = memory.used_bytes.saturating_add(added_bytes).saturating_sub(freed_bytes);
        memory.check_fits(bytes).context(NoRoom)
    }

    /// Turns the error reply to the write of a value into an error.
    fn refusal(&self, text: &str) -> anyhow::Error {
        // That is all that a cluster says about a type of a later feature level.
        let lacks_type = text == "ERR Bad data format" && !self.loader.options.has_later_commands();
        let advice =
            if lacks_type { "; upgrade the cluster before you restore an array" } else { "" };
        anyhow!("the cluster refuses it: {text}{advice}")
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the cluster would exceed its memory limit")]
struct NoRoom;

impl BringBack {
    pub fn run(self, cluster: &Cluster, options: &TargetOptions) -> Result<ExitCode> {
        self.options.run(cluster, &self.input, options)
    }
}

impl Options {
    pub fn run(self, cluster: &Cluster, input: &Path, options: &TargetOptions) -> Result<ExitCode> {
        let selection = self.selection(options)?;
        // First, so that a cluster without a leader fails within the user's timeout.
        let clock = Clock::of(cluster)?;
        let backup = open(cluster, input)?;
        warn_of_lacks(input);
        let progress = &Progress::interruptible(cluster.format)?;
        let job = Job {
            backup: &*backup,
            sink: Sink::new(cluster, progress)?,
            clock,
            if_present: if self.replace { IfPresent::Replace } else { IfPresent::Keep },
        };
        self.bring_back(&job, &selection)
    }

    fn selection(&self, options: &TargetOptions) -> Result<Selection> {
        ensure!(options.user.is_none(), "this subcommand takes no --user");
        ensure!(
            self.into_db.is_none() || options.db.is_some(),
            "--into-db needs --db, the database of the backup"
        );
        for index in [options.db, self.into_db].into_iter().flatten() {
            ensure!(index < DATABASES, "there is no database {index}; they are 0 to 15");
        }
        let patterns = self.patterns.iter().cloned().map(OsString::into_vec).collect();
        Ok(Selection { database: options.db, patterns, into_database: self.into_db })
    }

    fn bring_back(&self, job: &Job, selection: &Selection) -> Result<ExitCode> {
        let listing = if self.list { Listing::All } else { Listing::FirstKept };
        let mut tally = Tally::new(job.sink.progress, listing);
        let libraries = libraries::plan(job, selection).context(UNCHANGED)?;
        let steps = plan::plan(job, selection, &mut tally).context(UNCHANGED)?;
        if steps.is_empty() && tally.is_empty() {
            job.sink.progress.warn(format_args!("{}", plan::explain_no_match(job.backup)));
            if libraries.is_empty() {
                return Ok(NOT_DONE.into());
            }
        }
        match plan::check_room(job, &steps) {
            Err(error) if error.is::<NoRoom>() => {
                job.sink.progress.warn(format_args!("{UNCHANGED}: {error:#}"));
                return Ok(NOT_DONE.into());
            }
            result => result.context(UNCHANGED)?,
        }
        if self.dry_run {
            steps.iter().for_each(|step| tally.count_key(&step.key, step.outcome()));
            libraries::predict(job, &libraries, &mut tally);
            tally.report(Ending::DryRun);
            return Ok(ExitCode::SUCCESS);
        }
        let result = write::write(job, &steps, &mut tally)
            .and_then(|()| libraries::load(job, &libraries, &mut tally))
            .and_then(|()| tally.check_no_refusals());
        tally.report(if result.is_ok() { Ending::Done } else { Ending::Stopped });
        result.context("not all keys were restored; it is safe to repeat the command")?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Loads a backup. Ctrl-C simply ends the process, since nothing is written yet.
fn open(cluster: &Cluster, file: &Path) -> Result<Box<dyn BackupContent>> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_object = SnapshotName::parse(&format!("snapshots/{name}")).is_some();
    ensure!(
        !is_object
            && (!file.is_dir() || is_backup_dir(file))
            && !file.to_string_lossy().contains("://"),
        "this subcommand takes a backup file, not an archive; for that, use `kvctl restore --from \
         URL --into-cluster`"
    );
    let progress = Progress::new(cluster.format);
    cluster.server.open_backup(file, &mut |bytes| {
        let _ = progress.show(format_args!("reading the backup: {} MiB", bytes >> 20));
    })
}
