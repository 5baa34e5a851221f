//! The registers of a HyperLogLog, and their string in Redis's format.
//!
//! The header is `HYLL`, the encoding, three zeros and a cached count, which is always marked
//! stale here: `PFCOUNT` is a read. The dense encoding has 6 bits for each register, lowest first.
//! The sparse one has runs, whose lengths `n` and values `v` are stored minus 1:
//!
//! ```text
//! 00nnnnnn            zeros
//! 01nnnnnn nnnnnnnn   more zeros
//! 1vvvvvnn            equal values
//! ```

use super::estimate::estimate;
use crate::command::prelude::*;

const INDEX_BITS: u32 = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that decide a register's value.
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;
/// Redis's seed for MurmurHash64A.
const SEED: u64 = 0xadc8_3b19;

const HEADER: [u8; 16] = *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const ENCODING_AT: usize = 4;
const DENSE_BYTES: usize = HEADER.len() + REGISTERS * 6 / 8;
const SHORT_ZERO_RUN_MAX: usize = 64;
const VALUE_RUN_MAX: usize = 4;
const SPARSE_VALUE_MAX: u8 = 32;

const CORRUPTED: Frame = Frame::error("INVALIDOBJ Corrupted HLL object detected");

/// The discriminant is the byte in the header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Dense = 0,
    Sparse = 1,
}

/// The value that a register must at least have.
#[derive(Clone, Copy)]
pub struct Register {
    index: usize,
    value: u8,
}

impl Register {
    pub fn of(element: &[u8]) -> Self {
        let hash = murmur2::murmur64a(element, SEED);
        // The added bit ends the run of zeros if the hash does not.
        let zeros = ((hash >> INDEX_BITS) | (1 << VALUE_BITS)).trailing_zeros();
        Self { index: hash as usize % REGISTERS, value: zeros as u8 + 1 }
    }
}

/// A string with a valid header. A dense one also has the right length.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    pub encoding: Encoding,
    /// What follows the header.
    pub body: &'a [u8],
}

impl<'a> Stored<'a> {
    pub fn parse(string: &'a [u8]) -> Parsed<Self> {
        let encoding = if string.starts_with(b"HYLL\0") && string.len() == DENSE_BYTES {
            Encoding::Dense
        } else if string.starts_with(b"HYLL\x01") && string.len() >= HEADER.len() {
            Encoding::Sparse
        } else {
            return Err(Frame::error("WRONGTYPE Key is not a valid HyperLogLog string value."));
        };
        Ok(Self { encoding, body: &string[HEADER.len()..] })
    }

    /// Whether it is dense, and none of these registers would raise it.
    pub fn is_dense_and_covers(self, mut registers: impl Iterator<Item = Register>) -> bool {
        self.encoding == Encoding::Dense
            && registers.all(|register| dense_value(self.body, register.index) >= register.value)
    }
}

/// Four registers share three bytes.
fn dense_value(body: &[u8], index: usize) -> u8 {
    let group = &body[index / 4 * 3..];
    let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
    (bits >> (index % 4 * 6)) as u8 & 0b11_1111
}

/// The decoded registers.
pub struct Sketch {
    /// `REGISTERS` values of 6 bits.
    pub registers: Vec<u8>,
    /// Once dense, it stays dense.
    pub encoding: Encoding,
}

impl Sketch {
    pub fn new() -> Self {
        Self { registers: vec![0; REGISTERS], encoding: Encoding::Sparse }
    }

    /// Returns whether the register has changed.
    pub fn raise(&mut self, Register { index, value }: Register) -> bool {
        let old = self.registers[index];
        self.registers[index] = old.max(value);
        old < value
    }

    pub fn count(&self) -> u64 {
        estimate(&self.registers, VALUE_BITS)
    }

    pub fn merge(&mut self, stored: Stored) -> Parsed<()> {
        if stored.encoding == Encoding::Sparse {
            return self.merge_sparse(stored.body);
        }
        self.encoding = Encoding::Dense;
        for index in 0..REGISTERS {
            self.raise(Register { index, value: dense_value(stored.body, index) });
        }
        Ok(())
    }

    fn merge_sparse(&mut self, body: &[u8]) -> Parsed<()> {
        let mut bytes = body.iter().map(|byte| usize::from(*byte));
        let mut start = 0;
        while let Some(byte) = bytes.next() {
            let (value, length) = match byte >> 6 {
                0b00 => (0, byte + 1),
                0b01 => (0, (((byte & 0b11_1111) << 8) | bytes.next().ok_or(CORRUPTED)?) + 1),
                _ => (((byte >> 2) & 0b1_1111) as u8 + 1, (byte & 0b11) + 1),
            };
            ensure!(start + length <= REGISTERS, CORRUPTED);
            if value > 0 {
                for index in start..start + length {
                    self.raise(Register { index, value });
                }
            }
            start += length;
        }
        ensure!(start == REGISTERS, CORRUPTED);
        Ok(())
    }

    pub fn encode(&self, sparse_bytes_max: usize) -> Vec<u8> {
        if self.encoding == Encoding::Sparse
            && let Some(sparse) = self.encode_sparse()
            && sparse.len() <= sparse_bytes_max
        {
            return sparse;
        }
        let mut out = header(Encoding::Dense);
        for group in self.registers.chunks_exact(4) {
            let bits = group.iter().rfold(0, |bits, value| (bits << 6) | u32::from(*value));
            out.extend(&bits.to_le_bytes()[..3]);
        }
        out
    }

    /// Returns `None` if a value is too large for that encoding.
    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut out = header(Encoding::Sparse);
        for run in self.registers.chunk_by(u8::eq) {
            match run[0] {
                0 if run.len() <= SHORT_ZERO_RUN_MAX => out.push(run.len() as u8 - 1),
                0 => out.extend((0x4000 | (run.len() as u16 - 1)).to_be_bytes()),
                value @ 1..=SPARSE_VALUE_MAX => {
                    for part in run.chunks(VALUE_RUN_MAX) {
                        out.push(0x80 | ((value - 1) << 2) | (part.len() as u8 - 1));
                    }
                }
                _ => return None,
            }
        }
        Some(out)
    }
}

fn header(encoding: Encoding) -> Vec<u8> {
    let mut header = HEADER.to_vec();
    header[ENCODING_AT] = encoding as u8;
    header
}
