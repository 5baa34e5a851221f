//! Lengths and strings, as the catalog has them in snapshots. `FUNCTION DUMP` writes them too.

use bytes::{Buf, BufMut};

pub(crate) fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.put_u16(0x4000 | length as u16),
        _ => {
            out.push(0x81);
            out.put_u64(length);
        }
    }
}

pub(crate) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}

pub(crate) fn take_length(input: &mut &[u8]) -> Option<u64> {
    match u64::from(input.try_get_u8().ok()?) {
        first @ 0..0x40 => Some(first),
        first @ 0x40..0x80 => Some((first & 0x3f) << 8 | u64::from(input.try_get_u8().ok()?)),
        0x80 => input.try_get_u32().ok().map(u64::from),
        0x81 => input.try_get_u64().ok(),
        _ => None,
    }
}

pub(crate) fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(input)? as usize;
    input.split_off(..length)
}
