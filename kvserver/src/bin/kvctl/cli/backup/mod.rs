//! `kvctl backup`: writes and reads a continuous archive.
//!
//! `squall-archive` has the backup process and the formats. This folder has the options and the
//! output.

pub mod bring_back;
mod flushes;
mod forget;
mod list;
mod location;
mod log;
mod restore;
mod run;
mod stops;
mod time;
mod undo;
mod verify;

use std::process::ExitCode;
use std::thread;

use anyhow::Result;
use clap::Subcommand;
use squall_archive::Utc;
use squall_client::kvctl::replayer::{Replayer, Step};

pub use self::location::{ConfigResult, Keys, Location};
pub use self::restore::{Moment, restore_to};
pub use self::time::HELP as TIME_HELP;
use super::output::{OutputFormat, Progress, mib};
use super::session::TargetOptions;
use super::{Cluster, Server};

pub const HELP: &str = "\
`backup run` continuously copies snapshots and the log of writes to an archive: an S3 bucket or a
directory. `backup undo` takes back a wrong write, and `kvctl restore` restores any point in time.
With the setting backup_url in the configuration file, no command needs the archive's address.

For example, to undo a FLUSHALL, find its log entry (here 4711):
  kvctl backup log --command flushall
  kvctl backup undo 4711";

#[derive(Subcommand)]
pub enum Subcommands {
    /// Back up continuously: copy snapshots and the log to an archive, until stopped.
    Run(run::Run),
    /// Show the time ranges that an archive can restore, and the gaps between them.
    List(list::List),
    /// Find writes in an archive by time, command or key.
    Log(log::Log),
    /// Take back a write, such as a FLUSHALL, and keep all writes before and after it.
    Undo(undo::Undo),
    /// As `kvctl restore --out`.
    #[command(hide = true)]
    Restore(restore::Restore),
    /// As `kvctl restore FILE --into-cluster`.
    #[command(hide = true)]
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
        (file, target): (&ConfigResult, &TargetOptions),
        format: OutputFormat,
    ) -> Result<ExitCode> {
        match self {
            Self::Run(run) => run.run(cluster()?, file),
            Self::List(list) => list.run(file, format),
            Self::Log(log) => log.run(server.replayer()?, target, file, format),
            Self::Undo(undo) => undo.run(&cluster()?, server.replayer()?, target, file),
            Self::Restore(restore) => {
                anyhow::ensure!(target.db.is_none(), restore::WHOLE_STATE);
                restore.run(server, file, format)
            }
            Self::BringBack(bring_back) => bring_back.run(&cluster()?, target),
            Self::Verify(verify) => {
                on_large_stack(server, |replayer| verify.run(replayer, file, format))
            }
            Self::Forget(forget) => forget.run(&cluster()?),
        }
    }
}

pub fn on_large_stack<T: Send>(
    server: &dyn Server,
    work: impl FnOnce(&dyn Replayer) -> Result<T> + Send,
) -> Result<T> {
    let replayer = server.replayer()?;
    thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(replayer.stack_bytes());
        let thread = builder.spawn_scoped(scope, || work(replayer))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub fn show_step(progress: &Progress, step: Step) {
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
