//! Saves the RDB file that a server sends for `SYNC`. It needs only the Redis port.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use squall_rdb::{Item, Reader, Record};

use super::TIMEOUT_MIN;
use super::file::{ExportFile, ProgressWriter};
use crate::cli::admin::staging::StagingDir;
use crate::cli::output::Progress;
use crate::cli::remote::Remote;

/// Bounds the line before the file: its length, or an error.
const LINE_BYTES_MAX: u64 = 4096;

pub fn run(
    export: &ExportFile,
    remote: &Remote,
    timeout: Duration,
    progress: &Progress,
) -> Result<()> {
    let staging = StagingDir::beside(&export.output)?;
    let mut connection = remote.connect(timeout.max(TIMEOUT_MIN))?;
    if export.valkey {
        // Only Valkey announces its version.
        connection.call(&["REPLCONF", "VERSION", "9.0.0"])?;
    }
    connection.push(&["SYNC"]);
    connection.flush()?;
    let mut input = BufReader::new(connection.into_socket());
    let bytes = read_length(&mut input, progress)?;

    let path = staging.path("rdb");
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    let mut out = BufWriter::new(ProgressWriter { file, bytes: 0, progress });
    let received = io::copy(&mut input.take(bytes), &mut out)?;
    ensure!(received == bytes, "the server has sent only {received} of {bytes} bytes");
    out.flush()?;
    out.get_ref().file.sync_all()?;
    let (version, keys) = verify(&path, progress)?;
    staging.publish(&path)?;
    progress.report(
        json!({ "keys": keys, "bytes": bytes, "rdb_version": version }),
        format_args!("exported {keys} keys in {bytes} bytes, in RDB version {version}"),
    );
    Ok(())
}

/// Skips the empty lines that the server sends while it prepares the file.
fn read_length(input: &mut impl BufRead, progress: &Progress) -> Result<u64> {
    loop {
        progress.show(format_args!("the server is preparing the file"))?;
        let mut line = String::new();
        let bytes = input.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)?;
        ensure!(bytes > 0, "the server has closed the connection");
        let line = line.trim_end();
        if let Some(text) = line.strip_prefix('-') {
            bail!("the server refuses SYNC: {text}");
        } else if !line.is_empty() {
            let length = line.strip_prefix('$').and_then(|digits| digits.parse().ok());
            return length.context("the reply to SYNC is not a file");
        }
    }
}

/// Reads a file up to its checksum. Returns its RDB version and the number of its keys.
fn verify(path: &Path, progress: &Progress) -> Result<(u16, u64)> {
    let mut reader = Reader::new(BufReader::new(File::open(path)?))?.skip_module_keys(true);
    let mut keys = 0;
    while let Some(record) = reader.next_record()? {
        progress.show(format_args!("verifying: {keys} keys"))?;
        keys += u64::from(matches!(
            record,
            Record::Array(_) | Record::Item(Item::Key(_) | Item::Skipped { key: Some(_), .. })
        ));
    }
    Ok((reader.version(), keys))
}
