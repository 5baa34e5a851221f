//! Varints and length-prefixed byte strings, for log entries and snapshots.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};

use crate::host::io::{self, Read};

pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// Set in each byte of a varint but the last. The other seven bits are digits, lowest first.
const CONTINUES: u8 = 0x80;

/// The largest allocation that an untrusted length field can cause.
const TRUSTED_BYTES_MAX: usize = 64 * 1024;

/// Appends `value` in LEB128.
pub(crate) fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= u64::from(CONTINUES) {
        out.put_u8(value as u8 | CONTINUES);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Maps an optional number to its stored form: 0 for none, else the number plus one.
pub(crate) fn optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

/// Appends an optional number as a varint of its stored form.
#[inline]
pub(crate) fn put_optional(out: &mut impl BufMut, number: Option<u64>) {
    put_varint(out, optional(number));
}

/// Takes an optional number off the front. The outer `None` is malformed input.
#[inline]
pub(crate) fn take_optional(input: &mut impl Buf) -> Option<Option<u64>> {
    take_varint(input).map(|stored| stored.checked_sub(1))
}

/// Receives an encoding piece by piece.
pub(crate) type Sink<'a> = dyn FnMut(&[u8]) + 'a;

/// The bytes of a varint, without an allocation.
pub(crate) struct Varint {
    bytes: [u8; VARINT_BYTES_MAX],
    length: usize,
}

impl Varint {
    #[inline]
    pub fn new(value: u64) -> Self {
        let mut bytes = [0; VARINT_BYTES_MAX];
        let mut rest = &mut bytes[..];
        put_varint(&mut rest, value);
        let length = VARINT_BYTES_MAX - rest.len();
        Self { bytes, length }
    }
}

impl core::ops::Deref for Varint {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Appends a length and that many bytes.
pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Decodes a varint from a source of bytes; `None` when it is not a minimal `u64`.
#[inline]
fn decode_varint<E>(mut next: impl FnMut() -> Result<u8, E>) -> Result<Option<u64>, E> {
    let mut value = 0_u64;
    for index in 0..VARINT_BYTES_MAX {
        let byte = next()?;
        let bits = u64::from(byte & !CONTINUES);
        // The tenth byte holds only the 64th bit.
        if index == VARINT_BYTES_MAX - 1 && bits > 1 {
            return Ok(None);
        }
        value |= bits << (7 * index);
        if byte & CONTINUES == 0 {
            // One value has one encoding, so that equal states are equal bytes.
            let minimal = byte != 0 || index == 0;
            return Ok(minimal.then_some(value));
        }
    }
    Ok(None)
}

/// Takes a varint off the front; `None` when the input is too short or not a minimal encoding.
#[inline]
pub(crate) fn take_varint(input: &mut impl Buf) -> Option<u64> {
    if let [short @ ..CONTINUES, ..] = *input.chunk() {
        input.advance(1);
        return Some(short.into());
    }
    decode_varint(|| input.try_get_u8()).ok().flatten()
}

/// Takes a length-prefixed byte string off the front.
#[inline(always)] // It is the inner loop of every search in a leaf.
pub(crate) fn take_slice<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let [length @ ..CONTINUES, ref rest @ ..] = **input else { return take_long_slice(input) };
    let (slice, rest) = rest.split_at_checked(length.into())?;
    *input = rest;
    Some(slice)
}

/// The rare case of [`take_slice`]: a length of several bytes.
fn take_long_slice<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(input)?).ok()?;
    input.split_off(..length)
}

pub(crate) fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

/// Reads a varint. A malformed one is [`io::ErrorKind::InvalidData`].
pub(crate) fn read_varint(input: &mut impl Read) -> io::Result<u64> {
    decode_varint(|| read_array(input).map(|[byte]| byte))?
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "malformed integer"))
}

/// Reads a length-prefixed byte string of at most `bytes_max` bytes.
pub(crate) fn read_bytes(input: &mut impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let length = read_varint(input)?;
    if length > bytes_max {
        let message = format!("a length of {length} bytes where at most {bytes_max} are possible");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let mut bytes = Vec::with_capacity((length as usize).min(TRUSTED_BYTES_MAX));
    if input.take(length).read_to_end(&mut bytes)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;

    fn take(bytes: &[u8]) -> Option<u64> {
        take_varint(&mut bytes::Bytes::copy_from_slice(bytes))
    }

    proptest! {
        #[test]
        fn varints_round_trip(value in any::<u64>(), shift in 0_u32..64) {
            let value = value >> shift;
            let mut out = BytesMut::new();
            put_varint(&mut out, value);
            let mut reader = &out[..];
            prop_assert_eq!(read_varint(&mut reader).unwrap(), value);
            prop_assert!(reader.is_empty());
            prop_assert_eq!(take(&out), Some(value));
        }
    }

    #[test]
    fn malformed_varints_are_refused() {
        assert_eq!(take(b""), None);
        assert_eq!(take(b"\x80"), None, "truncated");
        assert_eq!(take(b"\x80\x00"), None, "zero in two bytes");
        assert_eq!(take(&[0xff; 11]), None, "too long");
        assert_eq!(take(b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), Some(u64::MAX));
        assert_eq!(take(b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02"), None, "65 bits");
    }

    #[test]
    fn a_length_is_not_an_allocation() {
        let mut out = BytesMut::new();
        put_varint(&mut out, 1 << 40);
        out.put_slice(b"short");
        assert_eq!(take_slice(&mut &out[..]), None);
        assert_eq!(
            read_bytes(&mut &out[..], u64::MAX).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert_eq!(
            read_bytes(&mut &out[..], 1 << 30).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
