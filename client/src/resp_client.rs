//! A Redis client for tools and benchmarks: one connection, no retries.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_rpc::tls::{Stream, Tls};

use super::Reply;

/// The limit on one whole reply; above the largest possible value.
const REPLY_BYTES_MAX: usize = 1 << 30;
const DEPTH_MAX: usize = 16;

/// A connection to a Redis server. For exactly-once writes use [`KvClient`](crate::KvClient).
///
/// # Errors
/// Methods return the socket's errors, and [`io::ErrorKind::InvalidData`] for a malformed reply. An
/// error reply from the server is `Ok`.
///
/// # Blocking
/// Each step of I/O suspends the calling fiber or thread for up to the timeout.
#[derive(Debug)]
pub struct RespClient {
    stream: BufReader<Stream>,
    out: Vec<u8>,
}

impl RespClient {
    /// Connects, with TLS and `AUTH` if given.
    ///
    /// # Errors
    /// [`io::ErrorKind::PermissionDenied`] if the server rejects the password.
    pub fn connect(
        address: SocketAddr,
        tls: Option<&Tls>,
        password: Option<&[u8]>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let stream = open_stream(address, tls, timeout)?;
        stream.socket().set_read_timeout(Some(timeout))?;
        let mut client = Self { stream: BufReader::new(stream), out: Vec::new() };
        if let Some(password) = password
            && let Reply::Error(text) = client.call(&[b"AUTH", password])?
        {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text.into_owned()));
        }
        Ok(client)
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, command: &[&[u8]]) -> io::Result<Reply> {
        self.push(command);
        self.flush()?;
        self.receive()
    }

    /// Adds a command to those that [`RespClient::flush`] sends.
    pub fn push(&mut self, command: &[&[u8]]) {
        encode_command(command, &mut self.out);
    }

    /// Sends the pushed commands.
    pub fn flush(&mut self) -> io::Result<()> {
        let result = self.stream.get_mut().write_all(&self.out);
        self.out.clear();
        result
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        receive_reply(&mut self.stream)
    }
}

pub(crate) fn open_stream(
    address: SocketAddr,
    tls: Option<&Tls>,
    timeout: Duration,
) -> io::Result<Stream> {
    let stream = Stream::new(TcpStream::connect_timeout(&address, timeout)?);
    stream.socket().set_nodelay(true)?;
    stream.socket().set_write_timeout(Some(timeout))?;
    if let Some(tls) = tls {
        stream.connect(tls, address.ip(), Instant::now() + timeout)?;
    }
    Ok(stream)
}

pub(crate) fn encode_command(command: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
    for argument in command {
        out.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// Reads one reply. A push becomes an array.
pub(crate) fn receive_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    let mut budget = REPLY_BYTES_MAX;
    read_reply(input, &mut budget, 0)
}

fn read_reply(input: &mut impl BufRead, budget: &mut usize, depth: usize) -> io::Result<Reply> {
    let malformed =
        |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("malformed reply: {what}"));
    let mut line = Vec::new();
    input.by_ref().take(*budget as u64).read_until(b'\n', &mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let [kind, text @ .., b'\r', b'\n'] = &line[..] else {
        return Err(malformed("a line without an end"));
    };
    *budget = budget.checked_sub(line.len()).ok_or_else(|| malformed("too long"))?;
    let text = String::from_utf8_lossy(text).into_owned();
    let number = || text.parse::<i64>().map_err(|_| malformed("a number that is none"));
    Ok(match kind {
        b'+' => Reply::Status(text.into()),
        b'-' => Reply::Error(text.into()),
        b':' => Reply::Integer(number()?),
        b'_' => Reply::Nil,
        b'$' | b'*' if number()? < 0 => Reply::Nil,
        b'$' => {
            let length = usize::try_from(number()?).map_err(|_| malformed("a length"))?;
            *budget = budget.checked_sub(length).ok_or_else(|| malformed("too long"))?;
            let mut bytes = Vec::new();
            if input.by_ref().take(length as u64).read_to_end(&mut bytes)? != length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            input.read_exact(&mut [0; 2])?;
            // Without spare capacity, which a cache would keep and not count.
            Reply::Bulk(Bytes::from(bytes.into_boxed_slice()))
        }
        b'%' if depth < DEPTH_MAX => {
            let mut next = || read_reply(input, budget, depth + 1);
            Reply::Map((0..number()?).map(|_| Ok((next()?, next()?))).collect::<io::Result<_>>()?)
        }
        b'*' | b'>' if depth < DEPTH_MAX => {
            let count = number()?;
            Reply::Array(
                (0..count)
                    .map(|_| read_reply(input, budget, depth + 1))
                    .collect::<io::Result<_>>()?,
            )
        }
        _ => return Err(malformed("an unknown type")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Reply> {
        read_reply(&mut &bytes[..], &mut 100, 0)
    }

    #[test]
    fn replies_of_every_kind() {
        let reply =
            read(b"*6\r\n+OK\r\n-ERR x\r\n:-3\r\n$3\r\na\r\n\r\n$-1\r\n*1\r\n_\r\n").unwrap();
        let nested = Reply::Array(vec![Reply::Nil]);
        let error = Reply::Error("ERR x".into());
        assert_eq!(
            reply,
            Reply::Array(vec![
                Reply::OK,
                error,
                Reply::Integer(-3),
                Reply::bulk("a\r\n"),
                Reply::Nil,
                nested
            ])
        );
    }

    #[test]
    fn malformed_replies_are_errors() {
        for bad in [&b"+OK"[..], b"?\r\n", b":x\r\n", b"$1\r\n", b"$200\r\n", b"*2\r\n:1\r\n", b""]
        {
            assert!(read(bad).is_err(), "{}", String::from_utf8_lossy(bad));
        }
        assert!(read(&b"*1\r\n".repeat(20)).is_err(), "nested too deeply");
    }
}
