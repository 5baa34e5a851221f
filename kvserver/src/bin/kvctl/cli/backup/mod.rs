//! `kvctl backup`: writes and reads a continuous archive.
//!
//! `squall-archive` has the backup process and the formats. This folder has the options and the
//! output.

mod bring_back;
mod forget;
mod list;
mod location;
mod log;
mod restore;
mod run;
mod stops;
mod time;
mod verify;

use std::process::ExitCode;
use std::thread;

use anyhow::Result;
use clap::Subcommand;
use squall_archive::Utc;
use squall_client::kvctl::replayer::{Replayer, Step};

use super::output::{OutputFormat, Progress, mib};
use super::session::TargetOptions;
use super::{Cluster, Server};

pub const HELP: &str = "\
`backup run` continuously copies snapshots and the log of writes to an archive: an S3 bucket or a
directory. `backup restore` turns any point in time in the archive into a backup file. Load that
file into the running cluster with `backup bring-back`, or create a new cluster from it with `kvctl
snapshot restore`.

For example, to undo a FLUSHALL, find its log entry (here 4711), and restore the state before it:
  kvctl backup log --from s3://bucket/shop --command flushall
  kvctl backup restore --from s3://bucket/shop --before 4711 --out before.snap
  kvctl -f cluster.conf backup bring-back before.snap";

#[derive(Subcommand)]
pub enum Subcommands {
    /// Back up continuously: copy snapshots and the log to an archive, until stopped.
    Run(run::Run),
    /// Show the time ranges that an archive can restore, and the gaps between them.
    List(list::List),
    /// Find writes in an archive by time, command or key.
    Log(log::Log),
    /// Point-in-time recovery: write the data as of a time or log entry to a backup file.
    Restore(restore::Restore),
    /// Restore all or selected keys from a backup file into the running cluster.
    BringBack(bring_back::BringBack),
    /// Test that everything in an archive can be restored. Exit code 1: it is damaged.
    Verify(verify::Verify),
    /// Stop the warnings about an archive whose backups you have stopped or moved on purpose.
    Forget(forget::Forget),
}

impl Subcommands {
    /// Only the subcommands that call `cluster` need a configuration file.
    pub fn run(
        self,
        server: &dyn Server,
        cluster: &dyn Fn() -> Result<Cluster>,
        target: &TargetOptions,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        match self {
            Self::Run(run) => run.run(cluster()?),
            Self::List(list) => list.run(format),
            Self::Log(log) => log.run(server.replayer()?, target, format),
            Self::Restore(restore) => {
                anyhow::ensure!(target.db.is_none(), restore::WHOLE_STATE);
                on_large_stack(server, |replayer| restore.run(replayer, format))
            }
            Self::BringBack(bring_back) => bring_back.run(&cluster()?, target),
            Self::Verify(verify) => on_large_stack(server, |replayer| verify.run(replayer, format)),
            Self::Forget(forget) => forget.run(&cluster()?),
        }
    }
}

fn on_large_stack(
    server: &dyn Server,
    work: impl FnOnce(&dyn Replayer) -> Result<ExitCode> + Send,
) -> Result<ExitCode> {
    let replayer = server.replayer()?;
    thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(replayer.stack_bytes());
        let thread = builder.spawn_scoped(scope, || work(replayer))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn show_step(progress: &Progress, step: Step) {
    // A signal ends the process, so there is no interruption to report.
    let _ = match step {
        Step::Downloading { bytes, total_bytes } => {
            progress.show(format_args!("snapshot: {} of {} MiB", mib(bytes), mib(total_bytes)))
        }
        Step::Loading => progress.show(format_args!("loading the snapshot")),
        Step::Replaying { index, time_ms } => {
            progress.show(format_args!("replayed up to entry {index}, {}", Utc(time_ms)))
        }
        Step::Writing => progress.show(format_args!("writing the backup")),
    };
}
