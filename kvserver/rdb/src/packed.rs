//! The encodings that pack a small collection into one string. `None` means malformed.

use std::borrow::Cow;

const END: u8 = 0xff;
const LISTPACK_HEADER_BYTES: usize = 6;

#[derive(Clone, Copy)]
pub(crate) enum Packing {
    Zipmap,
    Ziplist,
    Listpack,
    Intset,
}

impl Packing {
    pub fn name(self) -> &'static str {
        ["zipmap", "ziplist", "listpack", "intset"][self as usize]
    }
}

/// A cursor over packed items. It returns integers as decimal text.
pub(crate) struct Packed<'a> {
    packing: Packing,
    rest: &'a [u8],
    /// The size of an intset's members.
    width: usize,
    taken: usize,
    /// The number of items, unless it overflows the header.
    count: Option<usize>,
}

impl<'a> Packed<'a> {
    pub fn new(packing: Packing, bytes: &'a [u8]) -> Option<Self> {
        let rest = match packing {
            Packing::Intset => bytes,
            _ => bytes.strip_suffix(&[END])?,
        };
        let mut this = Self { packing, rest, width: 0, taken: 0, count: None };
        this.count = match packing {
            Packing::Zipmap => Some(2 * this.unsigned(1)?).filter(|count| *count < 2 * 254),
            Packing::Intset => {
                this.width = this.unsigned(4).filter(|width| [2, 4, 8].contains(width))?;
                Some(this.unsigned(4)?)
            }
            Packing::Ziplist | Packing::Listpack => {
                this.unsigned(4).filter(|total| *total == bytes.len())?;
                if let Packing::Ziplist = packing {
                    let _tail_offset = this.unsigned(4)?;
                }
                Some(this.unsigned(2)?).filter(|count| *count < u16::MAX.into())
            }
        };
        Some(this)
    }

    /// Stays false if the header's count is wrong, so that the next read fails.
    pub fn is_done(&self) -> bool {
        self.rest.is_empty() && self.count.is_none_or(|count| count == self.taken)
    }

    pub fn item(&mut self) -> Option<Cow<'a, [u8]>> {
        self.taken += 1;
        match self.packing {
            Packing::Zipmap => self.zipmap_item(),
            Packing::Ziplist => self.ziplist_item(),
            Packing::Listpack => self.listpack_item(),
            Packing::Intset => self.signed(self.width),
        }
    }

    pub fn number<T: std::str::FromStr>(&mut self) -> Option<T> {
        parse(&self.item()?)
    }

    fn slice(&mut self, count: usize) -> Option<Cow<'a, [u8]>> {
        self.rest.split_off(..count).map(Cow::Borrowed)
    }

    fn little_endian(&mut self, width: usize) -> Option<u64> {
        Some(self.slice(width)?.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn unsigned(&mut self, width: usize) -> Option<usize> {
        self.little_endian(width)?.try_into().ok()
    }

    fn signed(&mut self, width: usize) -> Option<Cow<'a, [u8]>> {
        Some(decimal(self.little_endian(width)?, 8 * width))
    }

    fn zip_length(&mut self) -> Option<usize> {
        match self.unsigned(1)? {
            255 => None,
            254 => self.unsigned(4),
            short => Some(short),
        }
    }

    fn zipmap_item(&mut self) -> Option<Cow<'a, [u8]>> {
        let (length, is_value) = (self.zip_length()?, self.taken.is_multiple_of(2));
        let padding = if is_value { self.unsigned(1)? } else { 0 };
        self.slice(length).filter(|_| self.slice(padding).is_some())
    }

    fn ziplist_item(&mut self) -> Option<Cow<'a, [u8]>> {
        let _previous_length = self.zip_length()?;
        match self.unsigned(1)? {
            tag @ 0..0x40 => self.slice(tag),
            tag @ 0x40..0x80 => self.unsigned(1).and_then(|low| self.slice((tag & 63) << 8 | low)),
            0x80..0xc0 => {
                let length = (self.unsigned(4)? as u32).swap_bytes();
                self.slice(length as usize)
            }
            0xc0 => self.signed(2),
            0xd0 => self.signed(4),
            0xe0 => self.signed(8),
            0xf0 => self.signed(3),
            0xfe => self.signed(1),
            tag @ 0xf1..0xfe => Some(decimal(tag as u64 - 0xf1, 8)),
            _ => None,
        }
    }

    fn listpack_item(&mut self) -> Option<Cow<'a, [u8]>> {
        let before = self.rest.len();
        let item = match self.unsigned(1)? {
            tag @ 0..0x80 => Some(decimal(tag as u64, 8)),
            tag @ 0x80..0xc0 => self.slice(tag & 63),
            tag @ 0xc0..0xe0 => Some(decimal((tag << 8 | self.unsigned(1)?) as u64, 13)),
            tag @ 0xe0..0xf0 => self.unsigned(1).and_then(|low| self.slice((tag & 15) << 8 | low)),
            0xf0 => self.unsigned(4).and_then(|length| self.slice(length)),
            tag @ 0xf1..=0xf4 => self.signed([2, 3, 4, 8][tag - 0xf1]),
            _ => None,
        }?;
        let mut trailer = back_length(before - self.rest.len()).peekable();
        // Accept the shortest form, too.
        trailer.next_if(|byte| *byte == 0 && self.rest.first() != Some(&0));
        let is_next = |byte: u8| self.unsigned(1).is_some_and(|next| (next as u8 ^ byte) << 1 == 0);
        trailer.all(is_next).then_some(item)
    }
}

pub(crate) fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Formats the lowest `bits` as a signed number.
fn decimal(number: u64, bits: usize) -> Cow<'static, [u8]> {
    Cow::Owned(((number << (64 - bits)) as i64 >> (64 - bits)).to_string().into())
}

/// Encodes the length that ends a listpack item. Redis widens it one value earlier than needed.
fn back_length(length: usize) -> impl Iterator<Item = u8> {
    let last = [128, 16_383, 2_097_151, 268_435_455].partition_point(|start| *start <= length);
    (0..=last).rev().map(move |at| (length >> (7 * at)) as u8 & 0x7f | u8::from(at != last) << 7)
}

/// Builds a listpack.
#[derive(Debug, Default)]
pub(crate) struct Listpack {
    pub bytes: Vec<u8>,
    count: usize,
}

impl Listpack {
    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(body);
        self.bytes.extend(back_length(head.len() + body.len()));
        self.count += 1;
    }

    pub fn integer(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            -0x8000..0x8000 => self.push(&[0xf1], &number.to_le_bytes()[..2]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn string(&mut self, bytes: &[u8]) {
        let length @ [low, high, ..] = (bytes.len() as u32).to_le_bytes();
        match bytes.len() {
            0..64 => self.push(&[0x80 | low], bytes),
            64..4096 => self.push(&[0xe0 | high, low], bytes),
            _ => self.push(&[&[0xf0][..], &length].concat(), bytes),
        }
    }

    /// Returns the listpack of these items and those of `tail`.
    pub fn finish_with(self, tail: &Self) -> Vec<u8> {
        let total = (LISTPACK_HEADER_BYTES + self.bytes.len() + tail.bytes.len() + 1) as u32;
        let count = u16::try_from(self.count + tail.count).unwrap_or(u16::MAX);
        [&total.to_le_bytes()[..], &count.to_le_bytes(), &self.bytes, &tail.bytes, &[END]].concat()
    }
}
