//! `read`, `write` and `sendfile`, dispatched by the kind of descriptor.

use super::disk;
use super::kind::{self, Kind};
use super::nonblock::without_blocking;
use super::poll::{has_error, is_ready};
use super::reopen;
use super::socket::{VectorWindow, retry_receive, send_all, send_on_socket, total};
use super::wait::{is_nonblocking, retry, retry_stream};
use crate::errno::{Errno, Result, check};
use crate::os::{Buffer, BufferMut};
use crate::{kernel, real};
use core::ffi::c_int;
use squall_fiber::Current;
use squall_iomanager::descriptor::{Direction, Slot};
use std::os::fd::RawFd;

/// The kernel rejects larger reads and writes.
const SIZE_MAX: usize = isize::MAX as usize;

pub(super) fn read(current: Current<'_>, fd: RawFd, buffers: &mut [BufferMut]) -> Result<usize> {
    match read_as_known(current, fd, buffers) {
        Err(kind::STALE) => {
            forget_reused(fd);
            read_as_known(current, fd, buffers)
        }
        result => result,
    }
}

/// The descriptor was closed and its number reused, both without passing a hook.
#[cold]
fn forget_reused(fd: RawFd) {
    super::forget(fd);
}

fn read_as_known(current: Current<'_>, fd: RawFd, buffers: &mut [BufferMut]) -> Result<usize> {
    let vectors: *mut libc::iovec = buffers.as_mut_ptr().cast();
    let count = buffers.len() as c_int;
    let size = total(buffers.iter().map(BufferMut::len));
    let direct = |fd| {
        // SAFETY: a BufferMut has the layout of an iovec, and its memory is the caller's.
        unsafe {
            if count == 1 {
                kernel::read(fd, (*vectors).iov_base, (*vectors).iov_len)
            } else {
                kernel::readv(fd, vectors, count)
            }
        }
    };
    match kind::pollable(fd) {
        // An empty `read` never waits, unlike an empty `recv`. An oversized one fails.
        _ if size == 0 || size > SIZE_MAX => direct(fd),
        Some((kind, slot)) if kind.is_socket() => {
            let attempt = || {
                // SAFETY: as above.
                unsafe {
                    if count == 1 {
                        kernel::recv(
                            fd,
                            (*vectors).iov_base,
                            (*vectors).iov_len,
                            libc::MSG_DONTWAIT,
                        )
                    } else {
                        let mut message: libc::msghdr = core::mem::zeroed();
                        (message.msg_iov, message.msg_iovlen) = (vectors, count as _);
                        kernel::recvmsg(fd, &mut message, libc::MSG_DONTWAIT)
                    }
                }
            };
            if kind::short_count_is_conclusive(kind) {
                retry_stream(fd, slot, size, attempt)
            } else {
                retry_receive(fd, kind, slot, attempt)
            }
        }
        Some((kind, slot)) => {
            let mut has_waited = false;
            retry(fd, slot, Direction::Read, || {
                if matches!(kind, Kind::NoWait | Kind::Anonymous) {
                    // SAFETY: as above. Offset -1 selects the file position.
                    match unsafe { kernel::preadv2(fd, vectors, count, -1, libc::RWF_NOWAIT) } {
                        Err(Errno::OPNOTSUPP) if kind == Kind::NoWait => {
                            slot.set_note(Kind::PollFirst as u8)
                        }
                        Err(Errno::OPNOTSUPP) => {}
                        result => return result,
                    }
                }
                if !is_ready(fd, Direction::Read) {
                    has_waited = true;
                    return Err(Errno::AGAIN);
                }
                // Another reader may take the data first.
                // SAFETY: the buffers are the caller's, which waits.
                match unsafe { reopen::attempt(current, fd, direct) } {
                    // After a terminal's hang-up a waiting read fails, but a later one returns 0.
                    Ok(0) if has_waited && has_error(fd) => Err(Errno(libc::EIO)),
                    result => result,
                }
            })
        }
        // SAFETY: as above.
        None => unsafe { disk::read(current, fd, vectors, count, size, disk::CURRENT_POSITION) },
    }
}

pub(super) fn write(current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
    match write_as_known(current, fd, buffers) {
        Err(kind::STALE) => {
            forget_reused(fd);
            write_as_known(current, fd, buffers)
        }
        result => result,
    }
}

fn write_as_known(current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
    let vectors: *const libc::iovec = buffers.as_ptr().cast();
    let count = buffers.len() as c_int;
    let size = total(buffers.iter().map(Buffer::len));
    let direct = |fd| {
        // SAFETY: a Buffer has the layout of an iovec, and its memory is the caller's.
        unsafe {
            if count == 1 {
                kernel::write(fd, (*vectors).iov_base, (*vectors).iov_len)
            } else {
                kernel::writev(fd, vectors, count)
            }
        }
    };
    match kind::pollable(fd) {
        _ if size > SIZE_MAX => direct(fd),
        Some((kind, slot)) if kind.is_socket() => {
            let mut nonblock = VectorWindow::new();
            send_on_socket(fd, kind, slot, buffers.len(), size, 0, |sent, flags| {
                // SAFETY: the vectors are the caller's, or a window into them.
                unsafe {
                    if count == 1 {
                        let rest = buffers[0].skip(sent);
                        kernel::send(fd, rest.start(), rest.len(), flags)
                    } else {
                        let mut message: libc::msghdr = core::mem::zeroed();
                        (message.msg_iov, message.msg_iovlen) = (vectors.cast_mut(), count as _);
                        if sent > 0 {
                            let (start, length) = nonblock.after(iovecs(buffers), sent);
                            (message.msg_iov, message.msg_iovlen) = (start, length as _);
                        }
                        kernel::sendmsg(fd, &message, flags)
                    }
                }
            })
        }
        // A writable eventfd only guarantees space for the value 1.
        Some((Kind::Anonymous, slot)) if !is_nonblocking(fd)? => {
            let adds_one = matches!(buffers, [value] if is_one(value));
            retry(fd, slot, Direction::Write, || match adds_one {
                true if is_ready(fd, Direction::Write) => direct(fd),
                true => Err(Errno::AGAIN),
                false => without_blocking(fd, || direct(fd))?,
            })
        }
        Some((kind, slot)) if size > 0 && (kind == Kind::NoWait || !is_nonblocking(fd)?) => {
            write_waitable(current, fd, kind, slot, buffers, size)
        }
        // SAFETY: the vectors are the caller's.
        None => unsafe { disk::write(current, fd, vectors, count, disk::CURRENT_POSITION) },
        Some(_) => direct(fd),
    }
}

/// Whether the buffer is the number 1. The kernel reads it, because its address may be invalid.
fn is_one(buffer: &Buffer) -> bool {
    let mut value = 0u64;
    let target = libc::iovec { iov_base: (&raw mut value).cast(), iov_len: size_of::<u64>() };
    // SAFETY: fills the live value. A Buffer has the layout of an iovec.
    let bytes = unsafe {
        libc::process_vm_readv(libc::getpid(), &target, 1, core::ptr::from_ref(buffer).cast(), 1, 0)
    };
    (bytes, value) == (8, 1)
}

/// Writes all bytes to a pipe or terminal, in order.
fn write_waitable(
    current: Current<'_>,
    fd: RawFd,
    kind: Kind,
    slot: &Slot,
    buffers: &[Buffer],
    size: usize,
) -> Result<usize> {
    let mut nonblock = VectorWindow::new();
    let mut kind = kind;
    send_all(fd, kind, slot, size, 0, |sent| {
        let (start, count) = nonblock.after(iovecs(buffers), sent);
        // Offer all vectors first: a small write to a pipe must be atomic.
        let whole = (buffers.as_ptr().cast::<libc::iovec>(), buffers.len());
        let (start, count) = if sent == 0 { whole } else { (start.cast_const(), count) };
        if kind == Kind::NoWait {
            // SAFETY: the vectors are the caller's, or a window into them.
            match unsafe { kernel::pwritev2(fd, start, count as c_int, -1, libc::RWF_NOWAIT) } {
                Err(Errno::OPNOTSUPP) => {
                    kind = Kind::PollFirst;
                    slot.set_note(kind as u8);
                }
                result => return result,
            }
        }
        if !is_ready(fd, Direction::Write) && !is_nonblocking(fd)? {
            return Err(Errno::AGAIN);
        }
        // A writable terminal may take only a part and block for the rest.
        // SAFETY: as above.
        unsafe { reopen::attempt(current, fd, |fd| kernel::writev(fd, start, count as c_int)) }
    })
}

/// `sendfile` has no non-blocking flag, so a socket gets O_NONBLOCK during the call.
pub(super) fn send_file(
    current: Current<'_>,
    out: RawFd,
    input: RawFd,
    offset: Option<&mut i64>,
    count: usize,
) -> Result<usize> {
    let offset = offset.map_or(core::ptr::null_mut(), core::ptr::from_mut);
    // SAFETY: the offset is null or live.
    let call_on = |out, count| check(unsafe { real::sendfile(out, input, offset, count) });
    let call = |count| call_on(out, count);
    let Some((kind, slot)) = kind::pollable(out) else { return call(count) };
    if is_nonblocking(out)? {
        return call(count);
    }
    if !kind.is_socket() {
        // A blocking `sendfile` to a pipe returns after one transfer.
        // SAFETY: the offset is the caller's, which waits.
        let attempt = || unsafe { reopen::attempt(current, out, |out| call_on(out, count)) };
        return retry(out, slot, Direction::Write, attempt);
    }
    let mut sent_all = 0;
    // Not `Kind::Tcp`: the input can cause a short count too.
    send_all(out, Kind::Socket, slot, count, 0, |sent| {
        let sent_now = without_blocking(out, || call(count - sent))??;
        sent_all += sent_now;
        // A blocking call also stops at the end of the input.
        Ok(if sent_now == 0 { count - sent } else { sent_now })
    })
    .map(|_| sent_all)
}

fn iovecs(buffers: &[Buffer]) -> impl Iterator<Item = libc::iovec> {
    buffers
        .iter()
        .map(|buffer| libc::iovec { iov_base: buffer.start().cast_mut(), iov_len: buffer.len() })
}
