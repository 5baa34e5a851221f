//! Receiving and sending on sockets.

use super::kind::{self, Kind};
use super::poll::{has_error, is_ended, is_ready};
use super::wait::{Backoff, Waiting, is_nonblocking, retry, retry_stream, timeout};
use crate::errno::{Errno, Result};
use crate::kernel;
use crate::os::{AddressMut, Buffer, BufferMut};
use core::ffi::{c_int, c_void};
use core::ptr::{null, null_mut};
use squall_fiber::with_current;
use squall_iomanager::descriptor::{Direction, Slot};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// Linux's `UIO_MAXIOV`.
const VECTORS_MAX: usize = 1024;

/// The fast path: no flags and no sender address.
#[inline(always)]
fn receive_fast(fd: RawFd, start: *mut c_void, size: usize) -> Option<Result<usize>> {
    let (kind, slot) = kind::look_up(fd)?;
    // SAFETY: the kernel validates the caller's buffer.
    let attempt = move || unsafe { kernel::recv(fd, start, size, libc::MSG_DONTWAIT) };
    match kind {
        _ if size == 0 => None,
        Kind::Tcp if kind::short_count_is_conclusive(kind) => {
            Some(retry_stream(fd, slot, size, attempt))
        }
        Kind::Tcp | Kind::Socket => Some(retry(fd, slot, Direction::Read, attempt)),
        _ => None,
    }
}

#[inline(always)]
pub(super) fn receive(
    fd: RawFd,
    buffer: BufferMut,
    flags: c_int,
    from: Option<AddressMut>,
) -> Result<usize> {
    if flags == 0
        && from.is_none()
        && let Some(result) = receive_fast(fd, buffer.start(), buffer.len())
    {
        return result;
    }
    receive_slow(fd, buffer, flags, from)
}

#[inline(never)]
fn receive_slow(
    fd: RawFd,
    buffer: BufferMut,
    flags: c_int,
    from: Option<AddressMut>,
) -> Result<usize> {
    let (mut address, mut length) = (null_mut(), null_mut());
    if let Some(from) = &from {
        (address, length) = (from.address, from.length);
    }
    let (start, size) = (buffer.start(), buffer.len());
    let attempt = |offset: usize, flags| {
        // SAFETY: buffer and address are the caller's, and `offset` is at most `size`.
        unsafe {
            kernel::recvfrom(
                fd,
                start.wrapping_byte_add(offset),
                size - offset,
                flags,
                address,
                length,
            )
        }
    };
    receive_with(fd, size, flags, attempt)
}

pub(super) fn receive_message(
    fd: RawFd,
    message: &mut libc::msghdr,
    flags: c_int,
) -> Result<usize> {
    let size = total(vectors(message).map(|vector| vector.iov_len));
    let mut vectors_left = VectorWindow::new();
    receive_with(fd, size, flags, |offset, flags| {
        if offset == 0 {
            // SAFETY: the caller's message.
            return unsafe { kernel::recvmsg(fd, message, flags) };
        }
        let nonblock = vectors_left.after(vectors(message).copied(), offset);
        let mut rest =
            libc::msghdr { msg_iov: nonblock.0, msg_iovlen: nonblock.1 as _, ..*message };
        // The control data and the address came with the first piece.
        (rest.msg_control, rest.msg_controllen) = (null_mut(), 0);
        (rest.msg_name, rest.msg_namelen) = (null_mut(), 0);
        // SAFETY: the window points into the caller's buffers.
        unsafe { kernel::recvmsg(fd, &mut rest, flags) }
    })
}

pub(super) fn receive_messages(
    fd: RawFd,
    messages: &mut [libc::mmsghdr],
    flags: c_int,
    timeout: Option<Duration>,
) -> Result<usize> {
    let limit = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let wait_for_one = (flags & libc::MSG_WAITFORONE) != 0;
    let flags = flags & !libc::MSG_WAITFORONE;
    let mut received = 0;
    loop {
        let rest = &mut messages[received..];
        let flags = if wait_for_one && received > 0 { flags | libc::MSG_DONTWAIT } else { flags };
        let is_empty = vectors(&rest[0].msg_hdr).all(|vector| vector.iov_len == 0);
        let result = if (flags & libc::MSG_WAITALL) != 0 || is_empty {
            receive_message(fd, &mut rest[0].msg_hdr, flags).map(|size| {
                rest[0].msg_len = size as u32;
                1
            })
        } else {
            // The timeout is checked after each message, so receive one at a time if there is one.
            let capacity = if limit.is_some() { 1 } else { rest.len() };
            receive_with(fd, capacity, flags, |_, flags| {
                // The attempt would consume an error that the next call must report.
                if received > 0 && has_error(fd) {
                    return Err(Errno(libc::EIO));
                }
                // SAFETY: the count is at most the length of `rest`.
                unsafe { kernel::recvmmsg(fd, rest.as_mut_ptr(), capacity as _, flags) }
            })
        };
        match result {
            Ok(count) => received += count,
            Err(_) if received > 0 => return Ok(received),
            Err(errno) => return Err(errno),
        }
        let is_over = limit.is_some_and(|limit| limit <= Instant::now());
        if received == messages.len() || is_over {
            return Ok(received);
        }
    }
}

/// Runs a receive. `attempt(offset, flags)` fills the buffer from `offset`.
fn receive_with(
    fd: RawFd,
    size: usize,
    flags: c_int,
    mut attempt: impl FnMut(usize, c_int) -> Result<usize>,
) -> Result<usize> {
    let Some((kind, slot)) = kind::socket(fd) else { return attempt(0, flags) };
    if flags == 0 && size > 0 && kind::short_count_is_conclusive(kind) {
        return retry_stream(fd, slot, size, || attempt(0, libc::MSG_DONTWAIT));
    }
    // Reads of the error queue and of urgent data never wait.
    if (flags & (libc::MSG_DONTWAIT | libc::MSG_ERRQUEUE | libc::MSG_OOB)) != 0 {
        return attempt(0, flags);
    }
    let try_flags = flags | libc::MSG_DONTWAIT;
    let peek = (flags & libc::MSG_PEEK) != 0;
    // Unix sockets do not wait for more to peek at.
    let collects = (flags & libc::MSG_WAITALL) != 0 && is_stream(fd) && (!peek || is_tcp(fd));
    if !collects {
        let result = retry_receive(fd, kind, slot, || attempt(0, try_flags));
        // An empty TCP receive waits too, but returns 0 on a timeout.
        if size == 0 && result == Err(Errno::AGAIN) && is_tcp(fd) && !is_nonblocking(fd)? {
            return Ok(0);
        }
        return result;
    }
    // MSG_DONTWAIT overrides MSG_WAITALL, so collect the pieces here.
    let mut waiting = Waiting::new(fd, slot, Direction::Read);
    let mut received = 0;
    loop {
        let seen_edges = slot.edges(Direction::Read);
        let before = received;
        if received > 0 && has_error(fd) {
            // An attempt would consume the error, which the next call must report.
            return Ok(received);
        }
        match attempt(if peek { 0 } else { received }, try_flags) {
            Ok(0) => return Ok(received),
            Ok(count) => received = if peek { count } else { received + count },
            Err(Errno::AGAIN) => {}
            // Return the data. The next call reports the error.
            Err(_) if received > 0 => return Ok(received),
            Err(errno) => return Err(errno),
        }
        if received >= size {
            return Ok(received);
        }
        if received > before {
            // The same edge may include the end of the stream, so wait only after EAGAIN.
            continue;
        }
        // A peek never reaches the end of the stream: it returns the same bytes again.
        if peek && is_ended(fd) {
            return Ok(received);
        }
        match waiting.wait(slot, seen_edges) {
            Ok(()) => {}
            Err(_) if received > 0 => return Ok(received),
            Err(errno) => return Err(errno),
        }
    }
}

/// [`retry`] for a receive without MSG_WAITALL.
#[inline]
pub(super) fn retry_receive(
    fd: RawFd,
    kind: Kind,
    slot: &Slot,
    mut attempt: impl FnMut() -> Result<usize>,
) -> Result<usize> {
    match kind {
        Kind::LowWater => retry_above_low_water(fd, slot, attempt),
        // The kernel reports a shutdown only to blocking calls. It may happen during the wait.
        Kind::Datagram | Kind::EndedDatagram => {
            retry(fd, slot, Direction::Read, || match attempt() {
                Err(Errno::AGAIN)
                    if kind::of(slot) == Some(Kind::EndedDatagram) && !is_nonblocking(fd)? =>
                {
                    Ok(0)
                }
                result => result,
            })
        }
        _ => retry(fd, slot, Direction::Read, attempt),
    }
}

/// MSG_DONTWAIT ignores the low-water mark, so try only when the socket polls ready or times out.
#[cold]
fn retry_above_low_water(
    fd: RawFd,
    slot: &Slot,
    mut attempt: impl FnMut() -> Result<usize>,
) -> Result<usize> {
    let result = retry(fd, slot, Direction::Read, || {
        if is_ready(fd, Direction::Read) { attempt() } else { Err(Errno::AGAIN) }
    });
    if result == Err(Errno::AGAIN) { attempt() } else { result }
}

#[inline(always)]
pub(super) fn send(fd: RawFd, buffer: Buffer, flags: c_int, to: Option<&[u8]>) -> Result<usize> {
    // The fast path: a connected socket with space for all bytes.
    let mut sent = 0;
    if to.is_none()
        && (flags & !libc::MSG_NOSIGNAL) == 0
        && let Some((Kind::Tcp | Kind::Socket, _)) = kind::pollable(fd)
    {
        // SAFETY: the kernel validates the caller's buffer.
        match unsafe { kernel::send(fd, buffer.start(), buffer.len(), flags | libc::MSG_DONTWAIT) }
        {
            Ok(count) if count < buffer.len() => sent = count,
            Err(Errno::AGAIN) => {}
            result => return result,
        }
    }
    send_rest(fd, buffer, flags, to, sent)
}

/// Sends the rest after `sent` bytes. Returns the total.
#[inline(never)]
fn send_rest(
    fd: RawFd,
    buffer: Buffer,
    flags: c_int,
    to: Option<&[u8]>,
    sent: usize,
) -> Result<usize> {
    send_with(fd, 1, buffer.len(), sent, flags, |offset, flags| {
        let rest = buffer.skip(offset);
        let (address, length) = to.map_or((null(), 0), |to| (to.as_ptr().cast(), to.len() as _));
        // SAFETY: the kernel validates the caller's buffer and address.
        unsafe { kernel::sendto(fd, rest.start(), rest.len(), flags, address, length) }
    })
}

pub(super) fn send_message(fd: RawFd, message: &libc::msghdr, flags: c_int) -> Result<usize> {
    let size = total(vectors(message).map(|vector| vector.iov_len));
    let mut vectors_left = VectorWindow::new();
    send_with(fd, message.msg_iovlen, size, 0, flags, |offset, flags| {
        if offset == 0 {
            // SAFETY: the caller's message.
            return unsafe { kernel::sendmsg(fd, message, flags) };
        }
        let nonblock = vectors_left.after(vectors(message).copied(), offset);
        let mut rest =
            libc::msghdr { msg_iov: nonblock.0, msg_iovlen: nonblock.1 as _, ..*message };
        // The control data went with the first piece.
        (rest.msg_control, rest.msg_controllen) = (null_mut(), 0);
        // SAFETY: the window points into the caller's buffers.
        unsafe { kernel::sendmsg(fd, &rest, flags) }
    })
}

/// Runs a send of `size` bytes in `pieces` vectors, from offset `sent`. `attempt(offset, flags)`
/// sends from `offset`. A blocking send on a stream sends all bytes.
fn send_with(
    fd: RawFd,
    pieces: usize,
    size: usize,
    sent: usize,
    flags: c_int,
    mut attempt: impl FnMut(usize, c_int) -> Result<usize>,
) -> Result<usize> {
    let Some((kind, slot)) = kind::socket(fd) else { return attempt(0, flags) };
    if (flags & libc::MSG_DONTWAIT) != 0 {
        return attempt(0, flags);
    }
    // Other flags can cause short counts.
    let is_plain = (flags & !(libc::MSG_NOSIGNAL | libc::MSG_MORE)) == 0;
    let kind = if is_plain { kind } else { Kind::Socket };
    send_on_socket(fd, kind, slot, pieces, size, sent, |sent, try_flags| {
        attempt(sent, flags | try_flags)
    })
}

/// As [`send_with`], for a socket of known kind.
pub(super) fn send_on_socket(
    fd: RawFd,
    kind: Kind,
    slot: &Slot,
    pieces: usize,
    size: usize,
    sent: usize,
    mut attempt: impl FnMut(usize, c_int) -> Result<usize>,
) -> Result<usize> {
    if matches!(kind, Kind::Datagram | Kind::EndedDatagram) {
        return send_datagram(fd, slot, attempt);
    }
    // If an attempt cannot offer all vectors, a short count does not prove a full buffer.
    let kind = if pieces > VectorWindow::PIECES { Kind::Socket } else { kind };
    send_all(fd, kind, slot, size, sent, |sent| {
        if sent == 0 {
            return attempt(0, libc::MSG_DONTWAIT);
        }
        // A send that has made progress reports no error and raises no SIGPIPE. The error must stay
        // pending for the next call, or a reset would look like an orderly close.
        if has_error(fd) {
            return Err(Errno(libc::EPIPE));
        }
        attempt(sent, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
    })
}

/// A writable Unix datagram socket may still wait for the receiver's queue. The kernel reports no
/// event for that unless the two are connected, so retry with backoff.
fn send_datagram(
    fd: RawFd,
    slot: &Slot,
    mut attempt: impl FnMut(usize, c_int) -> Result<usize>,
) -> Result<usize> {
    let mut deadline = None;
    let mut backoff = Backoff::up_to(Duration::from_millis(10));
    let result = retry(fd, slot, Direction::Write, || {
        loop {
            match attempt(0, libc::MSG_DONTWAIT) {
                Err(Errno::AGAIN) if is_ready(fd, Direction::Write) && !is_nonblocking(fd)? => {}
                Err(Errno::AGAIN) => return Err(Errno::AGAIN),
                result => return Ok(result),
            }
            let deadline = *deadline.get_or_insert_with(|| {
                timeout(fd, Direction::Write).map(|timeout| Instant::now() + timeout)
            });
            // Every caller runs in a fiber.
            let paused = with_current(|current| {
                current.map_or(Err(Errno::AGAIN), |current| backoff.sleep(current, deadline))
            });
            if let Err(errno) = paused {
                return Ok(Err(errno));
            }
        }
    });
    result.and_then(|result| result)
}

/// Calls `attempt(offset)`, from offset `sent`, until `size` bytes are sent.
pub(super) fn send_all(
    fd: RawFd,
    kind: Kind,
    slot: &Slot,
    size: usize,
    mut sent: usize,
    mut attempt: impl FnMut(usize) -> Result<usize>,
) -> Result<usize> {
    let mut waiting = Waiting::new(fd, slot, Direction::Write);
    loop {
        let seen_edges = slot.edges(Direction::Write);
        match attempt(sent) {
            Ok(count) => {
                sent += count;
                if sent >= size {
                    return Ok(sent);
                }
                // A short TCP send means a full buffer, so an edge follows. Other kinds retry.
                if !kind::short_count_is_conclusive(kind) {
                    continue;
                }
            }
            Err(Errno::AGAIN) => {}
            // Like the kernel, return the count and leave the error to the next call.
            Err(_) if sent > 0 => return Ok(sent),
            Err(errno) => return Err(errno),
        }
        match waiting.wait(slot, seen_edges) {
            Ok(()) => {}
            Err(_) if sent > 0 => return Ok(sent),
            Err(errno) => return Err(errno),
        }
    }
}

fn is_stream(fd: RawFd) -> bool {
    kind::option(fd, libc::SO_TYPE) == Ok(libc::SOCK_STREAM)
}

fn is_tcp(fd: RawFd) -> bool {
    kind::option(fd, libc::SO_PROTOCOL) == Ok(libc::IPPROTO_TCP)
}

/// Saturates, because the kernel rejects oversized totals.
pub(super) fn total(lengths: impl Iterator<Item = usize>) -> usize {
    lengths.fold(0, usize::saturating_add)
}

fn vectors(message: &libc::msghdr) -> impl Iterator<Item = &libc::iovec> {
    // The kernel rejects any other message.
    let is_valid = !message.msg_iov.is_null() && message.msg_iovlen <= VECTORS_MAX;
    let count = if is_valid { message.msg_iovlen } else { 0 };
    // SAFETY: by the contract of the C calls, `msg_iov` points to `msg_iovlen` vectors; none if
    // null.
    (0..count).map(|index| unsafe { &*message.msg_iov.add(index) })
}

/// The next few vectors after an offset. Neither allocates nor changes the caller's vectors.
pub(super) struct VectorWindow([libc::iovec; Self::PIECES]);

impl VectorWindow {
    const PIECES: usize = 32;

    pub(super) fn new() -> Self {
        Self([libc::iovec { iov_base: null_mut(), iov_len: 0 }; Self::PIECES])
    }

    pub(super) fn after(
        &mut self,
        vectors: impl Iterator<Item = libc::iovec>,
        mut offset: usize,
    ) -> (*mut libc::iovec, usize) {
        let mut count = 0;
        for vector in vectors {
            if offset >= vector.iov_len {
                offset -= vector.iov_len;
                continue;
            }
            let Some(slot) = self.0.get_mut(count) else { break };
            slot.iov_base = vector.iov_base.wrapping_byte_add(offset);
            slot.iov_len = vector.iov_len - offset;
            offset = 0;
            count += 1;
        }
        (self.0.as_mut_ptr(), count)
    }
}
