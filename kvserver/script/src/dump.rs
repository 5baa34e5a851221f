//! The payload of `FUNCTION DUMP`, in the RDB format, so that libraries move to and from Redis.

use squall_rdb::{Cause, Format, Payload};
use squall_resp::Frame;

use crate::Outcome;
use crate::codec::put_string;
use crate::dialect::Dialect;

/// The latest RDB version that [`Dialect::First`] accepts.
const FIRST_DIALECT_VERSION_MAX: u16 = 12;
/// Precedes the source of each library.
const FUNCTION_OPCODE: u8 = 245;
/// Bounds what a payload expands to.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

pub(crate) fn encode<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for source in sources {
        out.push(FUNCTION_OPCODE);
        put_string(&mut out, source);
    }
    Format::Redis70.finish_payload(&mut out);
    out
}

/// Returns the sources of the libraries.
pub(crate) fn decode(bytes: &[u8], dialect: Dialect) -> Outcome<Vec<Vec<u8>>> {
    const REFUSED: Frame = Frame::error("ERR DUMP payload version or checksum are wrong");
    let Ok(payload) = Payload::new(bytes, EXPANDED_BYTES_MAX.max(bytes.len()) as u64) else {
        return Err(REFUSED);
    };
    if dialect == Dialect::First && payload.version() > FIRST_DIALECT_VERSION_MAX {
        return Err(REFUSED);
    }
    payload.functions().map_err(|error| match error.cause {
        Cause::NotFunction => Frame::error("ERR given type is not a function"),
        _ => Frame::error("ERR Failed loading library payload"),
    })
}
