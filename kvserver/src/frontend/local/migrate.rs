//! `MIGRATE`. The connection copies one key at a time, outside the log, so other clients continue.
//! It then deletes the keys that still have the version that it copied.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;

use squall_kvserver_core::command::migrate::{KEY, key_positions, options};

use super::prelude::*;

const DEFAULT_TIMEOUT_MS: u64 = 1000;
const REPLY_BYTES_MAX: u64 = 4096;
const DELETIONS_PER_ENTRY: usize = 1024;

pub fn refuse_import(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Err(Frame::error("ERR IMPORT is not available at the Redis port; use `kvctl import`"))
}

struct Migration<'a> {
    args: &'a [Bytes],
    timeout: Duration,
    keeps_keys: bool,
    replaces: bool,
    credentials: &'a [Bytes],
    /// Connected when the first key is found.
    target: Option<Target>,
}

pub fn migrate(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut migration = Migration::parse(args)?;
    connection.confirm_access(&[Call::find(args.to_vec())?])?;
    let (mut seen, mut deletions, mut failure) = (BTreeSet::new(), Vec::new(), None);
    let started = connection.session.received;
    for key in paced(&args[key_positions(args)]).filter(|key| seen.insert(*key)) {
        match migration.copy(connection, key) {
            Ok(Copied::Version(version)) if !migration.keeps_keys => {
                deletions.push(Call::of("excad", &[key.clone(), version.to_string().into()]));
            }
            Ok(Copied::Refused(error)) => failure = failure.or(Some(error)),
            Ok(_) => {}
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    for calls in deletions.chunks(DELETIONS_PER_ENTRY) {
        failure = failure.or(delete(connection, calls).err());
    }
    connection.session.received = started;
    Ok(failure.unwrap_or(migration.target.map_or(Frame::status("NOKEY"), |_| Frame::OK)))
}

fn execute(connection: &mut Connection, calls: Vec<Call>) -> Parsed<Vec<Frame>> {
    // The time spent on the target must not count towards the cluster's timeouts.
    connection.session.received = Instant::now();
    let replies = connection.execute_all(&Arc::new(connection.batch(calls)))?;
    replies.into_iter().map(|reply| if reply.is_error() { Err(reply) } else { Ok(reply) }).collect()
}

fn delete(connection: &mut Connection, calls: &[Call]) -> Parsed<()> {
    for (call, reply) in calls.iter().zip(execute(connection, calls.to_vec())?) {
        ensure!(
            reply == Frame::Integer(1),
            error!(
                "ERR key '{}' changed during MIGRATE: the change stays here, and the target has \
                 the earlier value",
                text(&call.args[1]).escape_debug()
            )
        );
    }
    Ok(())
}

enum Copied {
    Absent,
    Version(i64),
    /// The other keys can still move.
    Refused(Frame),
}

impl<'a> Migration<'a> {
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let (mut keeps_keys, mut replaces, mut credentials) = (false, false, &args[..0]);
        for (option, values) in paced(options(args)) {
            match &*option {
                "COPY" => keeps_keys = true,
                "REPLACE" => replaces = true,
                "AUTH" | "AUTH2" => credentials = args.get(values).ok_or(SYNTAX_ERROR)?,
                "KEYS" => ensure!(
                    args[KEY].is_empty(),
                    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty \
                     string"
                ),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let (_database, timeout_ms) = (integer(&args[4])?, integer(&args[5])?.min(i32::MAX.into()));
        let timeout_ms = if timeout_ms > 0 { timeout_ms as u64 } else { DEFAULT_TIMEOUT_MS };
        let timeout = Duration::from_millis(timeout_ms);
        Ok(Self { args, timeout, keeps_keys, replaces, credentials, target: None })
    }

    fn copy(&mut self, connection: &mut Connection, key: &Bytes) -> Parsed<Copied> {
        let reads =
            ["dump", "pttl", "version"].map(|name| Call::of(name, std::slice::from_ref(key)));
        let replies = execute(connection, reads.into())?;
        let [Frame::Bulk(payload), Frame::Integer(ttl_ms), Frame::Array(version)] = &replies[..]
        else {
            return Ok(Copied::Absent);
        };
        let [Frame::Integer(version)] = version[..] else { return Ok(Copied::Absent) };
        let ttl_ms = if *ttl_ms < 0 { 0 } else { 1.max(*ttl_ms) }.to_string();
        let mut command = vec![&b"RESTORE"[..], key, ttl_ms.as_bytes(), payload];
        command.extend(self.replaces.then_some(&b"REPLACE"[..]));
        let target = self.target.take().map_or_else(|| self.connect(), Ok)?;
        let reply = self.target.insert(target).call(&command)?;
        Ok(reply.map_or_else(Copied::Refused, |()| Copied::Version(version)))
    }

    fn connect(&self) -> Parsed<Target> {
        let mut target = Target::connect(&self.args[1], &self.args[2], self.timeout)
            .map_err(|error| error!("IOERR error or timeout connecting to the client: {error}"))?;
        if !self.credentials.is_empty() {
            let credentials = self.credentials.iter().map(|word| &word[..]);
            target.call(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(credentials)))??;
        }
        target.call(&[b"SELECT", &self.args[4]])??;
        Ok(target)
    }
}

/// Unlike `RespClient`, it does not copy a payload, and accepts only one short line as a reply.
struct Target(BufReader<TcpStream>);

impl Target {
    fn connect(host: &[u8], port: &[u8], timeout: Duration) -> io::Result<Self> {
        let port: u16 = text(port).parse().map_err(|_| io::Error::other("invalid port"))?;
        let mut socket = Err(io::ErrorKind::NotFound.into());
        for address in (&*String::from_utf8_lossy(host), port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self(BufReader::new(socket)))
    }

    fn send(&self, command: &[&[u8]]) -> io::Result<()> {
        let mut out = BufWriter::new(self.0.get_ref());
        write!(out, "*{}\r\n", command.len())?;
        for argument in command {
            write!(out, "${}\r\n", argument.len())?;
            paced(argument.chunks(1024)).try_for_each(|chunk| out.write_all(chunk))?;
            out.write_all(b"\r\n")?;
        }
        out.flush()
    }

    /// The outer error is the connection's, and the inner one is the target's reply.
    fn call(&mut self, command: &[&[u8]]) -> Parsed<Parsed<()>> {
        ensure!(self.send(command).is_ok(), "IOERR error or timeout writing to target instance");
        let mut line = Vec::new();
        let read = self.0.by_ref().take(REPLY_BYTES_MAX).read_until(b'\n', &mut line);
        match read.ok().and(line.strip_suffix(b"\r\n")) {
            Some(b"+OK") => Ok(Ok(())),
            Some([b'-', reason @ ..]) => {
                let reason = String::from_utf8_lossy(reason).replace('\r', " ");
                Ok(Err(error!("ERR Target instance replied with error: {reason}")))
            }
            _ => Err(Frame::error("IOERR error or timeout reading to target instance")),
        }
    }
}
