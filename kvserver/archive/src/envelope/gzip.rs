//! Writes one gzip member, and stores data that do not compress as they are.
//!
//! Deflate is at its slowest on compressed or encrypted values, and enlarges them. It would then
//! limit the rate of writes that an archive can follow.

use std::io;

use flate2::{Compress, Compression, Crc, FlushCompress};

/// RFC 1952: deflate, without a name or a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
/// The most that a stored block has (RFC 1951, 3.2.4).
const BLOCK_BYTES_MAX: usize = u16::MAX as usize;
/// The gain is judged after this much input.
const SAMPLE_BYTES: u64 = 64 << 10;
/// This much is stored after a sample that has not gained a sixteenth.
const STORED_BYTES: usize = 1 << 20;

pub(super) struct Encoder {
    /// What is encoded, and not taken yet.
    pub out: Vec<u8>,
    deflate: Compress,
    crc: Crc,
    mode: Mode,
}

#[derive(Clone, Copy)]
enum Mode {
    /// Has the totals of `deflate` at the start of the sample.
    Deflating { total_in: u64, total_out: u64 },
    /// Invariant: `deflate` is at a byte's boundary, and refers to no earlier input.
    Storing { left_bytes: usize },
}

impl Encoder {
    pub fn new() -> Self {
        Self {
            out: HEADER.to_vec(),
            deflate: Compress::new(Compression::fast(), false),
            crc: Crc::new(),
            mode: Mode::Deflating { total_in: 0, total_out: 0 },
        }
    }

    /// Encodes the start of `data`, and returns its length.
    pub fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(BLOCK_BYTES_MAX)];
        self.crc.update(data);
        match self.mode {
            Mode::Deflating { total_in, total_out } => {
                self.compress(data, FlushCompress::None)?;
                let read = self.deflate.total_in() - total_in;
                let written = self.deflate.total_out() - total_out;
                if read >= SAMPLE_BYTES && written < read - read / 16 {
                    self.begin_sample();
                } else if read >= SAMPLE_BYTES {
                    self.compress(&[], FlushCompress::Full)?;
                    self.mode = Mode::Storing { left_bytes: STORED_BYTES };
                }
            }
            Mode::Storing { left_bytes } => {
                self.store(data);
                match left_bytes.checked_sub(data.len()) {
                    Some(left_bytes) => self.mode = Mode::Storing { left_bytes },
                    None => self.begin_sample(),
                }
            }
        }
        Ok(data.len())
    }

    /// Ends the member.
    pub fn finish(&mut self) -> io::Result<()> {
        self.compress(&[], FlushCompress::Finish)?;
        self.out.extend([self.crc.sum(), self.crc.amount()].map(u32::to_le_bytes).as_flattened());
        Ok(())
    }

    fn begin_sample(&mut self) {
        let (total_in, total_out) = (self.deflate.total_in(), self.deflate.total_out());
        self.mode = Mode::Deflating { total_in, total_out };
    }

    fn compress(&mut self, mut data: &[u8], flush: FlushCompress) -> io::Result<()> {
        loop {
            self.out.reserve(BLOCK_BYTES_MAX);
            let before = self.deflate.total_in();
            self.deflate.compress_vec(data, &mut self.out, flush)?;
            data = &data[(self.deflate.total_in() - before) as usize..];
            // Spare room shows that nothing is pending.
            if data.is_empty() && self.out.len() < self.out.capacity() {
                return Ok(());
            }
        }
    }

    fn store(&mut self, block: &[u8]) {
        const STORED_AND_NOT_LAST: u8 = 0;
        let length = block.len() as u16;
        self.out.push(STORED_AND_NOT_LAST);
        self.out.extend([length, !length].map(u16::to_le_bytes).as_flattened());
        self.out.extend_from_slice(block);
    }
}
