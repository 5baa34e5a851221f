//! `MIGRATE`. The connection copies one key at a time, outside the log, so other clients continue.
//! It then deletes the keys that still have the version that it copied.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::migrate::{KEY, key_positions, options};
use squall_kvserver_core::command::prelude::{
    Outcome, Parsed, SYNTAX_ERROR, ensure, integer, text, wrong_arity,
};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::hash::key_slot;
use squall_resp::{Frame, error};

use crate::Connection;

const TIMEOUT_MS_DEFAULT: u64 = 1000;
const TIMEOUT_MS_MAX: i64 = i32::MAX as i64;
const REPLY_BYTES_MAX: u64 = 4096;
const DELETIONS_PER_ENTRY: usize = 1024;
/// [`paced`] counts a payload in pieces of this size.
const WRITE_PIECE_BYTES: usize = 1024;

/// The arguments, except for the keys.
struct Request<'a> {
    host: &'a [u8],
    port: &'a [u8],
    /// An integer, whose range only the target knows.
    database: &'a [u8],
    /// For each step of I/O.
    timeout: Duration,
    /// `COPY`
    keeps_keys: bool,
    /// `REPLACE`
    replaces: bool,
    /// The arguments of the target's `AUTH`; empty for none.
    credentials: &'a [Bytes],
}

impl<'a> Request<'a> {
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let [_name, host, port, _key, database, timeout_ms, ..] = args else {
            return Err(wrong_arity("migrate"));
        };
        let mut keeps_keys = false;
        let mut replaces = false;
        let mut credentials = &[][..];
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
        integer(database)?;
        let timeout = Duration::from_millis(match integer(timeout_ms)? {
            ..=0 => TIMEOUT_MS_DEFAULT,
            positive => positive.min(TIMEOUT_MS_MAX) as u64,
        });
        Ok(Self { host, port, database, timeout, keeps_keys, replaces, credentials })
    }
}

struct Migration<'a> {
    request: Request<'a>,
    /// Connected when the first key is found.
    target: Option<Target>,
}

/// The result for one key.
enum Copied {
    Absent,
    /// The target has this version of the key.
    Version(i64),
    /// The target's error. The other keys can still move.
    Refused(Frame),
}

/// `MIGRATE host port key database milliseconds [COPY] [REPLACE]
/// [AUTH password | AUTH2 username password] [KEYS key...]`
pub fn migrate(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut migration = Migration { request: Request::parse(args)?, target: None };
    connection.confirm_access(&[Call::find(args.to_vec())?])?;
    connection.audit_export("migrate", &args[1..]);
    let received = connection.session.received;
    let mut seen = BTreeSet::new();
    let mut deletions = Vec::new();
    // An error that ends the copying takes precedence; otherwise the first one does.
    let mut failure = None;
    for key in paced(&args[key_positions(args)]) {
        if !seen.insert(key) {
            continue;
        }
        match migration.copy(connection, key) {
            Ok(Copied::Absent) => {}
            Ok(Copied::Version(_)) if migration.request.keeps_keys => {}
            Ok(Copied::Version(version)) => {
                deletions.push(Call::of("excad", &[key.clone(), version.to_string().into()]));
            }
            Ok(Copied::Refused(error)) => failure = failure.or(Some(error)),
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    // Also after a failure, since the target has these keys.
    let is_divided = connection.front.cluster.routing.is_divided(connection.database);
    let fit_one_entry =
        |a: &Call, b: &Call| !is_divided || key_slot(&a.args[1]) == key_slot(&b.args[1]);
    for calls in deletions.chunk_by(fit_one_entry).flat_map(|run| run.chunks(DELETIONS_PER_ENTRY)) {
        if let Err(error) = delete(connection, calls) {
            failure = failure.or(Some(error));
        }
    }
    connection.session.received = received;
    match failure {
        Some(error) => Err(error),
        None if migration.target.is_some() => Ok(Frame::OK),
        None => Ok(Frame::status("NOKEY")),
    }
}

/// Executes calls in this cluster. An error reply is a failure.
fn execute(connection: &mut Connection, calls: Vec<Call>) -> Parsed<Vec<Frame>> {
    // The time spent on the target must not count towards the cluster's timeouts.
    connection.session.received = Instant::now();
    let replies = connection.execute_all(&Arc::new(connection.batch(calls)))?;
    replies.into_iter().map(|reply| if reply.is_error() { Err(reply) } else { Ok(reply) }).collect()
}

/// Executes calls of `EXCAD`, each of which deletes a key that still has a version.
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

impl Migration<'_> {
    fn copy(&mut self, connection: &mut Connection, key: &Bytes) -> Parsed<Copied> {
        // One batch, so that all three describe the same state.
        let reads =
            ["dump", "pttl", "version"].map(|name| Call::of(name, std::slice::from_ref(key)));
        let replies = execute(connection, reads.into())?;
        let [Frame::Bulk(payload), Frame::Integer(ttl_ms), Frame::Array(version)] = &replies[..]
        else {
            return Ok(Copied::Absent);
        };
        let [Frame::Integer(version)] = version[..] else { return Ok(Copied::Absent) };
        // For `RESTORE`, 0 means that the key does not expire.
        let ttl_ms = match *ttl_ms {
            ..0 => 0,
            left_ms => left_ms.max(1),
        };
        let ttl_ms = ttl_ms.to_string();
        let mut command = vec![&b"RESTORE"[..], key, ttl_ms.as_bytes(), payload];
        if self.request.replaces {
            command.push(b"REPLACE");
        }
        let target = match &mut self.target {
            Some(target) => target,
            None => self.target.insert(Target::open(&self.request)?),
        };
        match target.call(&command) {
            Ok(()) => Ok(Copied::Version(version)),
            Err(refusal @ TargetError::Refused(_)) => Ok(Copied::Refused(refusal.into())),
            Err(error) => Err(error.into()),
        }
    }
}

/// Unlike `RespClient`, it does not copy a payload, and accepts only one short line as a reply.
struct Target(BufReader<TcpStream>);

enum TargetError {
    Connect(io::Error),
    Write,
    /// Also a reply that is neither `OK` nor an error.
    Read,
    /// The text of an error reply. The connection stays usable.
    Refused(String),
}

impl From<TargetError> for Frame {
    fn from(error: TargetError) -> Frame {
        match error {
            TargetError::Connect(cause) => {
                error!("IOERR error or timeout connecting to the client: {cause}")
            }
            TargetError::Write => Frame::error("IOERR error or timeout writing to target instance"),
            TargetError::Read => Frame::error("IOERR error or timeout reading to target instance"),
            TargetError::Refused(reason) => {
                error!("ERR Target instance replied with error: {reason}")
            }
        }
    }
}

impl Target {
    /// Connects, authenticates and selects the database.
    fn open(request: &Request) -> Result<Self, TargetError> {
        let mut target = Self::connect(request).map_err(TargetError::Connect)?;
        if !request.credentials.is_empty() {
            let mut auth = vec![&b"AUTH"[..]];
            auth.extend(request.credentials.iter().map(|word| &word[..]));
            target.call(&auth)?;
        }
        target.call(&[b"SELECT", request.database])?;
        Ok(target)
    }

    /// Connects to the first of the host's addresses that accepts.
    fn connect(request: &Request) -> io::Result<Self> {
        let host = String::from_utf8_lossy(request.host);
        let port: u16 = text(request.port).parse().map_err(|_| io::Error::other("invalid port"))?;
        let mut result = Err(io::ErrorKind::NotFound.into());
        for address in (&*host, port).to_socket_addrs()? {
            result = TcpStream::connect_timeout(&address, request.timeout);
            if result.is_ok() {
                break;
            }
        }
        let socket = result?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(request.timeout))?;
        socket.set_write_timeout(Some(request.timeout))?;
        Ok(Self(BufReader::new(socket)))
    }

    fn send(&self, command: &[&[u8]]) -> io::Result<()> {
        let mut out = BufWriter::new(self.0.get_ref());
        write!(out, "*{}\r\n", command.len())?;
        for argument in command {
            write!(out, "${}\r\n", argument.len())?;
            for piece in paced(argument.chunks(WRITE_PIECE_BYTES)) {
                out.write_all(piece)?;
            }
            out.write_all(b"\r\n")?;
        }
        out.flush()
    }

    /// Sends a command whose reply is `OK`.
    fn call(&mut self, command: &[&[u8]]) -> Result<(), TargetError> {
        self.send(command).map_err(|_| TargetError::Write)?;
        let mut line = Vec::new();
        let mut input = self.0.by_ref().take(REPLY_BYTES_MAX);
        input.read_until(b'\n', &mut line).map_err(|_| TargetError::Read)?;
        match line.strip_suffix(b"\r\n") {
            Some(b"+OK") => Ok(()),
            Some([b'-', reason @ ..]) => {
                Err(TargetError::Refused(String::from_utf8_lossy(reason).replace('\r', " ")))
            }
            _ => Err(TargetError::Read),
        }
    }
}
