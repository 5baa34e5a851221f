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
/// The size accounted to an argument in addition to its bytes.
const ARGUMENT_OVERHEAD_BYTES: u64 = 64;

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

/// A partly received array of bulk strings.
#[derive(Debug, Default)]
struct Multibulk {
    /// The number of missing arguments.
    remaining: usize,
    /// The complete arguments, as ranges of the buffer.
    arguments: Vec<Range<usize>>,
    /// The length of the argument whose bytes come next.
    bulk_bytes: Option<usize>,
    /// The size so far, as [`Limits::request_bytes_max`] counts it.
    request_bytes: u64,
    /// Set once a limit is exceeded: the rest of the request is skipped.
    refusal: Option<Refusal>,
    /// The number of arguments so far, including skipped ones.
    announced: usize,
}

/// Turns the bytes of a connection into requests.
#[derive(Debug)]
pub struct RequestParser {
    buffer: BytesMut,
    /// Everything before this position in the buffer belongs to the request being parsed.
    position: usize,
    /// No line end was found before this position.
    scanned: usize,
    /// The remaining bytes of a refused argument.
    skip: usize,
    multibulk: Option<Multibulk>,
    /// Memory for the next [`Multibulk::arguments`].
    spare: Vec<Range<usize>>,
    limits: Limits,
    authenticated: bool,
    read_bytes: usize,
    /// Receives small reads: zeroing 4 KiB of `buffer` costs more than copying a typical request.
    small_reads: Box<[u8]>,
}

impl RequestParser {
    /// Creates a parser that treats the client as authenticated.
    pub fn new(limits: Limits) -> Self {
        Self {
            buffer: BytesMut::new(),
            position: 0,
            scanned: 0,
            skip: 0,
            multibulk: None,
            spare: Vec::new(),
            limits,
            authenticated: true,
            read_bytes: READ_BYTES_MIN,
            small_reads: vec![0; FIRST_READ_BYTES].into(),
        }
    }

    /// Sets whether the client has authenticated. If not, only small requests pass.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    /// Reads once from `source`, and returns the number of bytes; 0 at the end of the stream.
    ///
    /// # Errors
    /// Those of `source`.
    ///
    /// # Blocking
    /// As `source` does.
    pub fn read_from(&mut self, source: &mut impl Read) -> io::Result<usize> {
        if self.buffer.is_empty() && self.buffer.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        let result = if self.read_bytes == READ_BYTES_MIN {
            let result = source.read(&mut self.small_reads);
            self.buffer.extend_from_slice(&self.small_reads[..*result.as_ref().unwrap_or(&0)]);
            result
        } else {
            let length = self.buffer.len();
            self.buffer.resize(length + self.read_bytes, 0);
            let result = source.read(&mut self.buffer[length..]);
            self.buffer.truncate(length + *result.as_ref().unwrap_or(&0));
            result
        };
        let received = *result.as_ref().unwrap_or(&0);
        if received == FIRST_READ_BYTES && self.small_reads.len() == FIRST_READ_BYTES {
            self.small_reads = vec![0; READ_BYTES_MIN].into();
        }
        self.read_bytes = match received {
            _ if received == self.read_bytes => (2 * self.read_bytes).min(READ_BYTES_MAX),
            _ if received < self.read_bytes / 4 => (self.read_bytes / 2).max(READ_BYTES_MIN),
            _ => self.read_bytes,
        };
        result
    }

    /// Returns the length and the capacity of the buffer.
    pub(super) fn buffered(&self) -> (usize, usize) {
        (self.buffer.len(), self.buffer.capacity())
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
        loop {
            if let Some(multibulk) = self.multibulk.take() {
                return self.parse_multibulk(multibulk);
            }
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(line) = self.take_line(ProtocolError::TooBigMultibulkCount)? else {
                        return Ok(None);
                    };
                    let count = parse_integer(&self.buffer[line.start + 1..line.end])
                        .filter(|count| *count <= ARGUMENTS_MAX)
                        .ok_or(ProtocolError::InvalidMultibulkLength)?;
                    if !self.authenticated && count > UNAUTHENTICATED_ARGUMENTS_MAX {
                        return Err(ProtocolError::UnauthenticatedMultibulkLength);
                    }
                    // Redis ignores an empty or null array, without a reply.
                    if count <= 0 {
                        self.discard();
                        continue;
                    }
                    self.multibulk = Some(Multibulk {
                        remaining: count as usize,
                        arguments: std::mem::take(&mut self.spare),
                        ..Multibulk::default()
                    });
                }
                Some(_) => {
                    let Some(line) = self.take_line(ProtocolError::TooBigInline)? else {
                        return Ok(None);
                    };
                    if self.buffer[line.clone()].contains(&0) {
                        // For Redis such a line never ends. Binary noise then runs no command.
                        (self.position, self.scanned) = (0, 0);
                        let is_too_long = self.buffer.len() > LINE_BYTES_MAX;
                        return if is_too_long {
                            Err(ProtocolError::TooBigInline)
                        } else {
                            Ok(None)
                        };
                    }
                    let words =
                        split_inline(&self.buffer[line]).ok_or(ProtocolError::UnbalancedQuotes)?;
                    self.discard();
                    if !words.is_empty() {
                        return Ok(Some(Request::Command(words)));
                    }
                }
            }
        }
    }

    /// Continues an array of bulk strings as far as the buffer reaches.
    fn parse_multibulk(
        &mut self,
        mut multibulk: Multibulk,
    ) -> Result<Option<Request>, ProtocolError> {
        while multibulk.remaining > 0 {
            if self.skip > 0 {
                let skipped = self.skip.min(self.buffer.len());
                self.buffer.advance(skipped);
                self.skip -= skipped;
                if self.skip > 0 {
                    break;
                }
                multibulk.remaining -= 1;
                continue;
            }
            let Some(bulk_bytes) = multibulk.bulk_bytes else {
                if self.buffer.get(self.position).is_some_and(|byte| *byte != b'$') {
                    return Err(ProtocolError::ExpectedBulk(char::from(
                        self.buffer[self.position],
                    )));
                }
                let Some(line) = self.take_line(ProtocolError::TooBigBulkCount)? else { break };
                let bulk_bytes = parse_integer(&self.buffer[line.start + 1..line.end])
                    .filter(|bytes| (0..=BULK_BYTES_MAX).contains(bytes))
                    .ok_or(ProtocolError::InvalidBulkLength)?;
                if !self.authenticated && bulk_bytes > UNAUTHENTICATED_BULK_BYTES_MAX {
                    return Err(ProtocolError::UnauthenticatedBulkLength);
                }
                self.begin_argument(&mut multibulk, bulk_bytes as usize);
                continue;
            };
            let end = self.position + bulk_bytes;
            // Redis skips the two bytes of the line end without reading them.
            if self.buffer.len() < end + 2 {
                break;
            }
            multibulk.arguments.push(self.position..end);
            multibulk.bulk_bytes = None;
            multibulk.remaining -= 1;
            self.position = end + 2;
            self.scanned = self.position;
        }
        if multibulk.remaining > 0 {
            self.multibulk = Some(multibulk);
            return Ok(None);
        }
        let whole = self.buffer.split_to(self.position).freeze();
        self.position = 0;
        self.scanned = 0;
        let request = match multibulk.refusal {
            Some(refusal) => Request::Refused(refusal),
            None => Request::Command(
                multibulk.arguments.drain(..).map(|range| whole.slice(range)).collect(),
            ),
        };
        if multibulk.arguments.capacity() <= ARGUMENTS_KEPT {
            self.spare = multibulk.arguments;
        }
        Ok(Some(request))
    }

    /// Records the length of the next argument, or refuses the request if that exceeds a limit.
    fn begin_argument(&mut self, multibulk: &mut Multibulk, bulk_bytes: usize) {
        let argument = multibulk.announced;
        multibulk.announced += 1;
        multibulk.request_bytes += bulk_bytes as u64 + ARGUMENT_OVERHEAD_BYTES;
        if multibulk.refusal.is_none() {
            let argument_too_long = bulk_bytes as u64 > self.limits.argument_bytes_max();
            if !argument_too_long && multibulk.request_bytes <= self.limits.request_bytes_max {
                multibulk.bulk_bytes = Some(bulk_bytes);
                return;
            }
            let name = multibulk.arguments.first().cloned().unwrap_or_default();
            multibulk.refusal = Some(Refusal {
                name: Bytes::copy_from_slice(&self.buffer[name]),
                argument: argument_too_long.then_some(argument),
                bytes: if argument_too_long { bulk_bytes as u64 } else { multibulk.request_bytes },
            });
            multibulk.arguments = Vec::new();
        }
        self.discard();
        self.skip = bulk_bytes + 2;
    }

    /// Drops the consumed bytes, which invalidates all positions in the buffer.
    fn discard(&mut self) {
        self.buffer.advance(self.position.min(self.buffer.len()));
        self.position = 0;
        self.scanned = 0;
    }

    /// Consumes a line, and returns its range without the line end; `None` if it is incomplete.
    fn take_line(
        &mut self,
        too_long: ProtocolError,
    ) -> Result<Option<Range<usize>>, ProtocolError> {
        let start = self.position;
        let from = self.scanned.max(start);
        match self.buffer[from..].iter().position(|byte| *byte == b'\n').map(|offset| from + offset)
        {
            Some(newline) if newline - start <= LINE_BYTES_MAX => {
                self.position = newline + 1;
                self.scanned = self.position;
                let end = newline - usize::from(self.buffer[start..newline].ends_with(b"\r"));
                Ok(Some(start..end))
            }
            None if self.buffer.len() - start <= LINE_BYTES_MAX => {
                self.scanned = self.buffer.len();
                Ok(None)
            }
            _ => Err(too_long),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SMALL: Limits = Limits { key_bytes_max: 8, value_bytes_max: 16, request_bytes_max: 400 };

    /// Feeds `pieces` one after another and collects all requests and the error, if any.
    fn parse_pieces<'a>(
        limits: Limits,
        pieces: impl IntoIterator<Item = &'a [u8]>,
    ) -> (Vec<Request>, Option<ProtocolError>) {
        let mut parser = RequestParser::new(limits);
        let mut requests = Vec::new();
        for piece in pieces {
            parser.feed(piece);
            loop {
                match parser.next_request() {
                    Ok(Some(request)) => requests.push(request),
                    Ok(None) => break,
                    Err(error) => return (requests, Some(error)),
                }
            }
        }
        (requests, None)
    }

    fn command(words: &[&str]) -> Request {
        Request::Command(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
    }

    fn check(input: &[u8], expected: &[Request]) {
        assert_eq!(parse_pieces(SMALL, [input]), (expected.to_vec(), None), "in one piece");
        assert_eq!(parse_pieces(SMALL, input.chunks(1)), (expected.to_vec(), None), "byte by byte");
    }

    fn check_error(input: &[u8], expected: &str) {
        for (requests, error) in
            [parse_pieces(SMALL, [input]), parse_pieces(SMALL, input.chunks(1))]
        {
            assert_eq!(requests, [], "{input:?}");
            assert_eq!(error.map(|error| error.to_string()).as_deref(), Some(expected));
        }
    }

    #[test]
    fn arrays_of_bulk_strings() {
        check(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", &[command(&["GET", "a"])]);
        check(b"*1\r\n$0\r\n\r\n", &[command(&[""])]);
        check(b"*1\r\n$4\r\n\r\n\r\n\r\n", &[command(&["\r\n\r\n"])]);
        check(b"*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n", &[command(&["PING"])]);
        check(
            b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nQUIT\r\nECHO x\r\n",
            &[command(&["PING"]), command(&["QUIT"]), command(&["ECHO", "x"])],
        );
        check(b"*2\r\n$3\r\nGET\r\n$1\r\n", &[]);
    }

    #[test]
    fn inline_commands_and_their_quotes() {
        check(b"PING\r\n", &[command(&["PING"])]);
        check(b"  set\ta   b \n", &[command(&["set", "a", "b"])]);
        check(b"\r\n   \r\nPING\n", &[command(&["PING"])]);
        check(br#"set "a b" 'c "d"'"#, &[]);
        check(b"set \"a b\" 'c \"d\"'\n", &[command(&["set", "a b", "c \"d\""])]);
        check(
            b"echo \"\\x41\\n\\\"\\q\\x4\" '\\'\\n'\n",
            &[command(&["echo", "A\n\"qx4", "'\\n"])],
        );
        check(b"echo \"\"\n", &[command(&["echo", ""])]);
        for line in ["echo \"a\n", "echo 'a\n", "echo \"a\"b\n", "echo 'a'b\n", "echo \"a\\\n"] {
            check_error(line.as_bytes(), "Protocol error: unbalanced quotes in request");
        }
    }

    #[test]
    fn protocol_errors_have_the_texts_of_redis() {
        for length in
            ["-1", "536870913", "10737418240", "99999999999999999999", "1x", "", "+1", "01", " 1"]
        {
            let input = format!("*1\r\n${length}\r\n");
            check_error(input.as_bytes(), "Protocol error: invalid bulk length");
        }
        for count in ["2147483648", "9223372036854775808", "x", "", "+1"] {
            check_error(
                format!("*{count}\r\n").as_bytes(),
                "Protocol error: invalid multibulk length",
            );
        }
        check_error(b"*1\r\n:3\r\n", "Protocol error: expected '$', got ':'");
        check_error(&[b'a'; LINE_BYTES_MAX + 1], "Protocol error: too big inline request");
        check_error(&[b'*'; LINE_BYTES_MAX + 1], "Protocol error: too big mbulk count string");
        let count = [b"*1\r\n$".as_slice(), &[b'1'; LINE_BYTES_MAX]].concat();
        check_error(&count, "Protocol error: too big bulk count string");
    }

    #[test]
    fn an_unauthenticated_client_gets_little_through() {
        let error = |input: &[u8]| {
            let mut parser = RequestParser::new(Limits::DEFAULT);
            parser.set_authenticated(false);
            parser.feed(input);
            parser.next_request().unwrap_err()
        };
        assert_eq!(error(b"*11\r\n"), ProtocolError::UnauthenticatedMultibulkLength);
        assert_eq!(error(b"*2\r\n$16385\r\n"), ProtocolError::UnauthenticatedBulkLength);
    }

    #[test]
    fn a_request_over_a_limit_is_skipped_and_the_next_one_parsed() {
        let refused = |name: &'static str, argument, bytes| {
            Request::Refused(Refusal { name: Bytes::from(name), argument, bytes })
        };
        check(
            b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$17\r\n01234567890123456\r\nPING\r\n",
            &[refused("SET", Some(2), 17), command(&["PING"])],
        );
        check(
            b"*3\r\n$17\r\n01234567890123456\r\n$1\r\na\r\n$1\r\nb\r\nPING\r\n",
            &[refused("", Some(0), 17), command(&["PING"])],
        );
        let many = format!("*7\r\n{}PING\r\n", "$2\r\nab\r\n".repeat(7));
        check(many.as_bytes(), &[refused("ab", None, 7 * 66), command(&["PING"])]);
    }

    #[test]
    fn a_huge_announced_length_allocates_nothing() {
        let mut parser = RequestParser::new(Limits { value_bytes_max: 1 << 29, ..Limits::DEFAULT });
        parser.feed(b"*1048576\r\n$536870912\r\nabc");
        assert_eq!(parser.next_request(), Ok(None));
        assert!(parser.buffer.capacity() < 1024, "{}", parser.buffer.capacity());
    }

    #[test]
    fn reading_adapts_to_the_input_and_gives_memory_back() {
        let input = [b"*1\r\n$3000000\r\n".as_slice(), &vec![b'x'; 3_000_000], b"\r\n"].concat();
        let mut source = &input[..];
        let mut parser = RequestParser::new(Limits::DEFAULT);
        let mut reads = 0;
        let request = loop {
            reads += 1;
            assert_ne!(parser.read_from(&mut source).unwrap(), 0);
            if let Some(request) = parser.next_request().unwrap() {
                break request;
            }
        };
        assert!(matches!(request, Request::Command(words) if words[0].len() == 3_000_000));
        assert!(reads < 30, "{reads}");
        assert_eq!(parser.read_from(&mut source).unwrap(), 0);
        assert!(parser.buffer.capacity() <= 2 * READ_BYTES_MAX, "{}", parser.buffer.capacity());
    }

    #[test]
    fn integers_are_canonical() {
        for (text, number) in [
            ("0", 0),
            ("-1", -1),
            ("10", 10),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_integer(text.as_bytes()), Some(number));
        }
        for text in
            ["", "-", "-0", "00", "01", "+1", " 1", "1 ", "1.0", "a", "9223372036854775808", "0x1"]
        {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }

    /// Generates almost valid requests.
    fn nearly_requests() -> impl Strategy<Value = Vec<u8>> {
        let word = prop_oneof![
            prop::sample::select(vec![
                "*1\r\n", "*2\r\n", "*-1\r\n", "$3\r\n", "$0\r\n", "$20\r\n", "\r\n", "\n", "\"",
                "'", "\\x4"
            ])
            .prop_map(|word| word.as_bytes().to_vec()),
            prop::collection::vec(any::<u8>(), 0..24),
            prop::collection::vec("[a-z]{0,20}", 1..5).prop_map(|words| {
                let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
                words.iter().for_each(|word| {
                    bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes())
                });
                bytes
            }),
        ];
        prop::collection::vec(word, 0..12).prop_map(|words| words.concat())
    }

    proptest! {
        #[test]
        fn any_split_gives_the_same_requests(
            input in nearly_requests(),
            cuts in prop::collection::vec(0.0..1.0, 0..6),
        ) {
            let whole = parse_pieces(SMALL, [&input[..]]);
            let mut cuts: Vec<usize> =
                cuts.iter().map(|cut: &f64| (cut * input.len() as f64) as usize).collect();
            cuts.extend([0, input.len()]);
            cuts.sort_unstable();
            let pieces = cuts.windows(2).map(|cut| &input[cut[0]..cut[1]]);
            prop_assert_eq!(&parse_pieces(SMALL, pieces), &whole);
            prop_assert_eq!(&parse_pieces(SMALL, input.chunks(1)), &whole);
        }
    }
}
