//! A Bloom filter: *layers* of bits, of which the last takes the new items.
//!
//! A full layer is followed by a larger one with half its error rate, so the rates add up to less
//! than the filter's (Almeida et al., "Scalable Bloom Filters"). Sizes, hashes and bits are those
//! of Redis, so a filter moves there and back. No result depends on the processor.
//!
//! `bits.rs` stores the bits. The commands are in `command/data_types/bloom/`.

mod bits;
mod logarithm;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::num::NonZeroU32;

use squall_rdb::{Filter, FilterHeader, LayerHeader};

use self::bits::Bits;
use self::logarithm::negative_ln;
use super::{Contents, Type};
use crate::codec::Sink;

const TIGHTENING_RATIO: f64 = 0.5;
/// (ln 2)², with the digits that Redis uses.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
const WIDE_SEED: u64 = 0xc6a4_a793_5bd1_e995;
const NARROW_SEED: u32 = 0x9747_b28c;

// The memory that Redis accounts to a filter, besides its bits.
const FILTER_BYTES: usize = 32;
const LAYER_BYTES: usize = 64;

/// What a new filter promises.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Design {
    pub capacity: u64,
    /// Above 0 and below 1.
    pub error_rate: f64,
    /// The factor by which each layer grows. Redis keeps it even if the filter does not scale.
    pub expansion: u32,
    pub scales: bool,
}

/// Why a filter cannot take another layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// It does not scale.
    Full,
    /// The capacity or the error rate of the layer is out of range.
    Impossible,
    /// The filter would have this size.
    TooLarge { bytes: u64 },
}

#[derive(Clone, Debug)]
pub(crate) struct Bloom {
    /// Has no layers only in the result of [`Contents::new`].
    header: FilterHeader,
    /// Invariant: one for each layer, of its size.
    bits: Vec<Bits>,
    edits: u64,
}

/// The two hashes of an item, from which all its bits follow (Kirsch and Mitzenmacher).
#[derive(Clone, Copy)]
struct Hashes(u64, u64);

impl Hashes {
    fn positions(self, layer: &LayerHeader) -> impl Iterator<Item = usize> + use<> {
        let bits = if layer.log2_of_bits == 0 { layer.bits() } else { 1 << layer.log2_of_bits };
        let hash = move |round| self.0.wrapping_add(self.1.wrapping_mul(round));
        (0..layer.hashes.into()).map(move |round| (hash(round) % bits) as usize)
    }
}

impl Bloom {
    /// Makes an empty filter whose bits take at most `bytes_max`.
    pub fn create(design: Design, bytes_max: u64) -> Result<Self, Refusal> {
        let Design { capacity, error_rate, expansion, scales } = design;
        let mut filter = Self::new(0);
        filter.header.expansion = expansion;
        if !scales {
            filter.header.options |= FilterHeader::FIXED_CAPACITY;
        }
        let first_rate = if scales { error_rate * TIGHTENING_RATIO } else { error_rate };
        filter.add_layer(plan_layer(capacity, first_rate)?, bytes_max).map(|()| filter)
    }

    /// Makes a filter without bits that are set. The caller has bounded its size.
    pub fn of_header(header: FilterHeader) -> Self {
        let bits = header.layers.iter().map(|layer| Bits::zeros(layer.bytes as usize)).collect();
        Self { header, bits, edits: 0 }
    }

    pub fn header(&self) -> &FilterHeader {
        &self.header
    }

    /// Returns the factor by which its layers grow; `None` if it does not scale.
    pub fn expansion(&self) -> Option<NonZeroU32> {
        let scales = self.header.options & FilterHeader::FIXED_CAPACITY == 0;
        NonZeroU32::new(self.header.expansion).filter(|_| scales)
    }

    /// Returns how many bits the search for one item reads at most.
    pub fn probes_max(&self) -> usize {
        self.header.layers.iter().map(|layer| layer.hashes as usize).sum()
    }

    /// Returns the size of the next layer if `items` new ones would need it, or else 0.
    pub fn growth_bytes(&self, items: usize) -> u64 {
        let layer = (items as u64 > self.room()).then(|| self.next_layer().ok());
        layer.flatten().map_or(0, |layer| layer.bytes)
    }

    /// Whether it may have the item.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.has_bits_of(self.hash(item))
    }

    /// Adds an item, and returns whether it seems new. Its bits may grow to `bytes_max`.
    pub fn add(&mut self, item: &[u8], bytes_max: u64) -> Result<bool, Refusal> {
        let hashes = self.hash(item);
        if self.has_bits_of(hashes) {
            return Ok(false);
        }
        if self.room() == 0 {
            self.add_layer(self.next_layer()?, bytes_max)?;
        }
        let index = self.bits.len() - 1;
        let layer = &mut self.header.layers[index];
        hashes.positions(layer).for_each(|position| self.bits[index].set(position));
        layer.items += 1;
        self.edits += 1;
        Ok(true)
    }

    /// Returns up to `bytes_max` of one layer, from an `offset` in the bits of all layers.
    pub fn chunk(&self, offset: usize, bytes_max: usize) -> Option<Vec<u8>> {
        let (index, start) = self.locate(offset)?;
        let bits = &self.bits[index];
        Some(bits.to_vec(start..bits.len().min(start.saturating_add(bytes_max))))
    }

    /// Returns how many bytes the layer at `offset` has from there on.
    pub fn room_at(&self, offset: usize) -> Option<usize> {
        self.locate(offset).map(|(index, start)| self.bits[index].len() - start)
    }

    /// Overwrites bytes. The caller has checked [`Self::room_at`].
    pub fn load_chunk(&mut self, offset: usize, chunk: &[u8]) {
        let (index, start) = self.locate(offset).expect("the chunk has room");
        self.bits[index].write(start, chunk);
        self.edits += 1;
    }

    /// Takes the place of this filter.
    pub fn replace(&mut self, new: Self) {
        *self = Self { edits: self.edits + 1, ..new };
    }

    fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (index, bits) in self.bits.iter().enumerate() {
            if offset < bits.len() {
                return Some((index, offset));
            }
            offset -= bits.len();
        }
        None
    }

    fn hash(&self, item: &[u8]) -> Hashes {
        if self.header.options & FilterHeader::WIDE_HASH != 0 {
            let first = murmur2::murmur64a(item, WIDE_SEED);
            Hashes(first, murmur2::murmur64a(item, first))
        } else {
            // A filter from an early release of the module.
            let first = murmur2::murmur2(item, NARROW_SEED);
            Hashes(first.into(), murmur2::murmur2(item, first).into())
        }
    }

    fn has_bits_of(&self, hashes: Hashes) -> bool {
        // The last layer has the most items.
        let mut layers = self.header.layers.iter().zip(&self.bits).rev();
        layers.any(|(layer, bits)| hashes.positions(layer).all(|position| bits.get(position)))
    }

    /// Returns how many more items the last layer takes.
    fn room(&self) -> u64 {
        self.header.layers.last().map_or(0, |last| last.capacity.saturating_sub(last.items))
    }

    fn next_layer(&self) -> Result<LayerHeader, Refusal> {
        let expansion = self.expansion().ok_or(Refusal::Full)?;
        let last = self.header.layers.last().filter(|_| self.len() < FilterHeader::LAYERS_MAX);
        let last = last.ok_or(Refusal::Impossible)?;
        let capacity = last.capacity.saturating_mul(expansion.get().into());
        plan_layer(capacity, last.error_rate * TIGHTENING_RATIO)
    }

    fn add_layer(&mut self, layer: LayerHeader, bytes_max: u64) -> Result<(), Refusal> {
        let bytes = self.header.bytes().saturating_add(layer.bytes);
        if bytes > bytes_max {
            return Err(Refusal::TooLarge { bytes });
        }
        self.header.layers.push(layer);
        self.bits.push(Bits::zeros(layer.bytes as usize));
        Ok(())
    }
}

/// Returns the smallest layer that has this error rate when it is full.
fn plan_layer(capacity: u64, error_rate: f64) -> Result<LayerHeader, Refusal> {
    if capacity == 0 || error_rate == 0.0 {
        return Err(Refusal::Impossible);
    }
    let bits_per_item = negative_ln(error_rate) / LN_2_SQUARED;
    let words = ((capacity as f64 * bits_per_item) as u64).div_ceil(u64::BITS.into()).max(1);
    let (bytes, hashes) = (words * 8, LayerHeader::hashes_for(bits_per_item));
    Ok(LayerHeader {
        capacity,
        items: 0,
        error_rate,
        bits_per_item,
        hashes,
        bytes,
        log2_of_bits: 0,
    })
}

impl From<&Filter> for Bloom {
    fn from(Filter { header, bits }: &Filter) -> Self {
        Self {
            header: header.clone(),
            bits: bits.iter().map(|it| Bits::of(it)).collect(),
            edits: 0,
        }
    }
}

impl From<&Bloom> for Filter {
    fn from(Bloom { header, bits, .. }: &Bloom) -> Self {
        Self {
            header: header.clone(),
            bits: bits.iter().map(|it| it.to_vec(0..it.len())).collect(),
        }
    }
}

impl Contents for Bloom {
    fn new(_seed: u64) -> Self {
        let options = FilterHeader::EXACT_SIZE | FilterHeader::WIDE_HASH;
        let header = FilterHeader { options, expansion: 0, layers: Vec::new() };
        Self { header, bits: Vec::new(), edits: 0 }
    }

    /// Counts the layers, so a filter without items keeps its key.
    fn len(&self) -> usize {
        self.bits.len()
    }

    fn bytes(&self) -> usize {
        FILTER_BYTES + LAYER_BYTES * self.len() + self.header.bytes() as usize
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    /// Writes the type, the header as `BF.SCANDUMP` returns it, and the bits of each layer.
    fn encode(&self, out: &mut Sink<'_>) {
        out(&[Type::Bloom as u8]);
        out(&self.header.to_chunk());
        for bits in &self.bits {
            bits.pieces(0..bits.len()).for_each(&mut *out);
        }
    }

    fn decode(input: &mut &[u8], _seed: u64) -> Option<Self> {
        input.split_off_first().filter(|number| **number == Type::Bloom as u8)?;
        let header = FilterHeader::take_chunk(input)?;
        let take_bits = |layer: &LayerHeader| input.split_off(..layer.bytes as usize).map(Bits::of);
        let bits = header.layers.iter().map(take_bits).collect::<Option<_>>()?;
        Some(Self { header, bits, edits: 0 })
    }
}
