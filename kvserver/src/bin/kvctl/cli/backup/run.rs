//! `kvctl backup run`: starts the archiver's tasks, reports to the nodes, and stops on a signal.

use std::process::ExitCode;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use serde_json::json;
use squall_archive::{Archiver, Retention, Schedule, Status, Utc};
use squall_client::ArchiveReport;
use squall_client::admin_client::ClusterSource;
use squall_client::kvctl::replayer::Replayer;

use super::location::{Access, ConfigResult, Keys};
use super::time::parse_duration;
use crate::cli::Cluster;
use crate::cli::output::{OutputFormat, Progress};
use crate::cli::refusal::Refusal;

const KEEP_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Without `--keep-snapshots`. One damaged snapshot must not be the end of the archive.
const SNAPSHOTS_DEFAULT: u16 = 2;
const LOG_EVERY_MIN: Duration = Duration::from_millis(10);
/// How often the main thread checks for a signal and a new status.
const TICK: Duration = Duration::from_millis(100);
/// The nodes regard a longer silence as the death of this process.
const REPORT_EVERY_MAX: Duration = Duration::from_secs(10);
const OPEN_PAUSE: Duration = Duration::from_secs(1);
/// The time for a snapshot's upload to be discarded at a stop.
const DISCARD_GRACE: Duration = Duration::from_secs(2);

const HELP: &str = "\
The command resumes where the archive ends, even after it was killed. On SIGTERM or Ctrl-C it
uploads the latest writes before it exits. It deletes old backups once neither --keep nor
--keep-snapshots needs them. While the cluster takes no writes, uploads become up to 60 times rarer.

Examples:
  kvctl -f cluster.conf backup run --to file:///backup/shop
  kvctl -f cluster.conf backup run --to s3://bucket/shop --keep 30d --key-file backup.key
  kvctl -f cluster.conf backup run --to 's3://bucket/shop?endpoint=https://s3.example:9000'
  kvctl -f cluster.conf backup run --to 's3://bucket/shop?sse=aws:kms&storage-class=STANDARD_IA'";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Run {
    /// The archive: s3://BUCKET/PREFIX or file:///PATH. Each cluster needs its own. By default the
    /// environment variable SQUALL_BACKUP_URL, or the setting backup_url.
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Upload the log this often. If all nodes are lost, at most this interval of writes is lost
    /// (the recovery point objective).
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    log_every: Duration,
    /// Upload a full snapshot this often, or sooner if the log grows larger than the last snapshot.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    snapshot_every: Duration,
    /// Retention: keep every point in time within this period restorable. By default 7d, unless
    /// --keep-snapshots is given.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    /// Retention: keep this many snapshots, and the log that follows them. By default 2.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep_snapshots: Option<u16>,
    #[command(flatten)]
    keys: Keys,
}

impl Run {
    pub fn run(self, mut cluster: Cluster, file: &ConfigResult) -> Result<ExitCode> {
        ensure!(self.log_every >= LOG_EVERY_MIN, "--log-every must be at least 10ms");
        ensure!(self.snapshot_every >= self.log_every, "--snapshot-every is below --log-every");
        let progress = Progress::interruptible(cluster.format)?;
        // Each partition has threads, which mostly wait. They can reuse each other's memory.
        squall_hook::limit_heaps(1);
        let access = self.keys.access(self.to.as_deref(), file)?;
        access.check_encryption(file)?;
        let report = ArchiveReport::new(access.open()?.to_string(), self.log_every);
        let Some(archiver) = self.open(&access, &mut cluster, &progress, report.clone())? else {
            return Ok(ExitCode::SUCCESS);
        };
        log::info!("archiving to {}", report.location);
        let archiver = match cluster.server.replayer() {
            Ok(replayer) => archiver.with_idle_pauses(Box::new(|entry| is_write(replayer, entry))),
            Err(_) => archiver,
        };
        let tasks = Tasks::start(Arc::new(archiver), &cluster)?;
        let mut reporter = Reporter::new(&cluster, report);
        let mut checked_at = Instant::now();
        let mut refusal = None;
        while progress.check_interrupted().is_ok() && !tasks.have_ended() {
            let status = tasks.archiver.status();
            if status.failure.is_none() {
                checked_at = Instant::now();
            } else if checked_at.elapsed() > cluster.timeout {
                refusal = Refusal::find(&cluster.config);
                if refusal.is_some() {
                    // The password or the cluster has changed. A restart reads the file again.
                    break;
                }
                checked_at = Instant::now();
            }
            reporter.report(status, &progress);
            thread::sleep(TICK);
        }
        let archiver = Arc::clone(&tasks.archiver);
        let stopped = match (tasks.stop(cluster.timeout), refusal) {
            (stopped, None) => stopped,
            (Ok(()), Some(refusal)) => Err(refusal.into()),
            (Err(error), Some(refusal)) => Err(anyhow!("{error:#}; {refusal}")),
        };
        let mut status = archiver.status();
        if let Err(error) = &stopped {
            status.failure = Some(error.to_string());
        }
        reporter.report(status.clone(), &progress);
        stopped?;
        match status.newest_ms {
            Some(time_ms) => log::info!("stopped; the archive reaches {}", Utc(time_ms)),
            None => log::warn!("stopped before the first snapshot was stored"),
        }
        Ok(ExitCode::SUCCESS)
    }

    fn schedule(&self) -> Schedule {
        let age_default = if self.keep_snapshots.is_some() { Duration::ZERO } else { KEEP_DEFAULT };
        let retention = Retention {
            age: self.keep.unwrap_or(age_default),
            snapshots: self.keep_snapshots.unwrap_or(SNAPSHOTS_DEFAULT).into(),
        };
        Schedule { log_every: self.log_every, snapshot_every: self.snapshot_every, retention }
    }

    /// Waits until the cluster and the bucket respond. Returns `None` after a signal.
    fn open(
        &self,
        access: &Access,
        cluster: &mut Cluster,
        progress: &Progress,
        mut report: ArchiveReport,
    ) -> Result<Option<Archiver>> {
        while progress.check_interrupted().is_ok() {
            let mut source = ClusterSource::new(&cluster.config, cluster.timeout);
            let error = match Archiver::open(access.open()?, self.schedule(), &mut source) {
                Ok(archiver) => return Ok(Some(archiver)),
                Err(error) => error,
            };
            let refusal = Refusal::find(&cluster.config);
            // The nodes may have started meanwhile, with an id that the file does not give.
            let id = cluster.config.settings.cluster_id;
            cluster.config.adopt_running_id();
            if let Some(refusal) = refusal
                && cluster.config.settings.cluster_id == id
            {
                return Err(refusal.into());
            }
            // Also a permanent failure: a service that restarts for ever must raise an alert.
            let is_first = report.failure.replace(error.to_string()).is_none();
            cluster.admin().report_archive(&report);
            if !error.is_transient() {
                return Err(error.into());
            }
            if is_first {
                log::warn!("{error}; retrying until it succeeds");
            }
            thread::sleep(OPEN_PAUSE);
        }
        Ok(None)
    }
}

/// The comparison of the replicas has entries in an idle cluster too.
fn is_write(replayer: &dyn Replayer, entry: &Bytes) -> bool {
    let mut has_write = false;
    let listed = replayer.commands(entry, &mut |command| has_write |= command.name != "check");
    has_write || listed.is_err()
}

struct Tasks {
    archiver: Arc<Archiver>,
    follower: JoinHandle<Result<()>>,
    uploader: JoinHandle<()>,
    snapshots: JoinHandle<()>,
    partitions: JoinHandle<Result<()>>,
}

impl Tasks {
    fn start(archiver: Arc<Archiver>, cluster: &Cluster) -> Result<Self> {
        let named = |name: &str| thread::Builder::new().name(name.into());
        let parts =
            || (Arc::clone(&archiver), ClusterSource::new(&cluster.config, cluster.timeout));
        let (own, mut source) = parts();
        let follower = named("follower").spawn(move || Ok(own.follow_log(&mut source)?))?;
        let (own, mut source) = parts();
        let snapshots = named("snapshots").spawn(move || own.keep_snapshots(&mut source))?;
        let own = Arc::clone(&archiver);
        let uploader = named("uploader").spawn(move || own.upload_log())?;
        let (own, config, timeout) =
            (Arc::clone(&archiver), cluster.config.clone(), cluster.timeout);
        let source_of = move |group| ClusterSource::of_group(&config, timeout, group);
        let partitions =
            named("partitions").spawn(move || Ok(own.follow_partitions(&source_of)?))?;
        Ok(Self { archiver, follower, uploader, snapshots, partitions })
    }

    /// Whether any task has. Before a stop that is an error or a panic.
    fn have_ended(&self) -> bool {
        self.follower.is_finished()
            || self.uploader.is_finished()
            || self.snapshots.is_finished()
            || self.partitions.is_finished()
    }

    /// Fails unless the archive then has all writes that preceded this call.
    fn stop(self, timeout: Duration) -> Result<()> {
        self.archiver.stop();
        let has_partitions =
            || self.partitions.is_finished() || self.archiver.has_stored_partitions();
        let is_stored = holds_within(timeout, || self.uploader.is_finished() && has_partitions());
        holds_within(DISCARD_GRACE, || {
            self.snapshots.is_finished() && self.partitions.is_finished()
        });
        let has_panicked = self.snapshots.is_finished() && self.snapshots.join().is_err();
        if !is_stored {
            let reason = self.archiver.status().failure.unwrap_or("timed out".into());
            bail!("the latest writes are not in the archive: {reason}");
        }
        ensure!(!has_panicked && self.uploader.join().is_ok(), "a task has panicked");
        let join =
            |task: JoinHandle<_>| task.join().unwrap_or_else(|_| bail!("a task has panicked"));
        join(self.follower)?;
        if self.partitions.is_finished() { join(self.partitions) } else { Ok(()) }
    }
}

fn holds_within(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !condition() && started.elapsed() < timeout {
        thread::sleep(TICK / 10);
    }
    condition()
}

/// Sends the status to the nodes when it changes, and in between as a sign of life.
struct Reporter {
    admin: squall_client::AdminClient,
    format: OutputFormat,
    report: ArchiveReport,
    interval: Duration,
    sent_at: Option<Instant>,
}

impl Reporter {
    fn new(cluster: &Cluster, report: ArchiveReport) -> Self {
        let interval = report.log_every.min(REPORT_EVERY_MAX);
        Self { admin: cluster.admin(), format: cluster.format, report, interval, sent_at: None }
    }

    fn report(&mut self, status: Status, progress: &Progress) {
        let report = &mut self.report;
        let has_changed =
            (report.newest_unix_ms, &report.failure) != (status.newest_ms, &status.failure);
        if !has_changed && self.sent_at.is_some_and(|at| at.elapsed() < self.interval) {
            return;
        }
        (report.newest_unix_ms, report.failure) = (status.newest_ms, status.failure);
        if has_changed && self.format == OutputFormat::Json {
            let line =
                json!({ "newest_unix_ms": report.newest_unix_ms, "failure": report.failure });
            progress.report(line, format_args!(""));
        }
        self.sent_at = Some(Instant::now());
        self.admin.report_archive(report);
    }
}
