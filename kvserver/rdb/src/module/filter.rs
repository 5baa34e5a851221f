//! Redis's Bloom filters: in a file, and as the first chunk of `BF.SCANDUMP`.

use std::io::Read;

use super::{put_tagged_double, put_tagged_string, put_tagged_unsigned};
use crate::Error;
use crate::input::Input;

/// No error rate that an `f64` can hold needs more.
const HASHES_MAX: u32 = 1100;

#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct Filter {
    pub header: FilterHeader,
    /// Those of each layer. Bit `n` is in byte `n / 8`, from the lowest on.
    pub bits: Vec<Vec<u8>>,
}

/// All of a filter but its bits.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct FilterHeader {
    /// A set of the constants below.
    pub options: u32,
    /// The factor by which the capacity of each layer exceeds that of the one before.
    pub expansion: u32,
    /// Invariant: at least one.
    pub layers: Vec<LayerHeader>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
#[doc(hidden)]
pub struct LayerHeader {
    pub capacity: u64,
    pub items: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    /// How many bits each item sets.
    pub hashes: u32,
    pub bytes: u64,
    /// Unless it is 0, the layer uses only two to this power of its bits.
    pub log2_of_bits: u8,
}

impl FilterHeader {
    /// The number of bits is not rounded up to a power of two.
    pub const EXACT_SIZE: u32 = 1;
    pub const WIDE_HASH: u32 = 4;
    pub const FIXED_CAPACITY: u32 = 8;
    const ALL_OPTIONS: u32 = 15;
    /// Each layer halves the error rate, so only a header that a client has made up comes near it.
    pub const LAYERS_MAX: usize = 1100;

    /// Counts the items that were added.
    pub fn items(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.items))
    }

    /// Returns the size of all bits.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.bytes))
    }

    fn is_valid(&self, items: u64) -> bool {
        self.options & !Self::ALL_OPTIONS == 0
            && (1..=Self::LAYERS_MAX).contains(&self.layers.len())
            && self.layers.iter().all(LayerHeader::is_valid)
            && self.items() == items
    }

    /// Returns the first chunk of `BF.SCANDUMP`.
    pub fn to_chunk(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(20 + 53 * self.layers.len());
        out.extend(self.items().to_le_bytes());
        for number in [self.layers.len() as u32, self.options, self.expansion] {
            out.extend(number.to_le_bytes());
        }
        for layer in &self.layers {
            let floats = [layer.error_rate, layer.bits_per_item].map(f64::to_bits);
            for number in [layer.bytes, layer.bits(), layer.items, floats[0], floats[1]] {
                out.extend(number.to_le_bytes());
            }
            out.extend(layer.hashes.to_le_bytes());
            out.extend(layer.capacity.to_le_bytes());
            out.push(layer.log2_of_bits);
        }
        out
    }

    /// Takes what [`Self::to_chunk`] returns off the front; `None` if it is malformed.
    pub fn take_chunk(input: &mut &[u8]) -> Option<Self> {
        let items = u64::from_le_bytes(take(input)?);
        let mut word = || take(input).map(u32::from_le_bytes);
        let (count, options, expansion) = (word()?, word()?, word()?);
        let layers = (0..count).map(|_| LayerHeader::take(input)).collect::<Option<_>>()?;
        Some(Self { options, expansion, layers }).filter(|header| header.is_valid(items))
    }
}

impl LayerHeader {
    pub fn bits(&self) -> u64 {
        self.bytes.saturating_mul(8)
    }

    fn is_valid(&self) -> bool {
        (f64::from_bits(1)..1.0).contains(&self.error_rate)
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.hashes == Self::hashes_for(self.bits_per_item)
            && 1_u64.checked_shl(self.log2_of_bits.into()).is_some_and(|used| used <= self.bits())
    }

    /// Returns the best number of hashes. Redis refuses a layer with another.
    pub fn hashes_for(bits_per_item: f64) -> u32 {
        #[allow(clippy::approx_constant, reason = "Redis computes with these digits")]
        const LN_2: f64 = 0.693_147_180_559_945;
        (LN_2 * bits_per_item).ceil() as u32
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let mut number = || take(input).map(u64::from_le_bytes);
        let (bytes, bits, items) = (number()?, number()?, number()?);
        let (error_rate, bits_per_item) = (f64::from_bits(number()?), f64::from_bits(number()?));
        let hashes = u32::from_le_bytes(take(input)?);
        let capacity = u64::from_le_bytes(take(input)?);
        let [log2_of_bits] = take(input)?;
        let layer =
            Self { capacity, items, error_rate, bits_per_item, hashes, bytes, log2_of_bits };
        (layer.bits() == bits).then_some(layer)
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

impl Filter {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let FilterHeader { options, expansion, ref layers } = self.header;
        for number in [self.header.items(), layers.len() as u64, options.into(), expansion.into()] {
            put_tagged_unsigned(out, number);
        }
        for (layer, bits) in layers.iter().zip(&self.bits) {
            put_tagged_unsigned(out, layer.capacity);
            put_tagged_double(out, layer.error_rate);
            put_tagged_unsigned(out, layer.hashes.into());
            put_tagged_double(out, layer.bits_per_item);
            put_tagged_unsigned(out, layer.bits());
            put_tagged_unsigned(out, layer.log2_of_bits.into());
            put_tagged_string(out, bits);
            put_tagged_unsigned(out, layer.items);
        }
    }
}

impl<R: Read> Input<R> {
    pub(super) fn filter(&mut self, version: u64) -> Result<Filter, Error> {
        const WHAT: &str = "Bloom filter";
        let (items, count): (u64, usize) = (self.tagged_unsigned()?, self.tagged_unsigned()?);
        self.ensure(count <= FilterHeader::LAYERS_MAX, WHAT)?;
        let options = if version >= 2 { self.tagged_unsigned()? } else { 0 };
        let expansion = if version >= 4 { self.tagged_unsigned()? } else { 2 };
        let header = FilterHeader { options, expansion, layers: Vec::new() };
        let mut filter = Filter { header, bits: Vec::new() };
        for _ in 0..count {
            let (capacity, error_rate) = (self.tagged_unsigned()?, self.tagged_double()?);
            let (hashes, bits_per_item) = (self.tagged_unsigned()?, self.tagged_double()?);
            let (bit_count, log2_of_bits) = (self.tagged_unsigned()?, self.tagged_unsigned()?);
            let (bits, items) = (self.tagged_string()?, self.tagged_unsigned()?);
            let bytes = bits.len() as u64;
            let layer = LayerHeader {
                capacity,
                items,
                error_rate,
                bits_per_item,
                hashes,
                bytes,
                log2_of_bits,
            };
            self.ensure(layer.bits() == bit_count, WHAT)?;
            filter.header.layers.push(layer);
            filter.bits.push(bits);
            self.check_size(filter.header.bytes())?;
        }
        self.ensure(filter.header.is_valid(items), WHAT).map(|()| filter)
    }
}
