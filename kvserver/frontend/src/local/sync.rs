//! `SYNC`, `PSYNC` and `REPLCONF`: an RDB file for `redis-cli --rdb`, and an error for replicas.
//!
//! No stream of commands follows the file, so a replica would take old data for current. A replica
//! announces its port and tries `PSYNC` first, and falls back to `SYNC`, which then fails too.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, SYNTAX_ERROR, ensure, keyword, text};
use squall_kvserver_core::store::export::{Content, ExportView};
use squall_rdb::Format;
use squall_resp::{Frame, error};

use super::export::current_view;
use crate::Connection;
use crate::connection::Replies;

const NO_REPLICAS: Frame = Frame::error(
    "ERR this server streams no commands to replicas: keep a Redis current with `kvctl export \
     --to`, or save a file with `redis-cli --rdb`",
);
const MARK_BYTES: usize = 40;
/// How often the client gets an empty line while the file is measured, as from Redis.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// `PSYNC replicationid offset`
pub fn psync(connection: &mut Connection) -> Outcome {
    connection.copying().is_replica = true;
    Err(NO_REPLICAS)
}

/// `REPLCONF [option value]...`
pub fn replconf(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args[1..].as_chunks() else { return Err(SYNTAX_ERROR) };
    for [option, value] in pairs {
        match &*keyword(option) {
            "LISTENING-PORT" => connection.copying().is_replica = true,
            "RDB-FILTER-ONLY" => match &*keyword(value) {
                "FUNCTIONS" => connection.copying().content = Content::Functions,
                // `redis-cli --replica` requests the stream without the data.
                "" => connection.copying().is_replica = true,
                _ => {
                    return Err(error!("ERR Unrecognized rdb-filter-only option: {}", text(value)));
                }
            },
            "CAPA" if &*keyword(value) == "EOF" => connection.copying().takes_mark = true,
            "CAPA" | "IP-ADDRESS" | "RDB-ONLY" | "RDB-NO-COMPRESS" | "RDB-NO-CHECKSUM"
            | "VERSION" => {}
            // These have no reply.
            "ACK" | "GETACK" => {
                connection.replies.skip_next();
                break;
            }
            _ => return Err(error!("ERR Unrecognized REPLCONF option: {}", text(option))),
        }
    }
    Ok(Frame::OK)
}

/// `SYNC` sends the file after its length or between two marks, and closes the connection.
pub fn sync(connection: &mut Connection) -> Outcome {
    ensure!(!connection.copying().is_replica, NO_REPLICAS);
    let cluster = &connection.front.cluster;
    let view = match cluster.routing.is_split() && connection.copying().groups.is_none() {
        true => cluster.feeds.export_view_of_one_moment()?,
        false => current_view(connection)?,
    };
    let client = connection.client.identity();
    connection.audit_export("sync", &[]);
    let sent = send_file(connection, &view);
    match &sent {
        Ok(bytes) => log::info!("sent an RDB file of {bytes} bytes to {client}"),
        Err(error) => log::info!("{client} has not received its whole RDB file: {error}"),
    }
    // The transfer does not make a request slow.
    connection.session.received = Instant::now();
    connection.replies = Replies::Off;
    connection.is_closing = true;
    // Only the statistics and the audit log get this reply.
    sent.map(|_| Frame::OK).map_err(|error| error!("ERR the transfer has failed: {error}"))
}

/// Without a mark it encodes the file twice. `redis-cli` cuts a longer old file only after a mark.
fn send_file(connection: &mut Connection, view: &ExportView) -> io::Result<u64> {
    let (content, takes_mark) = (connection.copying().content, connection.copying().takes_mark);
    // Nothing tells `valkey-cli` from `redis-cli`.
    let newer = Format::Redis74;
    let out = &mut connection.paced_writer();
    if takes_mark {
        let mut random = [0; MARK_BYTES / 2];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let mark = String::from_iter(random.map(|byte| format!("{byte:02x}")));
        write!(out, "$EOF:{mark}\r\n")?;
        let mut counted = Counted { out, bytes: 0 };
        view.write_rdb(content, newer, &mut counted)?;
        let bytes = counted.bytes;
        out.write_all(mark.as_bytes())?;
        return out.flush().map(|()| bytes);
    }
    let mut meter = Meter { client: out, bytes: 0, signalled_at: Instant::now() };
    view.write_rdb(content, newer, &mut meter)?;
    let bytes = meter.bytes;
    write!(out, "${bytes}\r\n")?;
    view.write_rdb(content, newer, out)?;
    out.flush().map(|()| bytes)
}

struct Counted<'a> {
    out: &'a mut dyn Write,
    bytes: u64,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|count| self.bytes += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Counts bytes. It keeps the client waiting meanwhile, and fails if that has left.
struct Meter<'a> {
    client: &'a mut dyn Write,
    bytes: u64,
    signalled_at: Instant,
}

impl Write for Meter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.signalled_at.elapsed() >= KEEP_ALIVE_INTERVAL {
            self.signalled_at = Instant::now();
            self.client.write_all(b"\n")?;
            self.client.flush()?;
        }
        std::thread::yield_now();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
