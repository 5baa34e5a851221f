//! The incremental parser of requests: arrays of bulk strings, and inline commands.
//!
//! The parser owns the input buffer, and arguments are slices of it. The buffer grows with the
//! bytes that arrive, never with an announced length. An argument over the configured limit is
//! skipped as it arrives, so the connection stays usable.

use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use squall_api::limits::Limits;
use squall_kvserver_core::command::Refusal;
use squall_resp::{parse_integer, split_inline};

/// The longest bulk string Redis's protocol allows.
const BULK_BYTES_MAX: i64 = 512 * 1024 * 1024;
/// The most arguments that a request may announce. [`Limits::request_bytes_max`] is reached first.
const ARGUMENTS_MAX: i64 = i32::MAX as i64;
/// The longest line: an inline command or a length.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The limits before authentication.
const UNAUTHENTICATED_ARGUMENTS_MAX: i64 = 10;
const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16 * 1024;
/// The size of a read doubles within these bounds while the input fills it.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// Until a read fills this much, a client has no larger buffer: most idle clients never need one.
const FIRST_READ_BYTES: usize = 256;
/// An idle connection keeps a buffer of at most this size.
const IDLE_BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The largest argument list whose allocation the next request reuses.
const ARGUMENTS_KEPT: usize = 16;
/// Used commands whose allocation later ones reuse: this many, of this many arguments.
const SPARE_COMMANDS_MAX: usize = 16;
const SPARE_COMMAND_ARGUMENTS_MAX: usize = 8;
/// The size accounted to an argument in addition to its bytes.
const ARGUMENT_OVERHEAD_BYTES: u64 = 64;
/// The bytes after a bulk string. Like Redis, the parser skips them without a check.
const LINE_END_BYTES: usize = 2;

/// One request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// The command's name and its arguments; never empty.
    Command(Vec<Bytes>),
    /// A well-formed request that was skipped for its size. It needs an error reply.
    Refused(Refusal),
}

/// A protocol violation, with Redis's text. The connection must close after the error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum ProtocolError {
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    #[error("Protocol error: expected '$', got '{0}'")]
    ExpectedBulk(char),
    /// Never returned: like Redis, the parser does not check the line end.
    #[error("Protocol error: expected a line end after the bulk string")]
    ExpectedLineEnd,
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    #[error("Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
}

/// Turns the bytes of a connection into requests.
#[derive(Debug)]
pub struct RequestParser {
    /// The received bytes, from the start of the current request. Those of a refused request are
    /// dropped as they arrive.
    buffer: BytesMut,
    /// The bytes of the current request that are parsed. Invariant: 0 between requests.
    position: usize,
    /// The search for a line end continues here, so that each byte is searched once.
    /// Invariant: `position <= scanned <= buffer.len()`.
    scanned: usize,
    /// The current request, if it is an array whose header is parsed.
    multibulk: Option<Multibulk>,
    /// Memory for the next [`Multibulk::arguments`]. Invariant: empty.
    spare_arguments: Vec<Range<usize>>,
    /// Memory for the next [`Request::Command`]s. Invariant: each is empty.
    spare_commands: Vec<Vec<Bytes>>,
    limits: Limits,
    is_authenticated: bool,
    /// The size of the next read. Invariant: within `READ_BYTES_MIN..=READ_BYTES_MAX`.
    read_bytes: usize,
    /// Receives small reads: zeroing 4 KiB of `buffer` costs more than copying a typical request.
    small_reads: Box<[u8]>,
}

/// A partly received array of bulk strings.
#[derive(Debug, Default)]
struct Multibulk {
    /// The number of arguments that are not complete. Invariant between calls: not 0.
    remaining: usize,
    next: Expected,
    /// The complete arguments, as ranges of the buffer. Invariant: empty after a refusal.
    arguments: Vec<Range<usize>>,
    /// The size so far, as [`Limits::request_bytes_max`] counts it.
    request_bytes: u64,
    /// Set once a limit is exceeded: the rest of the request is skipped.
    refusal: Option<Refusal>,
}

/// What an array continues with.
#[derive(Clone, Copy, Debug, Default)]
enum Expected {
    /// The line with the length of an argument.
    #[default]
    Length,
    /// An argument of this length, and its line end.
    Argument { bytes: usize },
    /// This many further bytes of an argument of a refused request, with its line end.
    Skipped { bytes: usize },
}

/// The result of parsing the first line of a request.
enum FirstLine {
    Incomplete,
    /// The request has no arguments. Redis ignores it, without a reply.
    Empty,
    Multibulk(Multibulk),
    Inline(Vec<Bytes>),
}

impl RequestParser {
    /// Creates a parser that treats the client as authenticated.
    pub fn new(limits: Limits) -> Self {
        Self {
            buffer: BytesMut::new(),
            position: 0,
            scanned: 0,
            multibulk: None,
            spare_arguments: Vec::new(),
            spare_commands: Vec::new(),
            limits,
            is_authenticated: true,
            read_bytes: READ_BYTES_MIN,
            small_reads: vec![0; FIRST_READ_BYTES].into(),
        }
    }

    /// Sets whether the client has authenticated. If not, only small requests pass.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.is_authenticated = authenticated;
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn buffer_capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Takes back the arguments of a command that has ended, so that another needs no allocation.
    #[inline]
    pub(super) fn recycle(&mut self, mut arguments: Vec<Bytes>) {
        if arguments.capacity() <= SPARE_COMMAND_ARGUMENTS_MAX
            && self.spare_commands.len() < SPARE_COMMANDS_MAX
        {
            arguments.clear();
            if self.spare_commands.capacity() == 0 {
                // Most clients send one command at a time, and keep this while they are idle.
                self.spare_commands.reserve_exact(1);
            }
            self.spare_commands.push(arguments);
        }
    }

    /// Reads once from `source`, and returns the number of bytes; 0 at the end of the stream.
    ///
    /// # Errors
    /// The errors of `source`.
    ///
    /// # Blocking
    /// As `source` does.
    pub fn read_from(&mut self, source: &mut impl Read) -> io::Result<usize> {
        if self.buffer.is_empty() && self.buffer.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        let result = if self.read_bytes == READ_BYTES_MIN {
            self.read_and_copy(source)
        } else {
            self.read_in_place(source)
        };
        self.adapt_read_size(*result.as_ref().unwrap_or(&0));
        result
    }

    fn read_and_copy(&mut self, source: &mut impl Read) -> io::Result<usize> {
        let received = source.read(&mut self.small_reads)?;
        self.buffer.extend_from_slice(&self.small_reads[..received]);
        Ok(received)
    }

    fn read_in_place(&mut self, source: &mut impl Read) -> io::Result<usize> {
        let length = self.buffer.len();
        self.buffer.resize(length + self.read_bytes, 0);
        let result = source.read(&mut self.buffer[length..]);
        self.buffer.truncate(length + *result.as_ref().unwrap_or(&0));
        result
    }

    /// Doubles the size after a full read, and halves it after one that used under a quarter.
    #[inline]
    fn adapt_read_size(&mut self, received: usize) {
        if received == FIRST_READ_BYTES && self.small_reads.len() == FIRST_READ_BYTES {
            self.small_reads = vec![0; READ_BYTES_MIN].into();
        }
        if received == self.read_bytes {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        } else if received < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
    }

    /// Adds bytes that were received by other means.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the next whole request, or `None` when more bytes are needed.
    ///
    /// # Errors
    /// [`ProtocolError`]; the parser is then of no further use.
    pub fn next_request(&mut self) -> Result<Option<Request>, ProtocolError> {
        debug_assert!(self.position <= self.scanned && self.scanned <= self.buffer.len());
        if self.multibulk.is_none()
            && let Some(request) = self.take_plain_request()
        {
            return Ok(Some(request));
        }
        let multibulk = match self.multibulk.take() {
            Some(unfinished) => unfinished,
            None => loop {
                match self.parse_first_line()? {
                    FirstLine::Incomplete => return Ok(None),
                    FirstLine::Empty => {}
                    FirstLine::Inline(words) => return Ok(Some(Request::Command(words))),
                    FirstLine::Multibulk(begun) => break begun,
                }
            },
        };
        self.parse_multibulk(multibulk)
    }

    /// A shortcut for the usual request: a small array that has arrived whole, and is within all
    /// limits. Returns `None` for any other, and then has consumed nothing.
    #[inline]
    fn take_plain_request(&mut self) -> Option<Request> {
        let input = &self.buffer[..];
        let (count, mut position) = plain_number(input, 0, b'*')?;
        if !(1..=ARGUMENTS_KEPT).contains(&count) || !self.is_authenticated {
            return None;
        }
        let mut arguments = [const { 0..0 }; ARGUMENTS_KEPT];
        for argument in &mut arguments[..count] {
            let (bytes, start) = plain_number(input, position, b'$')?;
            *argument = start..start + bytes;
            position = argument.end + LINE_END_BYTES;
        }
        let bytes_max = self.limits.argument_bytes_max().min(self.limits.request_bytes_max);
        if position > input.len()
            || position as u64 + count as u64 * ARGUMENT_OVERHEAD_BYTES > bytes_max
        {
            return None;
        }
        self.position = position;
        Some(self.take_command(&arguments[..count]))
    }

    fn parse_first_line(&mut self) -> Result<FirstLine, ProtocolError> {
        match self.buffer.first() {
            None => Ok(FirstLine::Incomplete),
            Some(b'*') => self.parse_multibulk_count(),
            Some(_) => self.parse_inline(),
        }
    }

    fn parse_multibulk_count(&mut self) -> Result<FirstLine, ProtocolError> {
        let Some(line) = self.take_line(ProtocolError::TooBigMultibulkCount)? else {
            return Ok(FirstLine::Incomplete);
        };
        let count = self
            .number_in(line)
            .filter(|count| *count <= ARGUMENTS_MAX)
            .ok_or(ProtocolError::InvalidMultibulkLength)?;
        if !self.is_authenticated && count > UNAUTHENTICATED_ARGUMENTS_MAX {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        if count <= 0 {
            self.discard_parsed();
            return Ok(FirstLine::Empty);
        }
        debug_assert!(self.spare_arguments.is_empty());
        Ok(FirstLine::Multibulk(Multibulk {
            remaining: count as usize,
            arguments: std::mem::take(&mut self.spare_arguments),
            ..Multibulk::default()
        }))
    }

    fn parse_inline(&mut self) -> Result<FirstLine, ProtocolError> {
        let Some(line) = self.take_line(ProtocolError::TooBigInline)? else {
            return Ok(FirstLine::Incomplete);
        };
        let line = &self.buffer[line];
        if line.contains(&0) {
            // For Redis such a line never ends. Binary noise then runs no command.
            self.move_to(0);
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err(ProtocolError::TooBigInline);
            }
            return Ok(FirstLine::Incomplete);
        }
        let words = split_inline(line).ok_or(ProtocolError::UnbalancedQuotes)?;
        self.discard_parsed();
        Ok(if words.is_empty() { FirstLine::Empty } else { FirstLine::Inline(words) })
    }

    /// Continues an array of bulk strings as far as the buffer reaches.
    fn parse_multibulk(
        &mut self,
        mut multibulk: Multibulk,
    ) -> Result<Option<Request>, ProtocolError> {
        debug_assert!(multibulk.remaining > 0);
        while multibulk.remaining > 0 {
            match multibulk.next {
                Expected::Length => {
                    let Some(bytes) = self.parse_bulk_length()? else { break };
                    multibulk.next = self.begin_argument(&mut multibulk, bytes);
                }
                Expected::Argument { bytes } => {
                    let end = self.position + bytes;
                    if self.buffer.len() < end + LINE_END_BYTES {
                        break;
                    }
                    multibulk.arguments.push(self.position..end);
                    self.move_to(end + LINE_END_BYTES);
                    multibulk.end_argument();
                }
                Expected::Skipped { bytes } => {
                    debug_assert_eq!(self.position, 0);
                    let skipped = bytes.min(self.buffer.len());
                    self.buffer.advance(skipped);
                    if skipped < bytes {
                        multibulk.next = Expected::Skipped { bytes: bytes - skipped };
                        break;
                    }
                    multibulk.end_argument();
                }
            }
        }
        if multibulk.remaining > 0 {
            self.multibulk = Some(multibulk);
            return Ok(None);
        }
        Ok(Some(self.finish_multibulk(multibulk)))
    }

    /// Returns the length of the next argument; `None` if its line is incomplete.
    fn parse_bulk_length(&mut self) -> Result<Option<usize>, ProtocolError> {
        if let Some(&marker) = self.buffer.get(self.position)
            && marker != b'$'
        {
            return Err(ProtocolError::ExpectedBulk(char::from(marker)));
        }
        let Some(line) = self.take_line(ProtocolError::TooBigBulkCount)? else { return Ok(None) };
        let bytes = self
            .number_in(line)
            .filter(|bytes| (0..=BULK_BYTES_MAX).contains(bytes))
            .ok_or(ProtocolError::InvalidBulkLength)?;
        if !self.is_authenticated && bytes > UNAUTHENTICATED_BULK_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        Ok(Some(bytes as usize))
    }

    /// Decides whether the next argument is kept, or the request is refused for its size.
    fn begin_argument(&mut self, multibulk: &mut Multibulk, bytes: usize) -> Expected {
        multibulk.request_bytes += bytes as u64 + ARGUMENT_OVERHEAD_BYTES;
        if multibulk.refusal.is_none() {
            let is_too_long = bytes as u64 > self.limits.argument_bytes_max();
            if !is_too_long && multibulk.request_bytes <= self.limits.request_bytes_max {
                return Expected::Argument { bytes };
            }
            let arguments = std::mem::take(&mut multibulk.arguments);
            let name_range = arguments.first().cloned().unwrap_or_default();
            multibulk.refusal = Some(Refusal {
                name: Bytes::copy_from_slice(&self.buffer[name_range]),
                argument: is_too_long.then_some(arguments.len()),
                bytes: if is_too_long { bytes as u64 } else { multibulk.request_bytes },
            });
        }
        self.discard_parsed();
        Expected::Skipped { bytes: bytes + LINE_END_BYTES }
    }

    /// Takes a complete array off the buffer.
    fn finish_multibulk(&mut self, multibulk: Multibulk) -> Request {
        let Multibulk { mut arguments, refusal, .. } = multibulk;
        let request = match refusal {
            Some(refusal) => {
                self.discard_parsed();
                Request::Refused(refusal)
            }
            None => self.take_command(&arguments),
        };
        if arguments.capacity() <= ARGUMENTS_KEPT {
            arguments.clear();
            self.spare_arguments = arguments;
        }
        request
    }

    /// Takes the parsed bytes off the buffer, as a command with these ranges of them.
    #[inline]
    fn take_command(&mut self, arguments: &[Range<usize>]) -> Request {
        let mut whole = self.buffer.split_to(self.position).freeze();
        self.move_to(0);
        let mut command = self.spare_commands.pop().unwrap_or_default();
        command.reserve_exact(arguments.len());
        if let [others @ .., last] = arguments {
            command.extend(others.iter().map(|range| whole.slice(range.clone())));
            // Unlike a slice, this changes no reference count.
            whole.truncate(last.end);
            whole.advance(last.start);
            command.push(whole);
        }
        Request::Command(command)
    }

    fn move_to(&mut self, position: usize) {
        self.position = position;
        self.scanned = position;
    }

    /// Drops the parsed bytes, which invalidates all ranges of the buffer.
    fn discard_parsed(&mut self) {
        self.buffer.advance(self.position);
        self.move_to(0);
    }

    /// Returns the number that follows the first byte of a line, which is its type.
    fn number_in(&self, line: Range<usize>) -> Option<i64> {
        parse_integer(&self.buffer[line.start + 1..line.end])
    }

    /// Consumes a line, and returns its range without the line end; `None` if it is incomplete.
    fn take_line(
        &mut self,
        too_long: ProtocolError,
    ) -> Result<Option<Range<usize>>, ProtocolError> {
        let start = self.position;
        let Some(offset) = self.buffer[self.scanned..].iter().position(|byte| *byte == b'\n')
        else {
            self.scanned = self.buffer.len();
            return if self.scanned - start <= LINE_BYTES_MAX { Ok(None) } else { Err(too_long) };
        };
        let newline = self.scanned + offset;
        if newline - start > LINE_BYTES_MAX {
            return Err(too_long);
        }
        self.move_to(newline + 1);
        let end = if self.buffer[start..newline].ends_with(b"\r") { newline - 1 } else { newline };
        Ok(Some(start..end))
    }
}

/// Reads the line at `start`, if it has `marker`, a number of a few digits, and a CRLF. Returns the
/// number, and the start of what follows.
#[inline(always)]
fn plain_number(input: &[u8], start: usize, marker: u8) -> Option<(usize, usize)> {
    const DIGITS_MAX: usize = 6;
    let digits = input.get(start..)?.strip_prefix(&[marker])?;
    let mut number = 0;
    for (at, byte) in digits.iter().take(DIGITS_MAX + 1).enumerate() {
        match byte {
            // Redis refuses leading zeros.
            b'0'..=b'9' if at == 0 || number > 0 => number = 10 * number + usize::from(byte - b'0'),
            b'\r' if at > 0 && digits.get(at + 1) == Some(&b'\n') => {
                return Some((number, start + 1 + at + LINE_END_BYTES));
            }
            _ => return None,
        }
    }
    None
}

impl Multibulk {
    fn end_argument(&mut self) {
        self.remaining -= 1;
        self.next = Expected::Length;
    }
}

#[cfg(test)]
mod tests;
