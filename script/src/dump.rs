//! The payload of `FUNCTION DUMP`, in the RDB format, so that libraries move to and from Redis.

use bytes::BufMut;
use crc::{CRC_64_REDIS, Crc};
use squall_rdb::{Cause, Payload};
use squall_resp::Frame;

use crate::codec::put_string;

const CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
const VERSION: u16 = 10;
/// The latest version that replicas without safeguards accept.
const EARLIER_VERSION_MAX: u16 = 12;
const LIBRARY: u8 = 245;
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

pub(crate) fn decode(bytes: &[u8], has_safeguards: bool) -> Result<Vec<Vec<u8>>, Frame> {
    let payload = Payload::new(bytes, EXPANDED_BYTES_MAX.max(bytes.len()) as u64)
        .ok()
        .filter(|payload| has_safeguards || payload.version() <= EARLIER_VERSION_MAX)
        .ok_or(Frame::error("ERR DUMP payload version or checksum are wrong"))?;
    payload.functions().map_err(|error| match error.cause {
        Cause::NotFunction => Frame::error("ERR given type is not a function"),
        _ => Frame::error("ERR Failed loading library payload"),
    })
}
