//! Reads the commands that Redis writes to replicas and to append-only files.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use super::Command;
use super::translate::{number, word};

const LINE_BYTES_MAX: u64 = 4096;
/// Lengths are untrusted: beyond this, memory grows only with the bytes that are present.
const RESERVED_BYTES_MAX: u64 = 256 << 10;

/// A place between two transactions.
#[derive(Clone, Copy, Default)]
pub struct Cursor {
    pub offset: u64,
    pub database: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("it ends within a command or transaction")]
    Ended,
    #[error("a malformed command before byte {0}")]
    Malformed(u64),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads one command, or all from `MULTI` to `EXEC`, each with its database. An error leaves
/// `cursor` as it was.
pub fn read_transaction(
    input: &mut dyn BufRead,
    cursor: &mut Cursor,
) -> Result<Vec<(u64, Command)>, ReadError> {
    let mut parser = Parser { input, offset: cursor.offset };
    let (mut commands, mut database, mut is_open) = (Vec::new(), cursor.database, false);
    while is_open || parser.offset == cursor.offset {
        let Some(command) = parser.command()? else { continue };
        match (&*word(&command[0]), &command[1..]) {
            ("MULTI", _) => is_open = true,
            ("EXEC", _) => is_open = false,
            ("SELECT", [index]) => database = number(index).map_err(|_| parser.malformed())?,
            _ => commands.push((database, command)),
        }
    }
    *cursor = Cursor { offset: parser.offset, database };
    Ok(commands)
}

struct Parser<'a> {
    input: &'a mut dyn BufRead,
    offset: u64,
}

impl Parser<'_> {
    fn malformed(&self) -> ReadError {
        ReadError::Malformed(self.offset)
    }

    /// Returns a command that is not empty, or `None` for an annotation such as a timestamp.
    fn command(&mut self) -> Result<Option<Command>, ReadError> {
        if self.input.fill_buf()?.starts_with(b"#") {
            return self.line(b'#').map(|_| None);
        }
        match self.count(b'*')? {
            0 => Err(self.malformed()),
            count => (0..count).map(|_| self.argument()).collect::<Result<_, _>>().map(Some),
        }
    }

    fn line(&mut self, prefix: u8) -> Result<Vec<u8>, ReadError> {
        let mut line = Vec::new();
        let bytes = self.input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        self.offset += bytes;
        match line[..] {
            [first, ..] if first != prefix => Err(self.malformed()),
            [.., b'\n'] => Ok(line),
            _ if bytes == LINE_BYTES_MAX => Err(self.malformed()),
            _ => Err(ReadError::Ended),
        }
    }

    fn count(&mut self, prefix: u8) -> Result<u64, ReadError> {
        let count = squall_resp::parse_integer(self.line(prefix)?[1..].trim_ascii_end());
        count.and_then(|count| count.try_into().ok()).ok_or_else(|| self.malformed())
    }

    fn argument(&mut self) -> Result<Bytes, ReadError> {
        let length = self.count(b'$')? + 2;
        let mut bytes = Vec::with_capacity(length.min(RESERVED_BYTES_MAX) as usize);
        if (self.input.take(length).read_to_end(&mut bytes)? as u64) < length {
            return Err(ReadError::Ended);
        }
        self.offset += length;
        let length = bytes.strip_suffix(b"\r\n").ok_or_else(|| self.malformed())?.len();
        Ok(Bytes::from(bytes).slice(..length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_transaction_moves_the_cursor() {
        let bytes = b"*1\r\n$5\r\nmulti\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n#TS:1\r\n\
            *2\r\n$3\r\nDEL\r\n$0\r\n\r\n*1\r\n$4\r\nEXEC\r\n";
        let cursor = &mut Cursor::default();
        for length in 0..bytes.len() {
            let result = read_transaction(&mut &bytes[..length], cursor);
            assert!(matches!(result, Err(ReadError::Ended)), "{length}");
            assert_eq!((cursor.offset, cursor.database), (0, 0));
        }
        assert_eq!(read_transaction(&mut &bytes[..], cursor).unwrap(), [(3, command!["DEL", ""])]);
        assert_eq!((cursor.offset, cursor.database), (bytes.len() as u64, 3));
    }

    #[test]
    fn damage_is_not_an_early_end() {
        for text in ["\0\0", "*0\r\n", "*-1\r\n", "*1\r\n:1\r\n", "*1\r\n$1\r\nab\r\n"] {
            let result = read_transaction(&mut text.as_bytes(), &mut Cursor::default());
            assert!(matches!(result, Err(ReadError::Malformed(_))), "{text}");
        }
    }
}
