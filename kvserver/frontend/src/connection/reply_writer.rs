//! Collects a connection's replies into few writes.
//!
//! Unlike a `BufWriter` it holds next to no memory while the client is idle, and it lets other
//! fibers run during a long reply.

use std::io::{self, Write};

/// Replies are collected up to this size.
const COLLECTED_BYTES_MAX: usize = 16 * 1024;
/// A larger buffer is freed after each burst.
const IDLE_BYTES_MAX: usize = 512;
/// Other fibers run after this many bytes.
const YIELD_AFTER_BYTES: usize = 256 * 1024;

pub(super) struct ReplyWriter<W> {
    writer: W,
    /// The bytes that `writer` has not received yet. Invariant: at most [`COLLECTED_BYTES_MAX`].
    collected: Vec<u8>,
    /// What the buffer had when it was last freed. The next one starts with that capacity.
    freed_bytes: usize,
    /// Counts only what has overflowed `collected`. Invariant: below [`YIELD_AFTER_BYTES`].
    bytes_since_yield: usize,
    /// The bytes that `writer` has received.
    passed_bytes: u64,
    /// The writes with which it has received them.
    passes: u64,
}

impl<W: Write> ReplyWriter<W> {
    pub fn new(writer: W) -> Self {
        Self {
            writer,
            collected: Vec::new(),
            freed_bytes: 0,
            bytes_since_yield: 0,
            passed_bytes: 0,
            passes: 0,
        }
    }

    /// Counts the bytes so far, as if they were flushed.
    #[inline]
    pub fn total_bytes(&self) -> u64 {
        self.passed_bytes + self.collected.len() as u64
    }

    /// Counts the writes so far, as if they were flushed.
    pub fn total_writes(&self) -> u64 {
        self.passes + u64::from(!self.collected.is_empty())
    }

    /// Whether it would collect about `bytes` more, and a few short replies, without a write.
    pub fn has_ample_room_for(&self, bytes: usize) -> bool {
        self.collected.len() + bytes <= COLLECTED_BYTES_MAX / 4
    }

    fn pass_collected(&mut self) -> io::Result<()> {
        self.writer.write_all(&self.collected)?;
        (self.passed_bytes, self.passes) = (self.total_bytes(), self.total_writes());
        self.collected.clear();
        Ok(())
    }

    /// Drops what was not written yet.
    pub fn discard(&mut self) {
        self.collected.clear();
    }

    /// Handles `bytes` that do not fit: writes what was collected, and then them if they are many.
    #[cold]
    fn overflow(&mut self, bytes: &[u8]) -> io::Result<()> {
        let collected_bytes = self.collected.len();
        self.pass_collected()?;
        self.yield_if_due(collected_bytes);
        if bytes.len() < COLLECTED_BYTES_MAX {
            self.collected.extend_from_slice(bytes);
            return Ok(());
        }
        for part in bytes.chunks(YIELD_AFTER_BYTES) {
            self.writer.write_all(part)?;
            self.passed_bytes += part.len() as u64;
            self.passes += 1;
            self.yield_if_due(part.len());
        }
        Ok(())
    }

    fn yield_if_due(&mut self, written_bytes: usize) {
        self.bytes_since_yield += written_bytes;
        if self.bytes_since_yield >= YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            std::thread::yield_now();
        }
    }
}

impl<W: Write> Write for ReplyWriter<W> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.collected.len() + bytes.len() <= COLLECTED_BYTES_MAX {
            if self.collected.capacity() == 0 {
                self.collected.reserve_exact(self.freed_bytes);
            }
            self.collected.extend_from_slice(bytes);
        } else {
            self.overflow(bytes)?;
        }
        debug_assert!(self.collected.len() <= COLLECTED_BYTES_MAX);
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        // `write` always takes all bytes, so the default's loop is not needed.
        self.write(bytes).map(drop)
    }

    fn flush(&mut self) -> io::Result<()> {
        let burst_bytes = self.collected.len();
        self.pass_collected()?;
        if self.collected.capacity() > IDLE_BYTES_MAX {
            self.freed_bytes = burst_bytes;
            self.collected = Vec::new();
        }
        self.writer.flush()
    }
}
