//! Shortens the strings of RESP2 replies while they are written, for the console's key browser.

use std::io::{self, Write};

pub(super) struct Clip<W> {
    out: W,
    string_bytes_max: usize,
    /// The part of a line that has arrived.
    line: Vec<u8>,
    /// The bytes of the current string that are still to pass, and those to drop after them.
    pass: usize,
    skip: usize,
}

impl<W: Write> Clip<W> {
    pub fn new(out: W, string_bytes_max: usize) -> Self {
        Self { out, string_bytes_max, line: Vec::new(), pass: 0, skip: 0 }
    }

    /// Passes a whole line. The end of a string counts as an empty one.
    fn end_line(&mut self) -> io::Result<()> {
        let line = std::mem::take(&mut self.line);
        let digits = line.strip_prefix(b"$").and_then(|rest| str::from_utf8(rest).ok());
        let Some(bytes) = digits.and_then(|digits| digits.trim_end().parse::<usize>().ok()) else {
            return self.out.write_all(&line);
        };
        self.pass = bytes.min(self.string_bytes_max);
        self.skip = bytes - self.pass;
        write!(self.out, "${}\r\n", self.pass)
    }
}

impl<W: Write> Write for Clip<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken;
        if self.pass > 0 {
            taken = self.pass.min(bytes.len());
            self.out.write_all(&bytes[..taken])?;
            self.pass -= taken;
        } else if self.skip > 0 {
            taken = self.skip.min(bytes.len());
            self.skip -= taken;
        } else {
            taken = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
            self.line.extend_from_slice(&bytes[..taken]);
            if self.line.ends_with(b"\n") {
                self.end_line()?;
            }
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
        for step in 1..reply.len() {
            let mut clip = Clip::new(Vec::new(), 4);
            reply.chunks(step).for_each(|part| clip.write_all(part).unwrap());
            assert_eq!(clip.out, clipped);
        }
    }
}
