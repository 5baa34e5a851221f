//! The connection on which an import receives the source's data, as a replica does.
//!
//! Replication is RESP only in part: the primary sends empty lines while it prepares a snapshot,
//! and the snapshot has no line end and may have no length. So this file reads replies as lines.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use squall_resp::{Frame, Protocol};

use super::{Disconnected, Endpoint, refusal};
use crate::cli::import::commands::{Cursor, ReadError, read_transaction};
use crate::cli::import::{DEFAULT_DATABASE, DatabaseCommand};
use crate::cli::output::{Progress, quoted};
use crate::cli::remote;

/// How long a read waits before it checks for an interruption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Redis's default `repl-timeout`. A primary sends `PING` every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const LINE_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 256 << 10;

/// A place in a primary's stream of commands.
#[derive(Default)]
pub struct Position {
    /// The name of the stream, which changes when the primary restarts. `None` while the cluster
    /// has no complete copy.
    pub replication_id: Option<String>,
    pub cursor: Cursor,
}

/// The primary's reply to `PSYNC`.
pub enum Resync {
    /// The stream continues at the requested position.
    Partial,
    /// A snapshot follows, and then the stream from `start` on.
    Full { start: Position },
}

/// A socket whose reads end after an interruption or [`SILENCE_MAX`].
struct Socket<'a> {
    stream: remote::Socket,
    progress: &'a Progress,
    /// The time spent waiting since the last byte.
    silence: Duration,
    /// A read fails with `WouldBlock` if nothing arrives within [`POLL_INTERVAL`].
    is_polling: bool,
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.progress.check_interrupted()?;
            let started = Instant::now();
            match self.stream.read(buffer) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    self.silence += started.elapsed();
                }
                result => {
                    self.silence = Duration::ZERO;
                    return result;
                }
            }
            if self.silence >= SILENCE_MAX {
                return Err(ErrorKind::TimedOut.into());
            } else if self.is_polling {
                return Err(ErrorKind::WouldBlock.into());
            }
        }
    }
}

fn send(stream: &mut remote::Socket, command: &[&str]) -> io::Result<()> {
    let mut request = Vec::new();
    Frame::bulks(command).encode(Protocol::Resp2, &mut request);
    stream.write_all(&request).and_then(|()| stream.flush())
}

pub struct Replica<'a> {
    input: BufReader<Socket<'a>>,
}

impl<'a> Replica<'a> {
    /// Announces no port, so Sentinel never promotes it.
    pub fn connect(endpoint: &Endpoint, progress: &'a Progress) -> Result<Self> {
        let stream = endpoint.connect()?.into_socket();
        stream.options().set_read_timeout(Some(POLL_INTERVAL))?;
        stream.options().set_write_timeout(Some(SILENCE_MAX))?;
        let socket = Socket { stream, progress, silence: Duration::ZERO, is_polling: false };
        let mut replica = Self { input: BufReader::with_capacity(BUFFER_BYTES, socket) };
        replica.announce_capabilities()?;
        Ok(replica)
    }

    fn announce_capabilities(&mut self) -> Result<()> {
        // Valkey sends field expiries only to a replica of version 9.
        for [name, value] in [["capa", "eof"], ["capa", "psync2"], ["version", "9.0.0"]] {
            self.send(&["REPLCONF", name, value])?;
            // Other errors mean that an older server lacks the option.
            if let Some(text) = self.read_reply()?.strip_prefix('-')
                && text.starts_with("NOPERM")
            {
                return Err(refusal("REPLCONF", text));
            }
        }
        Ok(())
    }

    fn progress(&self) -> &'a Progress {
        self.input.get_ref().progress
    }

    fn send(&mut self, command: &[&str]) -> Result<()> {
        Ok(send(&mut self.input.get_mut().stream, command).map_err(Disconnected)?)
    }

    fn read_line(&mut self) -> Result<Vec<u8>> {
        let mut input = self.input.by_ref().take(LINE_BYTES_MAX);
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).map_err(Disconnected)?;
        ensure!(input.limit() > 0, "the source sent a line of over {LINE_BYTES_MAX} bytes");
        ensure!(line.ends_with(b"\n"), Disconnected::closed());
        Ok(line)
    }

    /// Returns the next line that is not empty, with its type byte and without its end.
    fn read_reply(&mut self) -> Result<String> {
        loop {
            let line = self.read_line()?;
            let line = line.trim_ascii();
            if !line.is_empty() {
                return Ok(String::from_utf8_lossy(line).into());
            }
            self.progress().show(format_args!("waiting for the source's snapshot"))?;
        }
    }

    /// Sends a command and waits for its reply. An error reply is a failure.
    fn call(&mut self, command: &[&str]) -> Result<String> {
        self.send(command)?;
        let reply = self.read_reply()?;
        match reply.strip_prefix('-') {
            Some(text) => Err(refusal(command[0], text)),
            None => Ok(reply),
        }
    }

    /// Requests what follows `position`, and updates its id if the primary has renamed the stream.
    pub fn resume(&mut self, position: &mut Position) -> Result<Resync> {
        let reply = match &position.replication_id {
            // `PSYNC` counts bytes from 1.
            Some(id) => self.call(&["PSYNC", id, &(position.cursor.offset + 1).to_string()])?,
            None => self.call(&["PSYNC", "?", "-1"])?,
        };
        let words: Vec<&str> = reply.split(' ').collect();
        match words[..] {
            ["+CONTINUE"] => Ok(Resync::Partial),
            ["+CONTINUE", id] => {
                position.replication_id = Some(id.into());
                Ok(Resync::Partial)
            }
            ["+FULLRESYNC", id, offset] => {
                let cursor = Cursor { offset: offset.parse()?, database: DEFAULT_DATABASE };
                Ok(Resync::Full { start: Position { replication_id: Some(id.into()), cursor } })
            }
            _ => bail!("the source's reply to PSYNC is unknown: {}", quoted(reply.as_bytes())),
        }
    }

    /// Copies the snapshot to `out`. One from the source's disk has a size, and a diskless one
    /// ends with a mark.
    pub fn receive_snapshot(&mut self, out: &mut dyn Write) -> Result<()> {
        let header = self.read_reply()?;
        if let Some(size_bytes) = header.strip_prefix('$').and_then(|size| size.parse().ok()) {
            self.receive_sized(size_bytes, out)
        } else if let Some(mark) = header.strip_prefix("$EOF:").filter(|mark| !mark.is_empty()) {
            self.receive_until_mark(mark.as_bytes(), out)
        } else {
            bail!("the source sent no snapshot: {}", quoted(header.as_bytes()))
        }
    }

    fn receive_sized(&mut self, size_bytes: u64, out: &mut dyn Write) -> Result<()> {
        let mut chunk = Vec::new();
        let mut received_bytes = 0;
        while received_bytes < size_bytes {
            self.show_received(received_bytes)?;
            let chunk_bytes = (size_bytes - received_bytes).min(BUFFER_BYTES as u64);
            let mut input = self.input.by_ref().take(chunk_bytes);
            let count = input.read_to_end(&mut chunk).map_err(Disconnected)?;
            ensure!(count > 0, Disconnected::closed());
            received_bytes += count as u64;
            out.write_all(&chunk)?;
            chunk.clear();
        }
        Ok(())
    }

    fn receive_until_mark(&mut self, mark: &[u8], out: &mut dyn Write) -> Result<()> {
        // Each read stops at this byte, so none consumes a command that follows the mark.
        let last_byte = *mark.last().expect("the caller refuses an empty mark");
        // The latest bytes, which may turn out to be the mark.
        let mut tail = Vec::new();
        let mut received_bytes = 0;
        while !tail.ends_with(mark) {
            self.show_received(received_bytes)?;
            let mut input = self.input.by_ref().take(BUFFER_BYTES as u64);
            let count = input.read_until(last_byte, &mut tail).map_err(Disconnected)?;
            ensure!(count > 0, Disconnected::closed());
            received_bytes += count as u64;
            let data_bytes = tail.len().saturating_sub(mark.len());
            out.write_all(&tail[..data_bytes])?;
            tail.drain(..data_bytes);
        }
        Ok(())
    }

    /// A bare I/O error would count as one of the snapshot's file.
    fn show_received(&self, bytes: u64) -> Result<(), Disconnected> {
        self.progress().show(format_args!("receiving: {} MiB", bytes >> 20)).map_err(Disconnected)
    }

    /// Runs `work`. The source would drop a replica that is silent for `repl-timeout`.
    pub fn keep_alive<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let stream = &mut self.input.get_mut().stream;
        let (working, done) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while done.recv_timeout(KEEP_ALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // The next read reports a broken connection.
                    let _ = send(stream, &["REPLCONF", "ACK", "0"]);
                }
            });
            // Dropping the sender ends the thread, also if `work` panics.
            let _working = working;
            work()
        })
    }

    pub fn acknowledge(&mut self, offset: u64) -> Result<()> {
        self.send(&["REPLCONF", "ACK", &offset.to_string()])
    }

    /// Waits briefly for input, and returns how many bytes have arrived.
    pub fn wait_for_input(&mut self) -> Result<u64> {
        self.input.get_mut().is_polling = true;
        let arrived = self.input.fill_buf().map(<[u8]>::len);
        self.input.get_mut().is_polling = false;
        let bytes = match arrived {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
            arrived => arrived.map_err(Disconnected)?,
        };
        ensure!(bytes > 0, Disconnected::closed());
        Ok(bytes as u64)
    }

    /// See [`read_transaction`].
    pub fn read_transaction(&mut self, cursor: &mut Cursor) -> Result<Vec<DatabaseCommand>> {
        read_transaction(&mut self.input, cursor).map_err(|error| match error {
            ReadError::Ended => Disconnected::closed().into(),
            ReadError::Io(error) => Disconnected(error).into(),
            ReadError::Malformed(_) => anyhow!("the source sent {error}"),
        })
    }
}
