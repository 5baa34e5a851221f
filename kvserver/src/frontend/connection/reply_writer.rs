//! Collects a connection's replies into few writes. Used by the connection's loop only.
//!
//! Unlike a `BufWriter` it holds next to no memory while the client is idle, and it lets other
//! fibers run during a long reply.

use std::io::{self, Write};

/// Replies are collected up to this size.
const COLLECTED_BYTES_MAX: usize = 16 * 1024;
/// A larger buffer is freed after each burst.
const IDLE_BYTES_MAX: usize = 512;
/// Other fibers run after this many bytes.
const SLICE_BYTES: usize = 256 * 1024;

pub(super) struct Output<W> {
    writer: W,
    collected: Vec<u8>,
    /// Bytes written since other fibers last ran.
    sliced: usize,
}

impl<W: Write> Output<W> {
    pub fn new(writer: W) -> Self {
        Self { writer, collected: Vec::new(), sliced: 0 }
    }

    /// Drops what was not written yet.
    pub fn discard(&mut self) {
        self.collected.clear();
    }

    #[cold]
    fn overflow(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(&self.collected)?;
        self.count(self.collected.len());
        self.collected.clear();
        if bytes.len() < COLLECTED_BYTES_MAX {
            self.collected.extend_from_slice(bytes);
            return Ok(());
        }
        for slice in bytes.chunks(SLICE_BYTES) {
            self.writer.write_all(slice)?;
            self.count(slice.len());
        }
        Ok(())
    }

    fn count(&mut self, bytes: usize) {
        self.sliced += bytes;
        if self.sliced >= SLICE_BYTES {
            self.sliced = 0;
            std::thread::yield_now();
        }
    }
}

impl<W: Write> Write for Output<W> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.collected.len() + bytes.len() <= COLLECTED_BYTES_MAX {
            self.collected.extend_from_slice(bytes);
        } else {
            self.overflow(bytes)?;
        }
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes).map(drop)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.write_all(&self.collected)?;
        self.collected.clear();
        if self.collected.capacity() > IDLE_BYTES_MAX {
            self.collected = Vec::new();
        }
        self.writer.flush()
    }
}
