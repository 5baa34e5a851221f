//! `kvctl import`: its options and exit codes.
//!
//! `file.rs` directs the import of files, and `follow.rs` that of a running server, whose
//! replication protocol `source/` speaks. Both obtain RDB data, and try it in `rehearsal.rs` before
//! they change the cluster. `load.rs` turns it into commands, and `target.rs` sends them.
//! `scan.rs` follows a server that allows no replicas. `commands.rs` reads the commands that follow
//! RDB data, and `translate/` adapts them. `partitions.rs` divides those of several keys.
//! `settings/` imports a `redis.conf` or an ACL file instead of data.
//! `kvctl restore` uses `load.rs` and `target.rs` too.

mod append_only;
mod commands;
mod expiry;
mod file;
mod follow;
#[cfg(fuzzing)]
pub(super) mod fuzzing;
mod input;
mod load;
mod manifest;
mod memory;
mod metrics;
mod modules;
mod partitions;
mod producers;
mod rehearsal;
mod scan;
mod settings;
mod source;
mod target;
mod translate;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::output::Progress;
use super::session::TargetOptions;
use super::switch::{SwitchOver, SwitchRequest};
use super::{Cluster, Command, NOT_DONE, words};
pub(super) use load::{Destination, LoadOptions, Loader};
pub(super) use memory::Memory;
pub(super) use metrics::feature_level;
use settings::Effect;
use source::{Control, Endpoint, Fence, NoReplicas};
use target::ExistingKeys;
pub(super) use target::{DATABASES, Target};

/// The database in which a connection starts. Commands that concern no database run there.
const DEFAULT_DATABASE: u64 = 0;

/// A command, and the index of the database that it applies to.
#[derive(Debug, PartialEq)]
struct DatabaseCommand {
    database: u64,
    command: Command,
}

/// The context of an error in the input that showed before the cluster was changed.
#[derive(Debug, thiserror::Error)]
#[error("nothing was written")]
struct Unusable;

const HELP: &str = "\
FILE is an RDB file, an append-only file or an appendonlydir, from Redis 2.8 to 8 or from Valkey,
with or without gzip. kvctl verifies all of it before it writes.

FILE may also be a redis.conf or an ACL file. kvctl then creates its users, applies the settings
that can change at run time, prints the lines to add to the cluster's configuration file, and lists
what does not apply.

With --from, kvctl copies the data as a replica does, and then applies each write. To switch over,
type `switch` and Enter, or send SIGUSR1. kvctl pauses the source's writes, applies the last ones,
and makes the source refuse all further writes. Then point the applications at the cluster; they
must not write to it earlier. Ctrl-C before the switch-over leaves the source as it was.
--user, --password-file, --cacert, --cert and --sni apply to the source. Its password may also be in
the URL or in REDISCLI_AUTH, but not in KVCTL_PASSWORD.

A source that allows no replicas, such as a managed service, is read by SCAN and DUMP, in repeated
passes. The switch-over then takes as long as one pass. If kvctl cannot stop the source's writes, it
says so: stop the applications before you switch over.

Examples:
  kvctl import dump.rdb
  kvctl import /var/lib/redis/appendonlydir
  kvctl import --dry-run /etc/redis/redis.conf
  kvctl import --from redis.example:6379 --user mover --password-file secret.txt
  kvctl import --from rediss://redis.example:6380 --cacert ca.pem
  kvctl import --from redis.example:6379 --switch-over && ./repoint-applications

Exit codes: 0 done; 1 nothing was written, because the cluster has keys or the data is unusable;
2 failed or interrupted.";

#[derive(clap::Args)]
#[command(after_help = HELP, group = clap::ArgGroup::new("source").required(true))]
pub struct Import {
    /// The file or directory to read.
    #[arg(value_name = "FILE", group = "source")]
    input: Option<PathBuf>,
    /// Replicate from this running Redis or Valkey primary; also takes a redis:// or rediss:// URL.
    #[arg(long, value_name = "HOST:PORT", group = "source")]
    from: Option<String>,
    /// Read the source by SCAN and DUMP, even if it allows replicas.
    #[arg(long, requires = "from")]
    scan: bool,
    /// Switch over as soon as the cluster has caught up.
    #[arg(long, conflicts_with = "input")]
    switch_over: bool,
    /// Delete all keys of the cluster first.
    #[arg(long)]
    flush: bool,
    /// Keep the cluster's existing keys; the file overwrites keys with the same name.
    #[arg(long, conflicts_with_all = ["from", "flush"])]
    merge: bool,
    /// Verify the file or reach the source, and show what would change, but change nothing.
    #[arg(long, conflicts_with = "release_expiries")]
    dry_run: bool,
    /// Omit the keys of modules, instead of failing. JSON and Redis's Bloom filters are imported.
    #[arg(long)]
    skip_modules: bool,
    /// Import nothing; only re-enable key expiry after an import with --from was killed.
    #[arg(long, group = "source", conflicts_with_all = ["flush", "merge", "switch_over"])]
    release_expiries: bool,
}

impl Import {
    pub fn run(self, cluster: &Cluster, login: &TargetOptions) -> Result<ExitCode> {
        let target = Target::new(cluster)?;
        let keys = Target::count_keys(cluster)?;
        let progress = &Progress::interruptible(cluster.format)?;
        let keeps_keys = self.release_expiries || self.settings_file().is_some();
        if keys > 0 && !(self.flush || self.merge || keeps_keys) {
            let merge = if self.input.is_some() { ", or --merge to keep them" } else { "" };
            progress.warn(format_args!(
                "nothing was written: the cluster has {keys} keys; add --flush to delete \
                 them{merge}"
            ));
            return Ok(NOT_DONE.into());
        }
        match self.import(cluster, login, target, progress) {
            Err(error) if error.is::<Unusable>() => {
                // An interruption is no fault of the input, and has another exit code.
                progress.check_interrupted().context(Unusable)?;
                progress.warn(format_args!("{error:#}"));
                Ok(NOT_DONE.into())
            }
            result => result.map(|()| ExitCode::SUCCESS),
        }
    }

    fn settings_file(&self) -> Option<&Path> {
        self.input.as_deref().filter(|path| settings::is_settings_file(path))
    }

    fn import(
        &self,
        cluster: &Cluster,
        login: &TargetOptions,
        mut target: Target,
        progress: &Progress,
    ) -> Result<()> {
        if let Some(path) = self.settings_file() {
            ensure!(!self.flush, "--flush is for data, and {} has settings", path.display());
            let effect = if self.dry_run { Effect::DryRun } else { Effect::Apply };
            return settings::run(path, cluster, &target, progress, effect);
        }
        let options = LoadOptions {
            limits: cluster.config.settings.limits(),
            holds_expiries: self.from.is_some(),
            skips_modules: self.skip_modules,
            // The commands for an earlier level work at every later one.
            feature_level: metrics::feature_level(cluster).unwrap_or(0),
        };
        let loader = &Loader::new(options, progress);
        if let Some(path) = &self.input {
            if self.dry_run {
                return file::dry_run(path, cluster, loader, &target);
            }
            let existing = if self.flush { ExistingKeys::Delete } else { ExistingKeys::Keep };
            return file::run(path, cluster, loader, target, existing);
        }
        if let Some(url) = &self.from {
            let endpoint = Endpoint { remote: login.other_server(url)?, timeout: cluster.timeout };
            let keys = Target::count_keys(cluster)?;
            if keys > 0 {
                refuse_after_switch_over(&endpoint, keys)?;
            }
            if self.dry_run {
                Control::connect(&endpoint)?.check_is_primary()?;
                progress.report(
                    json!({ "event": "dry_run", "deleted_keys": keys }),
                    format_args!(
                        "the import would delete the cluster's {keys} keys, and copy all of the \
                         source's; nothing was written"
                    ),
                );
                return Ok(());
            }
            target.is_untouched = keys == 0 && !self.flush;
            return self.follow(&endpoint, cluster, loader, &mut target);
        }
        debug_assert!(self.release_expiries, "clap requires one option of the group `source`");
        target.release_all_expiries()?;
        progress.report(json!({ "event": "done" }), format_args!("key expiry is not suspended"));
        Ok(())
    }

    /// Follows the source as a replica if that is possible, and by scans otherwise.
    fn follow(
        &self,
        endpoint: &Endpoint,
        cluster: &Cluster,
        loader: &Loader,
        target: &mut Target,
    ) -> Result<()> {
        let when = if self.switch_over { SwitchOver::AtOnce } else { SwitchOver::OnRequest };
        let switch = &SwitchRequest::listen(when)?;
        if !self.scan {
            match follow::run(endpoint, cluster, loader, target, switch) {
                Err(error) if error.is::<NoReplicas>() => {
                    let reason = error.root_cause();
                    loader.progress.warn(format_args!("{reason}; reading by SCAN and DUMP"));
                }
                result => return result,
            }
        }
        // A key that changes is written as a whole, so it may expire in the cluster meanwhile.
        let options = LoadOptions { holds_expiries: false, ..loader.options };
        scan::run(endpoint, cluster, &Loader::new(options, loader.progress), target, switch)
            .with_context(|| format!("cannot import from {}", endpoint.remote.url))
    }
}

/// The applications have then moved, and the cluster's `keys` are the live ones.
fn refuse_after_switch_over(endpoint: &Endpoint, keys: i64) -> Result<()> {
    // The import explains why a source cannot be reached.
    let Ok(mut control) = Control::connect(endpoint) else { return Ok(()) };
    let Some(undo) = Fence::undo_if_closed(&mut control)? else { return Ok(()) };
    Err(anyhow::anyhow!(
        "the source refuses writes, as after a switch-over, so the cluster's {keys} keys may be \
         the live ones. To delete them and start again, first send the source `{undo}`"
    )
    .context(Unusable))
}
