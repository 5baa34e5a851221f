//! Reads the commands that Redis writes to replicas and to append-only files.

use std::io::{self, BufRead};

use squall_resp::stream::{self, StreamReader};

use super::DatabaseCommand;
use super::words::{keyword, number};

/// A place between two transactions.
#[derive(Clone, Copy, Default)]
pub struct Cursor {
    /// The number of bytes before it.
    pub offset: u64,
    /// The index in the last `SELECT` before it.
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

impl ReadError {
    fn at(offset: u64, error: stream::ReadError) -> Self {
        match error {
            stream::ReadError::Ended => Self::Ended,
            stream::ReadError::Malformed(_) => Self::Malformed(offset),
            stream::ReadError::Io(error) => Self::Io(error),
        }
    }
}

/// Reads one command, or all from `MULTI` to `EXEC`, each with its database. An error leaves
/// `cursor` as it was.
pub fn read_transaction(
    input: &mut dyn BufRead,
    cursor: &mut Cursor,
) -> Result<Vec<DatabaseCommand>, ReadError> {
    let mut reader = StreamReader::new(input);
    let mut commands = Vec::new();
    let mut database = cursor.database;
    let mut is_in_multi = false;
    loop {
        let result = reader.read_command();
        let offset = cursor.offset + reader.bytes_read();
        // `None` is an annotation, such as a timestamp.
        if let Some(command) = result.map_err(|error| ReadError::at(offset, error))? {
            match (&*keyword(&command[0]), &command[1..]) {
                ("MULTI", _) => is_in_multi = true,
                ("EXEC", _) => is_in_multi = false,
                ("SELECT", [index]) => {
                    database = number(index).map_err(|_| ReadError::Malformed(offset))?;
                }
                _ => commands.push(DatabaseCommand { database, command }),
            }
        }
        if !is_in_multi {
            *cursor = Cursor { offset, database };
            return Ok(commands);
        }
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
        let expected = DatabaseCommand { database: 3, command: command!["DEL", ""] };
        assert_eq!(read_transaction(&mut &bytes[..], cursor).unwrap(), [expected]);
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
