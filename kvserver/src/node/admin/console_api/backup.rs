//! Streams a backup to the browser, without storing or verifying it. After a failure midway, the
//! browser notices that bytes are missing.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use squall_api::partitions::{GroupId, PartitionMap};
use squall_client::admin_client::{BackupProgress, Views};
use squall_client::{AdminClient, AdminError};
use squall_rpc::tls::Stream;

use super::{TIMEOUT, failed};
use crate::node::admin::http::{self, ChunkedBody, Outcome, Response, Status};
use crate::node::files::part_path;

/// The directory that the tar file unpacks to.
const DIRECTORY: &str = "squall-backup";
const RETRY_PAUSE: Duration = Duration::from_millis(100);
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
    let mut views = client.take_views(None)?;
    let of_map = || map.partitions().iter().map(|partition| partition.group).collect();
    for group in views.as_ref().map_or_else(of_map, Views::groups) {
        write_group(client, views.as_mut(), group, body)?;
    }
    write_group(client, None, GroupId::ROOT, body)?;
    // The snapshot of a partition that has split has no keys.
    if client.partition_map()? != *map {
        return Err(AdminError::NotNow("a split has begun meanwhile".into()));
    }
    Ok(body.write_all(&[0; 2 * TAR_BLOCK_BYTES])?)
}

/// Writes a group's snapshot as one file of the tar file. Waits for the group to have a leader.
fn write_group(
    client: &mut AdminClient,
    mut views: Option<&mut Views>,
    group: GroupId,
    mut body: &ChunkedBody,
) -> Result<(), AdminError> {
    let deadline = Instant::now() + TIMEOUT;
    let mut content = body;
    let received = loop {
        let mut header_written = None;
        // The first progress comes before the first byte, and has the length.
        let progress = &mut |progress: BackupProgress| {
            let write_header =
                || body.write_all(header_of(group, progress.total_bytes)?.as_bytes());
            header_written.get_or_insert_with(write_header).is_ok()
        };
        let result = match &mut views {
            Some(views) => client.backup_view(views, group, &mut content, progress),
            None => client.backup_group(group, None, &mut content, progress),
        };
        match (header_written.transpose()?, result) {
            (None, Err(AdminError::NotNow(_))) if Instant::now() < deadline => {
                std::thread::sleep(RETRY_PAUSE);
            }
            (_, result) => break result?,
        }
    };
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
