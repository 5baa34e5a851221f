//! Reads lengths and strings, and tracks offset and checksum. Lengths are untrusted: memory grows
//! only with the bytes that are present.

use std::io::{self, Read};

use crate::{CRC, Cause, Digest, Error, Producers};

pub(crate) struct Input<R> {
    source: R,
    pub offset: u64,
    pub digest: Digest,
    pub version: u16,
    pub string_bytes_max: u64,
    /// The producers of the latest stream. They are no [`Element`](crate::Element).
    pub producers: Option<Producers>,
}

impl<R: Read> Input<R> {
    pub fn new(source: R, version: u16, string_bytes_max: u64) -> Self {
        Self { source, offset: 0, digest: CRC.digest(), version, string_bytes_max, producers: None }
    }

    pub fn error(&self, cause: Cause) -> Error {
        Error { offset: self.offset, cause }
    }

    pub fn require<T>(&self, parsed: Option<T>, what: &'static str) -> Result<T, Error> {
        parsed.ok_or_else(|| self.error(Cause::Malformed(what)))
    }

    pub fn ensure(&self, holds: bool, what: &'static str) -> Result<(), Error> {
        self.require(holds.then_some(()), what)
    }

    pub fn check_size(&self, bytes: u64) -> Result<usize, Error> {
        let bytes_max = self.string_bytes_max;
        let size = usize::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
        size.ok_or_else(|| self.error(Cause::TooLarge { bytes, bytes_max }))
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        self.source.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.error(Cause::Truncated),
            _ => self.error(Cause::Io(error)),
        })?;
        self.digest.update(buffer);
        self.offset += buffer.len() as u64;
        Ok(())
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    pub fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a time; `None` if it is negative.
    pub fn time_ms(&mut self) -> Result<Option<u64>, Error> {
        Ok(i64::from_le_bytes(self.array()?).try_into().ok())
    }

    pub fn bytes(&mut self, count: u64) -> Result<Vec<u8>, Error> {
        let (count, mut bytes) = (self.check_size(count)?, Vec::new());
        while bytes.len() < count {
            let start = bytes.len();
            bytes.resize(count.min(start + (64 << 10)), 0);
            self.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    pub fn length(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.length_after(first)
    }

    pub fn skip_lengths(&mut self, count: usize) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn length_after(&mut self, first: u8) -> Result<u64, Error> {
        match first {
            0..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(self.error(Cause::Malformed("length"))),
        }
    }

    pub fn string(&mut self) -> Result<Vec<u8>, Error> {
        match self.byte()? {
            0xc0 => Ok(i8::from_le_bytes(self.array()?).to_string().into()),
            0xc1 => Ok(i16::from_le_bytes(self.array()?).to_string().into()),
            0xc2 => Ok(i32::from_le_bytes(self.array()?).to_string().into()),
            0xc3 => {
                let (stored, expanded) = (self.length()?, self.length()?);
                let (expanded, stored) = (self.check_size(expanded)?, self.bytes(stored)?);
                self.require(expand_lzf(&stored, expanded), "compressed string")
            }
            first => self.length_after(first).and_then(|count| self.bytes(count)),
        }
    }
}

/// The output grows as it is produced, by at most 88 bytes for each byte of input.
fn expand_lzf(mut input: &[u8], expected: usize) -> Option<Vec<u8>> {
    let byte = |input: &mut &[u8]| input.split_off_first().map(|byte| usize::from(*byte));
    let mut out = Vec::new();
    while out.len() < expected {
        let control = byte(&mut input)?;
        let count = match control >> 5 {
            0 => {
                out.extend_from_slice(input.split_off(..control + 1)?);
                continue;
            }
            7 => 9 + byte(&mut input)?,
            short => 2 + short,
        };
        let distance = ((control & 0x1f) << 8 | byte(&mut input)?) + 1;
        let (start, end) = (out.len().checked_sub(distance)?, out.len() + count);
        // A match may overlap its own output.
        while out.len() < end {
            out.extend_from_within(start..out.len().min(start + end - out.len()));
        }
    }
    (input.is_empty() && out.len() == expected).then_some(out)
}
