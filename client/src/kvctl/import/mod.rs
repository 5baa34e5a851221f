//! `kvctl import`: its options, and the import of a file.
//!
//! `load.rs` turns RDB data into commands, and `target.rs` sends them. For a running server,
//! `source.rs` speaks the replication protocol, `translate.rs` adapts the commands, and `follow.rs`
//! directs both and switches over.

/// Builds a [`Command`] from strings and bytes.
macro_rules! command {
    ($($word:expr),*) => { Vec::from([$(bytes::Bytes::copy_from_slice($word.as_ref())),*]) };
}

mod follow;
mod load;
mod source;
mod target;
mod translate;

use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::progress::Progress;
use super::{Cluster, NOT_DONE};
use load::Loader;
use target::Target;

type Command = Vec<bytes::Bytes>;

const HELP: &str = "\
A file may be from Redis 2.8 to 8 or from Valkey. kvctl verifies all of it before it writes.

With --from, kvctl copies the data as a replica does, and then applies each write. To switch over,
type `switch` and Enter, or send SIGUSR1. kvctl pauses the source's writes, applies the last ones,
and makes the source refuse all further writes. Then point the applications at the cluster; they
must not write to it earlier. Ctrl-C before the switch-over leaves the source as it was.

Examples:
  kvctl import dump.rdb
  kvctl import --from redis.example:6379 --user mover --password-file secret.txt
  kvctl import --from redis.example:6379 --switch-over && ./repoint-applications

Exit codes: 0 done; 1 nothing was written, because the cluster has keys or the file is unusable;
2 failed or interrupted.";

#[derive(clap::Args)]
#[command(after_help = HELP, group = clap::ArgGroup::new("source").required(true))]
pub struct Import {
    /// The RDB file to read.
    #[arg(value_name = "FILE", group = "source")]
    input: Option<PathBuf>,
    /// Follow this running Redis or Valkey primary.
    #[arg(long, value_name = "HOST:PORT", group = "source")]
    from: Option<String>,
    /// The source's ACL user.
    #[arg(long, value_name = "NAME", conflicts_with = "input")]
    user: Option<String>,
    /// A file with the source's password; by default the variable REDISCLI_AUTH has it.
    #[arg(long, value_name = "FILE", conflicts_with = "input")]
    password_file: Option<PathBuf>,
    /// Switch over as soon as the cluster has caught up.
    #[arg(long, conflicts_with = "input")]
    switch_over: bool,
    /// Delete all keys of the cluster first.
    #[arg(long)]
    flush: bool,
    /// Keep the cluster's keys, except those that the file has too.
    #[arg(long, conflicts_with_all = ["from", "flush"])]
    merge: bool,
    /// Omit the keys of modules, such as RedisJSON, instead of failing.
    #[arg(long)]
    skip_modules: bool,
    /// Only let keys expire again, after an import with --from was killed.
    #[arg(long, group = "source", conflicts_with_all = ["flush", "merge", "switch_over"])]
    release_expiries: bool,
}

impl Import {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let mut target = Target::new(cluster)?;
        let keys = Target::count_keys(cluster)?;
        let progress = &Progress::start(cluster.json)?;
        if keys > 0 && !(self.flush || self.merge || self.release_expiries) {
            let merge = if self.input.is_some() { ", or --merge to keep them" } else { "" };
            progress.warn(format_args!(
                "nothing was written: the cluster has {keys} keys; add --flush to delete \
                 them{merge}"
            ));
            return Ok(NOT_DONE.into());
        }
        let loader = Loader {
            limits: cluster.config.settings.limits(),
            holds_expiries: self.from.is_some(),
            skips_modules: self.skip_modules,
            progress,
        };
        if let Some(path) = &self.input {
            return self.import_file(path, &loader, target);
        }
        if let Some(address) = &self.from {
            let endpoint = source::Endpoint {
                address,
                user: self.user.as_deref(),
                password: self.password()?,
                timeout: cluster.timeout,
            };
            follow::run(&endpoint, &loader, target, self.switch_over)?;
        } else {
            target.release_all_expiries()?;
            progress.report(json!({ "event": "done" }), format_args!("no expiry is held back"));
        }
        Ok(ExitCode::SUCCESS)
    }

    fn password(&self) -> Result<Option<String>> {
        let Some(path) = &self.password_file else {
            return Ok(std::env::var("REDISCLI_AUTH").ok());
        };
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the password from {}", path.display()))?;
        Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
    }

    fn import_file(&self, path: &Path, loader: &Loader, mut target: Target) -> Result<ExitCode> {
        let (started, name, progress) = (Instant::now(), path.display(), loader.progress);
        let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
        let (metadata, mut file) = (file.metadata()?, BufReader::new(file));
        ensure!(metadata.is_file(), "{name} is not a regular file, and kvctl must read it twice");
        let size = Some(metadata.len());
        let verified = loader.load(&mut file, size, "verifying", &mut |_, _| Ok(()));
        progress.check().context("nothing was written")?;
        if let Err(error) = verified {
            progress.warn(format_args!("nothing was written: {name}: {error:#}"));
            return Ok(NOT_DONE.into());
        }
        // Commands after the checksum would be lost unnoticed.
        let end = file.stream_position()?;
        if end < metadata.len() {
            progress.warn(format_args!(
                "nothing was written: {name} continues after its RDB data, at byte {end}; if it is \
                 an append-only file, start Redis with it and use --from"
            ));
            return Ok(NOT_DONE.into());
        }
        file.rewind()?;
        if self.flush {
            target.push(0, command!["FLUSHALL"])?;
        }
        loader
            .import(&mut file, size, &mut target, started)
            .context("the import is incomplete; repeat it with --flush or --merge")?;
        Ok(ExitCode::SUCCESS)
    }
}
