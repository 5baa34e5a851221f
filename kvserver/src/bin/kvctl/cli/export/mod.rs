//! `kvctl export`: its options and exit codes.
//!
//! `file.rs` writes an RDB file; with `--url`, `download.rs` receives one.
//!
//! `follow.rs` directs the export to a running server: `choice.rs` selects nodes, `node.rs`
//! receives commands from them, and `target.rs` sends them on. `verify.rs` compares both sides, and
//! `fence.rs` stops the cluster's writes.

mod choice;
mod download;
mod fence;
mod file;
mod follow;
mod node;
mod target;
mod types;
mod verify;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};

use super::output::{OutputFormat, Progress};
use super::remote::Remote;
use super::session::TargetOptions;
use super::switch::SwitchOver;
use super::{Cluster, NOT_DONE};

/// Either side may take this long for one large value.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The export fails if it completes no round for this long, and fails again.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A failure after which the export continues on new connections.
#[derive(Debug, thiserror::Error)]
enum Setback {
    #[error("the connection to the cluster failed: {0}")]
    Cluster(io::Error),
    #[error("the connection to the target failed: {0}")]
    Target(io::Error),
    #[error("key {0} has expired at the target before its change arrived")]
    Expired(String),
    /// The cluster does not know what the target lacks.
    #[error("{0}; copying everything again")]
    Compacted(String),
}

/// Why the target or the cluster is not fit for a copy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unfit(String);

const HELP: &str = "\
FILE is a point-in-time copy of the keys and functions, with every write that was acknowledged
before the command. It replaces an older file only when it is complete and on disk. Redis from 7.0
on and Valkey load it; if hash fields expire, it needs Redis 7.4 or, with --valkey, Valkey 9. JSON
documents and Bloom filters need their modules. kvctl needs memory for the keys, and disk space for
a temporary backup next to the file. With --url, the server produces the file instead, and kvctl
downloads it with SYNC.

With --to, kvctl copies all data to a running server, and then replicates each change. To switch
over, type `switch` and Enter, or send SIGUSR1. kvctl compares both sides, makes the cluster refuse
all further writes, and replicates the last writes. Then point the applications at the target; they
must not use it earlier. Ctrl-C before the switch-over leaves the cluster as it was. Users and
settings are not migrated.
--user, --password-file, --cacert, --cert and --sni apply to the target. Its password may also be in
the URL or in REDISCLI_AUTH, but not in KVCTL_PASSWORD.

Examples:
  kvctl export dump.rdb && redis-server --dbfilename dump.rdb --appendonly no
  kvctl export --to redis.example:6379 --user mover --password-file secret.txt
  kvctl export --to rediss://redis.example:6380 --switch-over && ./repoint-applications

Exit codes: 0 done; 1 nothing was written, because the target has keys, is too old, lacks a data
type, or is a replica, a shard or this cluster, or because the cluster has switched over; 2 failed
or interrupted. That the target cannot expire hash fields is detected only during the copy, after
--flush has emptied the target, and gives exit code 2.";

#[derive(clap::Args)]
#[command(after_help = HELP, group = clap::ArgGroup::new("destination").required(true))]
pub struct Export {
    /// The RDB file to write.
    #[arg(value_name = "FILE", group = "destination")]
    output: Option<PathBuf>,
    /// Write the expiry times of hash fields in Valkey's format, and fail if Valkey lacks a type.
    #[arg(long, conflicts_with = "to")]
    valkey: bool,
    /// Replace an existing FILE even if a partition has no quorum, so that its keys may be missing.
    #[arg(long, conflicts_with = "to")]
    partial: bool,
    /// Replicate to this running Redis or Valkey primary; also accepts a redis:// or rediss:// URL.
    #[arg(long, value_name = "HOST:PORT", group = "destination")]
    to: Option<String>,
    /// Switch over as soon as the target has caught up.
    #[arg(long, conflicts_with = "output")]
    switch_over: bool,
    /// Delete all keys and functions of the target first.
    #[arg(long, conflicts_with = "output")]
    flush: bool,
    /// Switch over without comparing both sides.
    #[arg(long, conflicts_with = "output")]
    no_verify: bool,
    /// Check the target and show what would be deleted there, but change nothing.
    #[arg(long, conflicts_with = "output")]
    dry_run: bool,
}

impl Export {
    /// Exports from the server of `--url`.
    pub fn download(
        self,
        remote: &Remote,
        timeout: Duration,
        format: OutputFormat,
    ) -> Result<ExitCode> {
        let output = self.output.context(
            "--to must survive a failover, so it needs the cluster's configuration file",
        )?;
        let export = file::ExportFile { output, valkey: self.valkey, partial: self.partial };
        download::run(&export, remote, timeout, &Progress::interruptible(format)?)
            .with_context(|| format!("cannot export to {}", export.output.display()))?;
        Ok(ExitCode::SUCCESS)
    }

    pub fn run(self, cluster: &Cluster, login: &TargetOptions) -> Result<ExitCode> {
        if let Some(output) = self.output {
            return file::ExportFile { output, valkey: self.valkey, partial: self.partial }
                .run(cluster);
        }
        let url = self.to.expect("clap requires one option of the group `destination`");
        let remote = &login.other_server(&url)?;
        let progress = &Progress::interruptible(cluster.format)?;
        let options = follow::Options {
            when: if self.switch_over { SwitchOver::AtOnce } else { SwitchOver::OnRequest },
            may_flush: self.flush,
            verifies: !self.no_verify,
            is_dry_run: self.dry_run,
        };
        match follow::run(cluster, remote, options, progress) {
            Err(error) if error.is::<Unfit>() => {
                progress.warn(format_args!("nothing was written: {error:#}"));
                Ok(NOT_DONE.into())
            }
            result => {
                result.with_context(|| format!("cannot export to {}", remote.url))?;
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}
