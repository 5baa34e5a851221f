//! `write` and `writev`, which differ from other waits on the standard streams.

use super::waits::restartable;
use super::{Call, Word};
use crate::{moves, sysmon};

export! {
    write __write => |call| output(call, &[buffer(call)]);
    writev => output_vectors;
}

fn buffer(call: Call) -> libc::iovec {
    libc::iovec { iov_base: call.pointer(1), iov_len: call.words[2] as usize }
}

fn output_vectors(call: Call) -> Word {
    let vectors = call.pointer::<libc::iovec>(1);
    let count = call.int(2);
    if vectors.is_null() || count <= 0 || count > libc::UIO_MAXIOV {
        // Such a call does not wait.
        return call.libc();
    }
    // SAFETY: the caller passes that many vectors.
    output(call, unsafe { core::slice::from_raw_parts(vectors, count as usize) })
}

/// The hooks would block the worker on a standard stream, where sysmon cannot move the fiber.
/// So libc writes, and this function completes a write that sysmon's signal has cut short.
fn output(call: Call, vectors: &[libc::iovec]) -> Word {
    if call.int(0) > libc::STDERR_FILENO {
        return restartable(call);
    }
    moves::follow_pin();
    let interruptions = sysmon::interruptions();
    let written = call.libc();
    if written <= 0 || interruptions == sysmon::interruptions() {
        return written;
    }
    write_rest(call, vectors, written)
}

/// Writes what follows the first `written` bytes. Returns the total, which an error cuts short.
fn write_rest(call: Call, vectors: &[libc::iovec], mut written: Word) -> Word {
    // The total up to the end of the current vector.
    let mut end = 0;
    for vector in vectors {
        end += vector.iov_len as Word;
        while written < end {
            let rest_bytes = end - written;
            let rest = vector.iov_base as Word + vector.iov_len as Word - rest_bytes;
            let more = call.to(&write::SYMBOL).with(1, rest).with(2, rest_bytes).libc();
            if more <= 0 {
                return written;
            }
            written += more;
        }
    }
    written
}
