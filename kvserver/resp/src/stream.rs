//! Reads replies and commands from a blocking stream. The input is not trusted.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use crate::decode::{self, DecodeError, Input, Line};
use crate::{Frame, parse_integer};

const LINE_END: &[u8] = b"\r\n";
/// The limit on a line of a command. Such a line has only a count.
const COMMAND_LINE_BYTES_MAX: u64 = 4096;
/// Lengths are untrusted: beyond this, memory grows only with the bytes that are present.
const RESERVED_BYTES_MAX: u64 = 256 << 10;

/// Why a stream has no further value.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// What the stream has may be the start of a value.
    #[error("the input ends within a value")]
    Ended,
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads values, and never a byte beyond them. After an error its position is inside a value.
pub struct StreamReader<R> {
    input: R,
    bytes_read: u64,
    /// No reply may reach beyond this value of `bytes_read`.
    reply_end: u64,
}

impl<R: BufRead> StreamReader<R> {
    pub fn new(input: R) -> Self {
        Self { input, bytes_read: 0, reply_end: 0 }
    }

    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Reads a reply of either protocol, of at most `bytes_max`.
    pub fn read_reply(&mut self, bytes_max: u64) -> Result<Frame, ReadError> {
        self.reply_end = self.bytes_read.saturating_add(bytes_max);
        decode::frame(self, 0)
    }

    /// Reads a command as Redis writes it to replicas and to append-only files: an array of one or
    /// more bulk strings. Returns `None` for an annotation, such as a timestamp.
    ///
    /// Unlike [`Self::read_reply`], it rejects a line by its first byte. So damage at the end of a
    /// file is not mistaken for an incomplete write.
    pub fn read_command(&mut self) -> Result<Option<Vec<Bytes>>, ReadError> {
        if self.input.fill_buf()?.starts_with(b"#") {
            self.read_command_line(b'#')?;
            return Ok(None);
        }
        let count = self.read_count(b'*')?;
        if count == 0 {
            return Err(DecodeError("an empty command").into());
        }
        let mut arguments = Vec::new();
        for _ in 0..count {
            let length = self.read_count(b'$')?;
            arguments.push(self.read_string(length)?);
        }
        Ok(Some(arguments))
    }

    fn read_count(&mut self, kind: u8) -> Result<u64, ReadError> {
        let line = self.read_command_line(kind)?;
        let count = parse_integer(line[1..].trim_ascii_end());
        Ok(count.and_then(|count| count.try_into().ok()).ok_or(decode::MALFORMED_NUMBER)?)
    }

    /// Reads a line that begins with `kind`.
    fn read_command_line(&mut self, kind: u8) -> Result<Vec<u8>, ReadError> {
        let line = self.read_line(COMMAND_LINE_BYTES_MAX)?;
        match line[..] {
            [first, ..] if first != kind => Err(DecodeError("an unexpected type").into()),
            [.., b'\n'] => Ok(line),
            _ if line.len() as u64 == COMMAND_LINE_BYTES_MAX => Err(DecodeError("too long").into()),
            _ => Err(ReadError::Ended),
        }
    }

    /// The line includes its end, unless the stream or `bytes_max` ends first.
    fn read_line(&mut self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.input).take(bytes_max).read_until(b'\n', &mut line)?;
        self.bytes_read += line.len() as u64;
        Ok(line)
    }

    /// Reads a string and the line end after it.
    fn read_string(&mut self, length: u64) -> Result<Bytes, ReadError> {
        let mut string = Vec::with_capacity(length.min(RESERVED_BYTES_MAX) as usize);
        if ((&mut self.input).take(length).read_to_end(&mut string)? as u64) < length {
            return Err(ReadError::Ended);
        }
        let mut end = [0; LINE_END.len()];
        self.input.read_exact(&mut end).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => ReadError::Ended,
            _ => ReadError::Io(error),
        })?;
        self.bytes_read += length + end.len() as u64;
        if end != LINE_END {
            return Err(decode::UNTERMINATED_STRING.into());
        }
        // Without spare capacity, which a cache would keep and not count.
        Ok(string.into_boxed_slice().into())
    }

    fn reply_bytes_left(&self) -> u64 {
        self.reply_end.saturating_sub(self.bytes_read)
    }
}

impl<R: BufRead> Input for StreamReader<R> {
    type Error = ReadError;

    fn line(&mut self) -> Result<Line, ReadError> {
        match &self.read_line(self.reply_bytes_left())?[..] {
            [] => Err(ReadError::Ended),
            // Redis quotes arguments in its errors, so a line need not be UTF-8.
            [kind, text @ .., b'\r', b'\n'] => {
                Ok(Line::parse(*kind, &String::from_utf8_lossy(text))?)
            }
            _ => Err(DecodeError("a line without an end").into()),
        }
    }

    fn string(&mut self, length: usize) -> Result<Bytes, ReadError> {
        if length as u64 > self.reply_bytes_left() {
            return Err(DecodeError("too long").into());
        }
        self.read_string(length as u64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reply_above_the_limit_is_refused_before_its_string_is_read() {
        let mut reader = StreamReader::new(&b"+OK\r\n$9\r\n123456789\r\n"[..]);
        assert_eq!(reader.read_reply(5).unwrap(), Frame::OK);
        assert!(matches!(reader.read_reply(12), Err(ReadError::Malformed(_))));
        assert_eq!(reader.bytes_read(), 9);
    }

    #[test]
    fn part_of_a_command_is_an_early_end_and_damage_is_not() {
        let whole = b"*2\r\n$3\r\nDEL\r\n$0\r\n\r\n";
        let read = |bytes: &[u8]| StreamReader::new(bytes).read_command();
        assert_eq!(read(whole).unwrap().unwrap(), ["DEL", ""]);
        for length in 0..whole.len() {
            assert!(matches!(read(&whole[..length]), Err(ReadError::Ended)), "{length}");
        }
        for text in ["\0\0", "*0\r\n", "*-1\r\n", "*1\r\n:1", "*1\r\n$1\r\nab\r\n"] {
            assert!(matches!(read(text.as_bytes()), Err(ReadError::Malformed(_))), "{text}");
        }
    }

    proptest! {
        #[test]
        fn stream_and_memory_give_the_same_frame(
            text in r"(([*~%>$=][0-2]|[-+:(][0-9]|a{0,2}|_|#t)\r\n){1,6}",
        ) {
            let from_stream = StreamReader::new(text.as_bytes()).read_reply(100).ok();
            prop_assert_eq!(from_stream, Frame::decode(&mut text.into()).ok());
        }
    }
}
