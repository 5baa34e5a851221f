//! Shortens the strings of RESP2 replies while they are written, for the console's key browser.

use std::io::{self, Write};
use std::ops::Range;

/// Passes RESP2 to `out`. Invariant: `line` is empty while a string has bytes left.
pub(super) struct Clip<W> {
    out: W,
    /// The bytes of each string that pass.
    part: Range<usize>,
    /// The part of a line that has arrived.
    line: Vec<u8>,
    /// What is left of the current string: before the part, in it, and after it.
    bytes_to_skip: usize,
    bytes_to_pass: usize,
    bytes_to_drop: usize,
}

impl<W: Write> Clip<W> {
    pub fn new(out: W, part: Range<usize>) -> Self {
        Self { out, part, line: Vec::new(), bytes_to_skip: 0, bytes_to_pass: 0, bytes_to_drop: 0 }
    }

    /// Passes a whole line. The line end after a string counts as an empty line.
    fn end_line(&mut self) -> io::Result<()> {
        let line = std::mem::take(&mut self.line);
        let Some(bytes) = string_length(&line) else { return self.out.write_all(&line) };
        self.bytes_to_skip = bytes.min(self.part.start);
        self.bytes_to_pass = (bytes - self.bytes_to_skip).min(self.part.len());
        self.bytes_to_drop = bytes - self.bytes_to_skip - self.bytes_to_pass;
        write!(self.out, "${}\r\n", self.bytes_to_pass)
    }
}

/// Returns the length that a line announces, if a string follows it.
fn string_length(line: &[u8]) -> Option<usize> {
    let digits = line.strip_prefix(b"$")?;
    str::from_utf8(digits).ok()?.trim_end().parse().ok()
}

impl<W: Write> Write for Clip<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes_to_skip > 0 {
            let taken = self.bytes_to_skip.min(bytes.len());
            self.bytes_to_skip -= taken;
            return Ok(taken);
        }
        if self.bytes_to_pass > 0 {
            let taken = self.bytes_to_pass.min(bytes.len());
            self.out.write_all(&bytes[..taken])?;
            self.bytes_to_pass -= taken;
            return Ok(taken);
        }
        if self.bytes_to_drop > 0 {
            let taken = self.bytes_to_drop.min(bytes.len());
            self.bytes_to_drop -= taken;
            return Ok(taken);
        }
        let taken = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |newline| newline + 1);
        self.line.extend_from_slice(&bytes[..taken]);
        if self.line.ends_with(b"\n") {
            self.end_line()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_strings_change_however_the_bytes_arrive() {
        let reply = b"*5\r\n$8\r\n$9\r\nabcd\r\n$0\r\n\r\n$-1\r\n:12345\r\n$4\r\nabcd\r\n";
        let clipped = b"*5\r\n$4\r\n$9\r\n\r\n$0\r\n\r\n$-1\r\n:12345\r\n$4\r\nabcd\r\n";
        let later = b"*5\r\n$3\r\nbcd\r\n$0\r\n\r\n$-1\r\n:12345\r\n$0\r\n\r\n";
        for (part, expected) in [(0..4, &clipped[..]), (5..9, &later[..])] {
            for step in 1..reply.len() {
                let mut clip = Clip::new(Vec::new(), part.clone());
                for piece in reply.chunks(step) {
                    clip.write_all(piece).unwrap();
                }
                assert_eq!(clip.out, expected);
            }
        }
    }
}
