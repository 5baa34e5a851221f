//! Writes the cluster's data as an RDB file, by way of a backup.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde_json::json;
use squall_rdb::Format;

use super::Cluster;
use super::progress::Progress;
use super::scratch::Scratch;

const HELP: &str = "\
The file has the keys and functions of one moment, with every write that was acknowledged before.
It replaces an older file only when it is complete and on disk. Redis from 7.0 on and Valkey load
it; if hash fields expire, it needs Redis 7.4 or, with --valkey, Valkey 9.

kvctl needs as much memory as a node, and disk space for a temporary backup next to the file.

Example:
  kvctl export dump.rdb && redis-server --dbfilename dump.rdb --appendonly no";

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Export {
    /// The RDB file to write.
    #[arg(value_name = "FILE")]
    output: PathBuf,
    /// Write the expiries of hash fields for Valkey instead of Redis.
    #[arg(long)]
    valkey: bool,
}

impl Export {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let name = self.output.display();
        self.write(cluster).with_context(|| format!("cannot export to {name}"))?;
        Ok(ExitCode::SUCCESS)
    }

    fn write(&self, cluster: &Cluster) -> Result<()> {
        let scratch = Scratch::beside(&self.output)?;
        let progress = &Progress::start(cluster.json)?;
        let [backup, part] = ["backup", "rdb"].map(|name| scratch.path(name));
        let info = cluster.server.save(&mut cluster.admin(), None, &backup, &mut |now| {
            let percent = 100 * now.bytes / now.total_bytes.max(1);
            progress.show(format_args!("copying the state: {percent} %")).is_ok()
        })?;

        let file = File::options().write(true).create_new(true).mode(0o600).open(&part)?;
        let mut out = BufWriter::new(Metered { file, bytes: 0, progress });
        let newer = if self.valkey { Format::Valkey9 } else { Format::Redis74 };
        let (format, keys) = cluster.server.export(&backup, newer, &mut out)?;
        out.flush()?;
        let Metered { file, bytes, .. } = out.get_ref();
        file.sync_all()?;
        scratch.publish(&part)?;

        let servers = match format {
            Format::Redis70 => "Redis 7.0 or later, and Valkey",
            Format::Redis74 => "Redis 7.4 or later, because hash fields expire",
            Format::Valkey9 => "Valkey 9 or later, because hash fields expire",
        };
        let (version, revision) = (format.version(), info.revision);
        progress.report(
            json!({ "keys": keys, "bytes": bytes, "revision": revision, "rdb_version": version }),
            format_args!("exported {keys} keys in {bytes} bytes, for {servers}"),
        );
        Ok(())
    }
}

struct Metered<'a> {
    file: File,
    bytes: usize,
    progress: &'a Progress,
}

impl Write for Metered<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.show(format_args!("writing: {} MiB", self.bytes >> 20))?;
        self.file.write(bytes).inspect(|count| self.bytes += count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
