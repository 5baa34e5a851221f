//! Streams that compute the CRC-32C of a snapshot while it is written or read.

use alloc::vec::Vec;

use squall_raft_core::bugs::{Bug, planted};

use crate::host::io::{self, BufRead, Read, Write};
use crate::host::yield_to_fibers;
use crate::store::{Digest, SnapshotOutput};

/// [`Summer`] sums this much at once, and then yields.
const STEP_BYTES: usize = 64 << 10;
/// A cold value takes as long as this many bytes.
const COLD_VALUE_BYTES: usize = 256;

/// Computes the digest of a snapshot without the bytes of its cold values.
pub(super) struct Summer<'a> {
    digest: Digest,
    /// Follows the bytes of `digest`. Most writes are tiny.
    buffer: Vec<u8>,
    step_bytes: usize,
    /// Gets the work of each step, in bytes.
    pace: &'a mut dyn FnMut(usize),
}

impl<'a> Summer<'a> {
    pub fn new(pace: &'a mut dyn FnMut(usize)) -> Self {
        Self { digest: Digest::default(), buffer: Vec::new(), step_bytes: 0, pace }
    }

    pub fn finish(mut self) -> Digest {
        self.sum_buffer();
        self.digest
    }

    fn sum_buffer(&mut self) {
        self.digest.add(&self.buffer);
        self.buffer.clear();
    }

    fn count(&mut self, bytes: usize) {
        self.step_bytes += bytes;
        if self.step_bytes >= STEP_BYTES {
            self.sum_buffer();
            (self.pace)(core::mem::take(&mut self.step_bytes));
            yield_to_fibers();
        }
    }
}

impl Write for Summer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(STEP_BYTES);
        self.buffer.extend_from_slice(&bytes[..taken]);
        self.count(taken);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotOutput for Summer<'_> {
    fn skip(&mut self, value: Digest) -> bool {
        self.sum_buffer();
        if !planted(Bug::ChecksumOmitsColdValues) {
            self.digest.join(value);
        }
        self.count(COLD_VALUE_BYTES);
        true
    }
}

/// Checksums what it writes. It yields after each write, so put a buffer before it.
pub(super) struct ChecksumWriter<'a> {
    out: &'a mut dyn Write,
    checksum: u32,
}

impl<'a> ChecksumWriter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { out, checksum: 0 }
    }

    /// Appends the checksum of all written bytes.
    pub fn finish(self) -> io::Result<()> {
        self.out.write_all(&self.checksum.to_le_bytes())
    }
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum = crc32c::crc32c_append(self.checksum, &bytes[..written]);
        // Otherwise the applier on this worker would stall until a write blocks.
        yield_to_fibers();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A buffered reader that checksums consumed bytes in bulk, because most reads are tiny.
///
/// Invariant: `summed <= start <= end <= buffer.len()`.
pub(super) struct ChecksumReader<'a> {
    input: &'a mut dyn Read,
    buffer: Vec<u8>,
    /// `buffer[summed..start]` is consumed, but not in the checksum yet.
    summed: usize,
    /// `buffer[start..end]` is unread.
    start: usize,
    end: usize,
    /// The bytes before the buffer's.
    earlier_bytes: u64,
    checksum: u32,
}

impl<'a> ChecksumReader<'a> {
    pub fn with_capacity(capacity: usize, input: &'a mut dyn Read) -> Self {
        let buffer = vec![0; capacity];
        Self { input, buffer, summed: 0, start: 0, end: 0, earlier_bytes: 0, checksum: 0 }
    }

    pub fn consumed_bytes(&self) -> u64 {
        self.earlier_bytes + self.start as u64
    }

    /// Returns the checksum of all consumed bytes.
    pub fn checksum(&mut self) -> u32 {
        self.sum_consumed();
        self.checksum
    }

    fn sum_consumed(&mut self) {
        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer[self.summed..self.start]);
        self.summed = self.start;
    }
}

impl Read for ChecksumReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let taken = self.fill_buf()?.read(out)?;
        self.consume(taken);
        Ok(taken)
    }
}

impl BufRead for ChecksumReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end {
            self.sum_consumed();
            self.end = self.input.read(&mut self.buffer)?;
            self.earlier_bytes = self.consumed_bytes();
            self.start = 0;
            self.summed = 0;
        }
        Ok(&self.buffer[self.start..self.end])
    }

    fn consume(&mut self, count: usize) {
        self.start += count;
        debug_assert!(self.start <= self.end);
    }
}
