//! The payload of `FUNCTION DUMP`, in the RDB format, so that libraries move to and from Redis.

use bytes::{Buf, BufMut};
use crc::{CRC_64_REDIS, Crc};
use squall_resp::Frame;

const CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
const VERSION: u16 = 10;
/// Libraries have the same form up to this version.
const VERSION_MAX: u16 = 12;
const LIBRARY: u8 = 245;
const COMPRESSED: u8 = 0xc3;
/// Bounds what a payload expands to.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

pub(crate) fn encode<'a>(libraries: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in libraries {
        out.push(LIBRARY);
        put_string(&mut out, text);
    }
    out.put_u16_le(VERSION);
    out.put_u64_le(CRC.checksum(&out));
    out
}

pub(crate) fn decode(payload: &[u8]) -> Result<Vec<Vec<u8>>, Frame> {
    let mut input =
        verified(payload).ok_or(Frame::error("ERR DUMP payload version or checksum are wrong"))?;
    let (mut libraries, mut bytes_left) = (Vec::new(), EXPANDED_BYTES_MAX);
    while let Ok(kind) = input.try_get_u8() {
        if kind != LIBRARY {
            return Err(Frame::error("ERR given type is not a function"));
        }
        let text = match input.first() {
            Some(&COMPRESSED) => take_compressed(&mut input, bytes_left),
            _ => take_string(&mut input).map(<[u8]>::to_vec),
        };
        let text = text.ok_or(Frame::error("ERR Failed loading library payload"))?;
        bytes_left = bytes_left.saturating_sub(text.len());
        libraries.push(text);
    }
    Ok(libraries)
}

fn verified(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    (u16::from_le_bytes(*version) <= VERSION_MAX
        && CRC.checksum(checked) == u64::from_le_bytes(*checksum))
    .then_some(body)
}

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

/// Expands LZF, which Redis applies to strings of more than 20 bytes.
fn take_compressed(input: &mut &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    input.split_off_first()?;
    let (packed_length, length) = (take_length(input)? as usize, take_length(input)? as usize);
    let mut packed = input.split_off(..packed_length)?;
    let mut out = Vec::new();
    while out.len() < bytes_max
        && let Ok(control) = packed.try_get_u8().map(usize::from)
    {
        if control < 32 {
            out.extend_from_slice(packed.split_off(..=control)?);
            continue;
        }
        let mut byte = || packed.try_get_u8().ok().map(usize::from);
        let count = 2 + if control >> 5 == 7 { 7 + byte()? } else { control >> 5 };
        let start = out.len().checked_sub(((control & 31) << 8) + byte()? + 1)?;
        (start..start + count).for_each(|at| out.push(out[at]));
    }
    (out.len() == length).then_some(out)
}
