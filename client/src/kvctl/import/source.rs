//! The two connections to a Redis primary: one for commands, and one as its replica.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::super::output::quoted;
use super::commands::{Cursor, ReadError, read_transaction};
use super::{Command, Progress};
use crate::{Reply, RespClient};

/// How long a read waits before it checks for an interruption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Redis's default `repl-timeout`. A primary sends `PING` every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const LINE_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 256 << 10;

/// A failure that a new connection may overcome.
#[derive(Debug, thiserror::Error)]
#[error("the connection to the source failed: {0}")]
pub struct Disconnected(io::Error);

pub fn is_disconnection(error: &anyhow::Error) -> bool {
    error.is::<Disconnected>()
}

fn refusal(name: &str, text: &str) -> anyhow::Error {
    let advice = match text.split(' ').next().unwrap_or_default() {
        "LOADING" | "BUSY" => return Disconnected(io::Error::other(text.to_owned())).into(),
        "NOAUTH" | "WRONGPASS" => "; check --user, and --password-file or REDISCLI_AUTH",
        "NOPERM" => "; the user needs +info +psync +replconf +client +config",
        _ if name == "PSYNC" => "; if it allows no replicas, import an RDB file",
        _ => "",
    };
    anyhow::anyhow!("the source refuses {name}: {}{advice}", text.trim_end_matches(['.', ' ']))
}

pub struct Endpoint<'a> {
    pub address: &'a str,
    pub user: Option<&'a str>,
    pub password: Option<String>,
    pub timeout: Duration,
}

impl Endpoint<'_> {
    fn auth(&self) -> Option<Vec<&str>> {
        let password = self.password.as_deref().or(self.user.map(|_| ""))?;
        Some(["AUTH"].into_iter().chain(self.user).chain([password]).collect())
    }
}

/// The connection for commands.
pub struct Control {
    client: RespClient,
    address: SocketAddr,
}

impl Control {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let mut connected = Err(ErrorKind::NotFound.into());
        for address in endpoint.address.to_socket_addrs().map_err(Disconnected)? {
            connected = connected.or_else(|_| {
                let client = RespClient::connect(address, None, None, endpoint.timeout)?;
                Ok(Self { client, address })
            });
        }
        let mut control = connected.map_err(Disconnected)?;
        endpoint.auth().map(|auth| control.call(&auth)).transpose()?;
        Ok(control)
    }

    pub fn call(&mut self, command: &[&str]) -> Result<Reply> {
        let words = Vec::from_iter(command.iter().map(|word| word.as_bytes()));
        match self.client.call(&words).map_err(Disconnected)? {
            Reply::Error(text) => Err(refusal(command[0], &text)),
            reply => Ok(reply),
        }
    }

    /// Returns `None` if the source lacks or forbids the command.
    pub fn try_call(&mut self, command: &[&str]) -> Result<Option<Reply>> {
        match self.call(command) {
            Err(error) if is_disconnection(&error) => Err(error),
            result => Ok(result.ok()),
        }
    }

    pub fn setting(&mut self, name: &str) -> Result<Option<String>> {
        let Some(Reply::Array(pair)) = self.try_call(&["CONFIG", "GET", name])? else {
            return Ok(None);
        };
        let [_, Reply::Bulk(value)] = &pair[..] else { return Ok(None) };
        Ok(Some(String::from_utf8_lossy(value).into()))
    }

    pub fn info(&mut self, section: &str) -> Result<String> {
        let Reply::Bulk(text) = self.call(&["INFO", section])? else { bail!("it is not Redis") };
        Ok(String::from_utf8_lossy(&text).into())
    }

    /// Returns the replication offset after the source's latest write.
    pub fn offset(&mut self) -> Result<u64> {
        let info = self.info("replication")?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        ensure!(
            field("role:") == Some("master"),
            "the source is a replica, so it cannot stop the writes; import from its primary"
        );
        let offset = field("master_repl_offset:").and_then(|offset| offset.parse().ok());
        offset.context("the source reports no replication offset; it must be Redis 2.8 or later")
    }
}

/// A place in a primary's stream of commands.
#[derive(Default)]
pub struct Position {
    /// Empty while the cluster has no complete copy.
    pub id: String,
    pub cursor: Cursor,
}

struct Socket<'a> {
    stream: TcpStream,
    progress: &'a Progress,
    /// The time spent waiting since the last byte.
    silence: Duration,
}

impl Socket<'_> {
    /// Returns `None` if nothing arrives within [`POLL_INTERVAL`].
    fn poll(
        &mut self,
        read: impl FnOnce(&TcpStream) -> io::Result<usize>,
    ) -> io::Result<Option<usize>> {
        self.progress.check()?;
        let started = Instant::now();
        match read(&self.stream) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                self.silence += started.elapsed();
                if self.silence < SILENCE_MAX { Ok(None) } else { Err(ErrorKind::TimedOut.into()) }
            }
            result => {
                self.silence = Duration::ZERO;
                result.map(Some)
            }
        }
    }
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(count) = self.poll(|mut stream| stream.read(buffer))? {
                return Ok(count);
            }
        }
    }
}

fn send(mut stream: &TcpStream, command: &[&str]) -> io::Result<()> {
    let words = command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    stream.write_all(format!("*{}\r\n{}", command.len(), String::from_iter(words)).as_bytes())
}

/// The connection as a replica.
pub struct Replica<'a> {
    input: BufReader<Socket<'a>>,
}

impl<'a> Replica<'a> {
    /// Connects to the server of `control`. It announces no port, so Sentinel never promotes it.
    pub fn connect(endpoint: &Endpoint, control: &Control, progress: &'a Progress) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&control.address, endpoint.timeout);
        let stream = stream.map_err(Disconnected)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        let socket = Socket { stream, progress, silence: Duration::ZERO };
        let mut this = Self { input: BufReader::with_capacity(BUFFER_BYTES, socket) };
        endpoint.auth().map(|auth| this.call(&auth)).transpose()?;
        // Older servers refuse these. Valkey sends field expiries only to a replica of version 9.
        for [name, value] in [["capa", "eof"], ["capa", "psync2"], ["version", "9.0.0"]] {
            this.send(&["REPLCONF", name, value])?;
            let reply = this.reply()?;
            if reply.starts_with("-NOPERM") {
                return Err(refusal("REPLCONF", &reply[1..]));
            }
        }
        Ok(this)
    }

    fn send(&mut self, command: &[&str]) -> Result<()> {
        Ok(send(&self.input.get_ref().stream, command).map_err(Disconnected)?)
    }

    fn line(&mut self) -> Result<Vec<u8>> {
        let (mut input, mut line) = (self.input.by_ref().take(LINE_BYTES_MAX), Vec::new());
        input.read_until(b'\n', &mut line).map_err(Disconnected)?;
        ensure!(input.limit() > 0, "the source sent a line of over {LINE_BYTES_MAX} bytes");
        ensure!(line.ends_with(b"\n"), Disconnected(ErrorKind::UnexpectedEof.into()));
        Ok(line)
    }

    /// Skips the empty lines that a primary sends while it prepares a snapshot.
    fn reply(&mut self) -> Result<String> {
        loop {
            if let line @ [_, ..] = self.line()?.trim_ascii() {
                return Ok(String::from_utf8_lossy(line).into());
            }
            self.input
                .get_ref()
                .progress
                .show(format_args!("waiting for the source's snapshot"))?;
        }
    }

    fn call(&mut self, command: &[&str]) -> Result<String> {
        self.send(command)?;
        let reply = self.reply()?;
        reply.strip_prefix('-').map(|text| refusal(command[0], text)).map_or(Ok(reply), Err)
    }

    /// Requests what follows `position`. If a snapshot comes instead, returns its position.
    pub fn resume(&mut self, position: &mut Position) -> Result<Option<Position>> {
        let reply = match &*position.id {
            "" => self.call(&["PSYNC", "?", "-1"])?,
            id => self.call(&["PSYNC", id, &(position.cursor.offset + 1).to_string()])?,
        };
        match Vec::from_iter(reply.split(' '))[..] {
            ["+CONTINUE"] => {}
            ["+CONTINUE", id] => position.id = id.into(),
            ["+FULLRESYNC", id, offset] => {
                let cursor = Cursor { offset: offset.parse()?, database: 0 };
                return Ok(Some(Position { id: id.into(), cursor }));
            }
            _ => bail!("the source's reply to PSYNC is unknown: {}", quoted(reply.as_bytes())),
        }
        Ok(None)
    }

    /// Copies the snapshot to `out`. One from the source's disk has a size, and another a mark.
    pub fn receive_snapshot(&mut self, out: &mut dyn Write) -> Result<()> {
        let header = self.reply()?;
        let mark = header.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
        let size = header.strip_prefix('$').and_then(|size| size.parse::<u64>().ok());
        ensure!(
            size.is_some() || !mark.is_empty(),
            "the source sent no snapshot: {}",
            quoted(header.as_bytes())
        );
        // It ends with what may be the mark.
        let (mut unwritten, mut received) = (Vec::new(), 0);
        while !size.map_or_else(|| unwritten.ends_with(mark), |size| received == size) {
            let progress = self.input.get_ref().progress;
            progress
                .show(format_args!("receiving: {} MiB", received >> 20))
                .map_err(Disconnected)?;
            let wanted = size.map_or(u64::MAX, |size| size - received).min(BUFFER_BYTES as u64);
            let mut input = self.input.by_ref().take(wanted);
            let count = match mark.last() {
                Some(last) => input.read_until(*last, &mut unwritten),
                None => input.read_to_end(&mut unwritten),
            };
            let count = count.map_err(Disconnected)?;
            ensure!(count > 0, Disconnected(ErrorKind::UnexpectedEof.into()));
            received += count as u64;
            out.write_all(
                unwritten.drain(..unwritten.len().saturating_sub(mark.len())).as_slice(),
            )?;
        }
        Ok(())
    }

    /// Runs `work`. The source would drop a replica that is silent for `repl-timeout`.
    pub fn keep_alive<T>(&self, work: impl FnOnce() -> T) -> T {
        let (stream, (working, done)) = (&self.input.get_ref().stream, mpsc::channel::<()>());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while done.recv_timeout(KEEP_ALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // The next read reports a broken connection.
                    let _ = send(stream, &["REPLCONF", "ACK", "0"]);
                }
            });
            let _working = working;
            work()
        })
    }

    pub fn acknowledge(&mut self, offset: u64) -> Result<()> {
        self.send(&["REPLCONF", "ACK", &offset.to_string()])
    }

    /// Waits briefly for input, and returns how many bytes have arrived.
    pub fn wait(&mut self) -> Result<u64> {
        let peek = |stream: &TcpStream| stream.peek(&mut [0]);
        if self.input.buffer().is_empty()
            && self.input.get_mut().poll(peek).map_err(Disconnected)?.is_none()
        {
            return Ok(0);
        }
        let bytes = self.input.fill_buf().map_err(Disconnected)?.len();
        ensure!(bytes > 0, Disconnected(ErrorKind::UnexpectedEof.into()));
        Ok(bytes as u64)
    }

    /// See [`read_transaction`].
    pub fn read_transaction(&mut self, cursor: &mut Cursor) -> Result<Vec<(u64, Command)>> {
        read_transaction(&mut self.input, cursor).map_err(|error| match error {
            ReadError::Ended => Disconnected(ErrorKind::UnexpectedEof.into()).into(),
            ReadError::Io(error) => Disconnected(error).into(),
            ReadError::Malformed(_) => anyhow::anyhow!("the source sent {error}"),
        })
    }
}
