//! Writes the cluster's data as an RDB file, by way of a backup.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use serde_json::json;
use squall_client::kvctl::Exported;
use squall_rdb::{Format, Reader};

use crate::cli::Cluster;
use crate::cli::admin::percent_received;
use crate::cli::admin::snapshot::{check_replaceable, warn_of_lacks};
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::Progress;
use crate::cli::words::excerpt;

pub struct ExportFile {
    pub output: PathBuf,
    /// Whether the expiries of hash fields are written for Valkey instead of Redis.
    pub valkey: bool,
    /// Whether it replaces a file even if a partition has no quorum.
    pub partial: bool,
}

impl ExportFile {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let name = self.output.display();
        self.write(cluster).with_context(|| format!("cannot export to {name}"))?;
        Ok(ExitCode::SUCCESS)
    }

    fn write(&self, cluster: &Cluster) -> Result<()> {
        let staging = StagingDir::beside(&self.output)?;
        let progress = &Progress::interruptible(cluster.format)?;
        let backup_path = staging.path("backup");
        let backup = cluster.server.save_available(
            &mut cluster.admin(),
            None,
            &backup_path,
            &mut |now| {
                progress
                    .show(format_args!("copying the state: {} %", percent_received(&now)))
                    .is_ok()
            },
        )?;

        if !self.partial {
            check_replaceable(&self.output, &backup_path)?;
        }
        let lacks = warn_of_lacks(&backup_path);

        let rdb_path = staging.path("rdb");
        let file = File::options().write(true).create_new(true).mode(0o600).open(&rdb_path)?;
        let mut out = BufWriter::new(ProgressWriter { file, bytes: 0, progress });
        let format_if_fields_expire = if self.valkey { Format::Valkey9 } else { Format::Redis74 };
        let converted = cluster.server.convert(&backup_path, format_if_fields_expire, &mut out);
        let exported = converted.map_err(without_temporary_path)?;
        let Exported { format, keys, .. } = exported;
        out.flush()?;
        let ProgressWriter { file, bytes, .. } = out.get_ref();
        file.sync_all()?;
        let version = Reader::new(File::open(&rdb_path)?)?.version();
        staging.publish(&rdb_path)?;

        let servers = match format {
            _ if version != format.version() => "Redis 8.8 or later, because there are arrays",
            Format::Redis70 => "Redis 7.0 or later, and Valkey",
            Format::Redis74 => "Redis 7.4 or later, because hash fields expire",
            Format::Valkey9 => "Valkey 9 or later, because hash fields expire",
        };
        let caveats = caveats(&exported);
        caveats.iter().for_each(|caveat| progress.warn(format_args!("{caveat}")));
        let servers = if caveats.is_empty() { servers } else { "some servers only" };
        progress.report(
            json!({
                "keys": keys,
                "bytes": bytes,
                "revision": backup.revision,
                "rdb_version": version,
                "lacks": lacks,
                "caveats": caveats,
            }),
            format_args!("exported {keys} keys in {bytes} bytes, for {servers}"),
        );
        Ok(())
    }
}

/// A key that the format cannot hold is no fault of the temporary backup, which the error names.
fn without_temporary_path(error: anyhow::Error) -> anyhow::Error {
    match error.root_cause().downcast_ref::<io::Error>() {
        Some(cause) if cause.kind() == io::ErrorKind::InvalidInput => anyhow!("{cause}"),
        _ => error,
    }
}

/// Says which of the servers that know the file's format cannot load it.
fn caveats(exported: &Exported) -> Vec<String> {
    const NAMES_MAX: usize = 5;
    let list = |names: &[Vec<u8>]| {
        let shown =
            Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| excerpt(name))).join(", ");
        let more = names.len().saturating_sub(NAMES_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        (!names.is_empty()).then(|| shown + &more)
    };
    let of_libraries = list(&exported.valkey_libraries).map(|names| {
        format!(
            "only Valkey loads the file. For Redis, replace `server.` by `redis.` in these \
             function libraries: {names}"
        )
    });
    let of_streams = list(&exported.disputed_streams).map(|names| {
        format!(
            "only Redis before 8.8 and Valkey before 9.1 read the file; later ones crash. For \
             those, use `kvctl export --to`. The cause is the length of a string in these streams: \
             {names}"
        )
    });
    let Exported { documents, filters, .. } = *exported;
    let of_documents = (documents > 0).then(|| {
        format!("the file has {documents} JSON documents, which need Redis 8 or a JSON module")
    });
    let of_filters = (filters > 0).then(|| {
        format!(
            "the file has {filters} Bloom filters, which need Redis 8 or its Bloom module. That of \
             Valkey cannot load them"
        )
    });
    [of_libraries, of_streams, of_documents, of_filters].into_iter().flatten().collect()
}

/// A file that shows how much is written to it. A write fails after an interruption.
pub(super) struct ProgressWriter<'a> {
    pub file: File,
    pub bytes: usize,
    pub progress: &'a Progress,
}

impl Write for ProgressWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.show(format_args!("writing: {} MiB", self.bytes >> 20))?;
        let written = self.file.write(bytes)?;
        self.bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
