//! Lengths and strings, as the catalog has them in snapshots. `FUNCTION DUMP` writes them too.
//!
//! The output is valid RDB, but not that of `squall-rdb`: it never uses the form with 32 bits.
//! Replicas compare these bytes, so they stay as they are.

use bytes::{Buf, BufMut};

// The first byte of a length that has more than 6 bits.
/// Has the upper 6 bits added to it.
const LENGTH_14: u8 = 0x40;
const LENGTH_32: u8 = 0x80;
const LENGTH_64: u8 = 0x81;

pub(crate) fn put_length(out: &mut Vec<u8>, length: u64) {
    if length < 1 << 6 {
        out.push(length as u8);
    } else if length < 1 << 14 {
        let [high, low] = (length as u16).to_be_bytes();
        out.extend([LENGTH_14 + high, low]);
    } else {
        out.push(LENGTH_64);
        out.put_u64(length);
    }
}

pub(crate) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}

pub(crate) fn take_length(input: &mut &[u8]) -> Option<u64> {
    match input.try_get_u8().ok()? {
        length @ ..LENGTH_14 => Some(length.into()),
        first @ LENGTH_14..LENGTH_32 => {
            let low = input.try_get_u8().ok()?;
            Some(u16::from_be_bytes([first - LENGTH_14, low]).into())
        }
        LENGTH_32 => input.try_get_u32().ok().map(u64::from),
        LENGTH_64 => input.try_get_u64().ok(),
        _ => None,
    }
}

pub(crate) fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(input)? as usize;
    input.split_off(..length)
}
