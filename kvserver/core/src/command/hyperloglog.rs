//! HyperLogLog: a string in Redis's format, so that values move between the two.
//!
//! The header is `HYLL`, the encoding, three zeros and a cached count, which is always marked
//! stale here: `PFCOUNT` is a read. The dense encoding has 6 bits for each register. The sparse one
//! has runs: `00nnnnnn` and `01nnnnnn nnnnnnnn` of zeros, and `1vvvvvnn` of a value, each minus 1.

use super::prelude::*;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that decide a register's value.
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;
const HEADER: [u8; 16] = *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const ENCODING_AT: usize = 4;
const DENSE_BYTES: usize = HEADER.len() + REGISTERS * 6 / 8;
const SPARSE_VALUE_MAX: u8 = 32;

const CORRUPTED: Frame = Frame::error("INVALIDOBJ Corrupted HLL object detected");

/// Redis's seed for MurmurHash64A.
const SEED: u64 = 0xadc8_3b19;

/// Returns the register of an element, and the value that it must at least have.
fn locate(element: &[u8]) -> (usize, u8) {
    let hash = murmur2::murmur64a(element, SEED);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros() as u8 + 1)
}

/// Returns whether the value of `key` is dense, and what follows its header.
fn stored<'a>(db: Reader<'a>, key: &[u8]) -> Parsed<Option<(bool, &'a [u8])>> {
    let Some(string) = db.string(key)?.map(Record::value_slice) else { return Ok(None) };
    let is_dense = string.starts_with(b"HYLL\0") && string.len() == DENSE_BYTES;
    let is_sparse = string.starts_with(b"HYLL\x01") && string.len() >= HEADER.len();
    ensure!(is_dense || is_sparse, "WRONGTYPE Key is not a valid HyperLogLog string value.");
    Ok(Some((is_dense, &string[HEADER.len()..])))
}

fn dense_register(dense: &[u8], index: usize) -> u8 {
    let group = &dense[index / 4 * 3..];
    (u32::from_le_bytes([group[0], group[1], group[2], 0]) >> (index % 4 * 6)) as u8 & 63
}

struct Sketch {
    registers: Vec<u8>,
    is_dense: bool,
}

impl Sketch {
    fn new() -> Self {
        Self { registers: vec![0; REGISTERS], is_dense: false }
    }

    fn union(db: Reader, keys: &[Bytes]) -> Parsed<Self> {
        offload_if(keys.len() * REGISTERS >= LONG_BYTES, || {
            let mut sketch = Self::new();
            keys.iter().try_for_each(|key| {
                stored(db, key)?.map_or(Ok(()), |(is_dense, body)| sketch.merge(is_dense, body))
            })?;
            Ok(sketch)
        })
    }

    /// Returns whether the register has changed.
    fn raise(&mut self, (index, value): (usize, u8)) -> bool {
        let old = self.registers[index];
        self.registers[index] = old.max(value);
        old < value
    }

    fn merge(&mut self, is_dense: bool, body: &[u8]) -> Parsed<()> {
        if is_dense {
            self.is_dense = true;
            (0..REGISTERS).for_each(|index| _ = self.raise((index, dense_register(body, index))));
            return Ok(());
        }
        let (mut bytes, mut start) = (body.iter().map(|byte| usize::from(*byte)), 0);
        while let Some(byte) = bytes.next() {
            let (value, run) = match byte >> 6 {
                0 => (0, byte + 1),
                1 => (0, ((byte & 63) << 8 | bytes.next().ok_or(CORRUPTED)?) + 1),
                _ => ((byte >> 2 & 31) as u8 + 1, (byte & 3) + 1),
            };
            ensure!(start + run <= REGISTERS, CORRUPTED);
            if value > 0 {
                (start..start + run).for_each(|index| _ = self.raise((index, value)));
            }
            start += run;
        }
        ensure!(start == REGISTERS, CORRUPTED);
        Ok(())
    }

    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut out = HEADER.to_vec();
        out[ENCODING_AT] = 1;
        for run in self.registers.chunk_by(u8::eq) {
            match (run[0], run.len() - 1) {
                (0, count @ ..64) => out.push(count as u8),
                (0, count) => out.extend((0x4000 | count as u16).to_be_bytes()),
                (value @ ..=SPARSE_VALUE_MAX, _) => out.extend(
                    run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() as u8 - 1)),
                ),
                _ => return None,
            }
        }
        Some(out)
    }

    fn encode(&self, sparse_bytes_max: usize) -> Vec<u8> {
        let sparse = if self.is_dense { None } else { self.encode_sparse() };
        sparse.filter(|sparse| sparse.len() <= sparse_bytes_max).unwrap_or_else(|| {
            let mut out = HEADER.to_vec();
            for group in self.registers.chunks_exact(4) {
                let bits = group.iter().rfold(0, |bits, value| bits << 6 | u32::from(*value));
                out.extend(&bits.to_le_bytes()[..3]);
            }
            out
        })
    }

    fn save(&self, db: &mut Writer, key: &[u8]) {
        db.overwrite(key, "pfadd", &self.encode(db.read().setting(Setting::SparseBytesMax)));
    }

    /// Ertl's estimator (arXiv:1702.01284, algorithm 6).
    fn count(&self) -> u64 {
        let mut histogram = [0_u32; 64];
        self.registers.iter().for_each(|value| histogram[usize::from(*value)] += 1);
        let (histogram, all) = (histogram.map(f64::from), REGISTERS as f64);
        let full = all * tau(1.0 - histogram[VALUE_BITS + 1] / all);
        let sum = histogram[1..=VALUE_BITS].iter().rfold(full, |sum, count| (sum + count) / 2.0);
        (core::f64::consts::LOG2_E / 2.0 * all * all / (sum + all * sigma(histogram[0] / all)))
            .round() as u64
    }
}

/// Adds terms until the sum no longer changes.
fn series(mut sum: f64, mut term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + term();
        if next == core::mem::replace(&mut sum, next) {
            return sum;
        }
    }
}

fn sigma(mut x: f64) -> f64 {
    let mut weight = 0.5;
    series(x, || {
        (x, weight) = (x * x, weight * 2.0);
        x * weight
    })
}

fn tau(mut x: f64) -> f64 {
    let mut weight = 1.0;
    series(1.0 - x, || {
        (x, weight) = (x.sqrt(), weight / 2.0);
        -(1.0 - x) * (1.0 - x) * weight
    }) / 3.0
}

pub fn pfadd(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let stored = stored(db.read(), &args[1])?;
        let located = args[2..].iter().map(|element| locate(element));
        // Most elements change nothing in a well-filled sketch.
        if let Some((true, dense)) = stored
            && located.clone().all(|(index, value)| dense_register(dense, index) >= value)
        {
            return Ok(false.into());
        }
        db.store.work.add_bytes(stored.map_or(0, |(_, registers)| registers.len()));
        let mut sketch = Sketch::union(db.read(), &args[1..2])?;
        let is_changed =
            located.filter(|register| sketch.raise(*register)).count() > 0 || stored.is_none();
        if is_changed {
            sketch.save(db, &args[1]);
        }
        Ok(is_changed.into())
    })
}

pub fn pfcount(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(Sketch::union(db, &args[1..])?.count().into()))
}

pub fn pfmerge(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        Sketch::union(db.read(), &args[1..])?.save(db, &args[1]);
        Ok(Frame::OK)
    })
}

pub fn pfdebug(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let (is_dense, _) = stored(db.read(), &args[2])?
            .ok_or(Frame::error("ERR The specified key does not exist"))?;
        let dense =
            Sketch::union(db.read(), &args[2..]).map(|sketch| Sketch { is_dense: true, ..sketch });
        match &*keyword(&args[1]) {
            "ENCODING" => Ok(Frame::status(if is_dense { "dense" } else { "sparse" })),
            "GETREG" => Ok(Frame::array(dense?.registers.into_iter().map(u64::from))),
            "TODENSE" => {
                dense?.save(db, &args[2]);
                Ok((!is_dense).into())
            }
            _ => Err(error!("ERR Unknown PFDEBUG subcommand '{}'", text(&args[1]))),
        }
    })
}

/// Checks that both encodings keep the registers, and that estimates are within 5 %.
pub fn pfselftest(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|_: Reader| {
        let mut sketch = Sketch::new();
        for count in paced(1..=1_u64 << 16) {
            sketch.raise(locate(&count.to_le_bytes()));
            if count.is_power_of_two() {
                let (mut copy, encoded) = (Sketch::new(), sketch.encode(3000));
                copy.merge(encoded[ENCODING_AT] == 0, &encoded[HEADER.len()..])?;
                ensure!(
                    copy.registers == sketch.registers
                        && copy.count().abs_diff(count) <= count / 20,
                    "ERR TESTFAILED at {count} elements"
                );
            }
        }
        Ok(Frame::OK)
    })
}
