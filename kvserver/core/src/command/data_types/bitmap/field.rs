//! An integer of up to 64 bits at any bit offset of a string. Arithmetic uses `i128`, which holds
//! the nine bytes that a field can touch, and any sum of two fields.

use core::ops::Range;

use crate::command::prelude::*;

const INVALID_OFFSET: Frame = Frame::error("ERR bit offset is not an integer or out of range");
const INVALID_TYPE: Frame = Frame::error(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

/// Parses a bit offset within Redis's longest string, 512 MiB.
pub fn parse_offset(argument: &[u8]) -> Parsed<usize> {
    parse_scaled_offset(argument, 1)
}

fn parse_scaled_offset(digits: &[u8], factor: i64) -> Parsed<usize> {
    let offset = parse_integer(digits).and_then(|number| number.checked_mul(factor));
    let offset = offset.and_then(|offset| u32::try_from(offset).ok());
    Ok(offset.ok_or(INVALID_OFFSET)? as usize)
}

#[derive(Clone, Copy)]
pub struct Field {
    /// In bits, like `width`.
    offset: usize,
    width: usize,
    pub is_signed: bool,
}

impl Field {
    pub fn bit(offset: usize) -> Self {
        Self { offset, width: 1, is_signed: false }
    }

    /// Parses a type such as `i16`, and an offset. `#n` is the offset of the n-th such field.
    pub fn parse(field_type: &[u8], offset: &[u8]) -> Parsed<Self> {
        let (sign, width) = field_type.split_first().ok_or(INVALID_TYPE)?;
        let width = match (sign, parse_integer(width)) {
            (b'i', Some(width @ 1..=64)) | (b'u', Some(width @ 1..=63)) => width,
            _ => return Err(INVALID_TYPE),
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_scaled_offset(index, width)?,
            None => parse_offset(offset)?,
        };
        Ok(Self { offset, width: width as usize, is_signed: *sign == b'i' })
    }

    /// Returns the bytes that it touches.
    pub fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    /// Returns the values that it can hold.
    pub fn values(self) -> Range<i128> {
        let min = if self.is_signed { -1 << (self.width - 1) } else { 0 };
        min..min + (1 << self.width)
    }

    /// Returns the value with the same lowest bits that it can hold.
    pub fn wrap(self, value: i128) -> i128 {
        let min = self.values().start;
        (value - min).rem_euclid(1 << self.width) + min
    }

    /// Returns the bytes that it touches as one big-endian number.
    fn window(self, string: &[u8]) -> i128 {
        let byte = |at| i128::from(string.get(at).copied().unwrap_or(0));
        self.bytes().fold(0, |window, at| (window << 8) | byte(at))
    }

    /// Returns how many bits of the window are below the field.
    fn shift(self) -> usize {
        self.bytes().end * 8 - self.offset - self.width
    }

    pub fn get(self, string: &[u8]) -> i128 {
        self.wrap(self.window(string) >> self.shift())
    }

    /// Returns whether the string has changed. It also does if it only grows.
    pub fn set(self, db: &mut Writer, key: &[u8], value: i128, event: Event) -> Parsed<bool> {
        let string = db.read().bytes(key)?;
        let old = self.window(string);
        let mask = ((1 << self.width) - 1) << self.shift();
        let new = (old & !mask) | ((value << self.shift()) & mask);
        let changes = new != old || string.len() < self.bytes().end;
        if changes {
            let bytes = &new.to_be_bytes()[size_of::<i128>() - self.bytes().len()..];
            db.store.patch(key, self.bytes().start, bytes, event, db.now_ms);
        }
        Ok(changes)
    }
}
