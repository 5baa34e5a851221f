//! Streams a backup to the browser, which notices missing bytes if that fails midway.
//!
//! The node neither stores nor verifies it, so a download takes none of its disk or memory.

use std::io::{self, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use squall_api::partitions::{GroupId, PartitionMap};
use squall_client::{AdminClient, AdminError};
use squall_rpc::tls::Stream;

use super::{TIMEOUT, failed};
use crate::backup::part_path;
use crate::node::admin::http::{self, ChunkedBody, Outcome, Response, Status};

/// The directory that the tar file unpacks to.
const DIRECTORY: &str = "squall-backup";
const TAR_BLOCK_BYTES: usize = 512;

/// Sends a snapshot or, for a store with partitions, a tar file of the backup's directory.
pub(super) fn send(mut client: AdminClient, stream: &Stream) -> Result<Outcome, Response> {
    stream.socket().set_write_timeout(Some(TIMEOUT)).map_err(failed)?;
    let map = client.partition_map().map_err(failed)?;
    if map.splits.is_empty() {
        return send_snapshot(client, stream);
    }
    if map.current().is_some() {
        return Err(failed("a split is in progress; try again when it has ended"));
    }
    let body = ChunkedBody::new(stream, "application/x-tar");
    match write_tar(&mut client, &map, &body) {
        Ok(()) => drop(body.end()),
        Err(error) if !body.has_begun() => return Err(failed(error)),
        Err(error) => log::warn!("the console's backup has failed: {error}"),
    }
    Ok(Outcome::Streamed)
}

fn send_snapshot(mut client: AdminClient, mut stream: &Stream) -> Result<Outcome, Response> {
    let mut body = stream;
    let mut has_begun = false;
    // The first progress comes before the first byte, and has the length.
    let result = client.backup(None, &mut body, |progress| {
        if has_begun {
            return true;
        }
        has_begun = true;
        let head = http::head(Status::Ok, "application/octet-stream", Some(progress.total_bytes));
        stream.write_all(head.as_bytes()).is_ok()
    });
    match result {
        Err(error) if !has_begun => Err(failed(error)),
        _ => Ok(Outcome::Streamed),
    }
}

fn write_tar(
    client: &mut AdminClient,
    map: &PartitionMap,
    mut body: &ChunkedBody,
) -> Result<(), AdminError> {
    for partition in map.partitions() {
        write_group(client, partition.group, body)?;
    }
    // The root is last, so that its shared state is as new as that of the partitions.
    write_group(client, GroupId::ROOT, body)?;
    if client.partition_map()? != *map {
        return Err(AdminError::NotNow("a split has begun meanwhile".into()));
    }
    Ok(body.write_all(&[0; 2 * TAR_BLOCK_BYTES])?)
}

/// Writes a group's snapshot as one file of the tar file.
fn write_group(
    client: &mut AdminClient,
    group: GroupId,
    mut body: &ChunkedBody,
) -> Result<(), AdminError> {
    // The first progress comes before the first byte, and has the length.
    let received = client.backup_group(group, None, &mut { body }, &mut |progress| {
        progress.bytes > 0
            || header_of(group, progress.total_bytes)
                .and_then(|header| body.write_all(header.as_bytes()))
                .is_ok()
    })?;
    let padding = received.bytes.next_multiple_of(TAR_BLOCK_BYTES as u64) - received.bytes;
    Ok(body.write_all(&[0; TAR_BLOCK_BYTES][..padding as usize])?)
}

fn header_of(group: GroupId, bytes: u64) -> io::Result<tar::Header> {
    let mut header = tar::Header::new_gnu();
    header.set_path(part_path(Path::new(DIRECTORY), group))?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(bytes);
    header.set_mode(0o600);
    header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    header.set_cksum();
    Ok(header)
}
