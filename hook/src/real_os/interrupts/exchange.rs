//! Resets a client's connection before an interrupted request can give a later one its reply.
//!
//! Many clients keep a connection after any error but its end, and return it to their pool. The
//! hooks know no protocol, but they see this sequence on a stream that the process has connected:
//!
//! 1. A fiber sends, and under the same deadline or token a receive is interrupted.
//! 2. Something is sent before a receive has taken any data. That may be a farewell, so it passes.
//! 3. A receive would now take the first request's reply. It fails with ECONNRESET instead.
//!
//! After an interrupted send, the next send would continue the first request, and fails likewise.
//! A caller that repeats its receive is not affected, nor one whose deadline covers only a receive.
//! The interrupted fiber may also continue the dialogue in a shield, unless a reply has arrived.
//! Plain threads take part too, because a pool may give them the connection.

use super::address_bytes;
use crate::kernel;
use crate::real_os::kind;
use crate::real_os::wait::is_nonblocking;
use core::mem::ManuallyDrop;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use squall_fiber::Current;
use std::net::TcpStream;
use std::os::fd::{FromRawFd, RawFd};

/// By descriptor. Only the pages of descriptors with an entry take memory. The program orders its
/// uses of one connection, so accesses are relaxed.
static TABLE: [AtomicU32; 1 << 20] = [const { AtomicU32::new(0) }; 1 << 20];
/// By descriptor: the [stamp](Current::stamp) of a client's last send, or 0.
static SENDS: [AtomicU64; 1 << 20] = [const { AtomicU64::new(0) }; 1 << 20];

/// Flags, and above them the number of the descriptor's latest duplicate plus 1.
#[derive(Clone, Copy)]
pub(super) struct Entry(&'static AtomicU32);

impl Entry {
    /// After step 1.
    pub(super) const REPLY_IS_DUE: u32 = 1;
    /// After step 2.
    const REPLY_IS_STALE: u32 = 1 << 1;
    pub(super) const REQUEST_IS_CUT: u32 = 1 << 2;
    /// See `event_loop.rs`. The next call clears it.
    const IS_ANNOUNCED: u32 = 1 << 3;
    const NEEDS_ATTENTION: u32 = (1 << 4) - 1;
    /// A server's connection, where input precedes output.
    const IS_ACCEPTED: u32 = 1 << 4;
    /// [`SENDS`] has a stamp.
    const HAS_SENT: u32 = 1 << 5;
    const DUPLICATE_SHIFT: u32 = 6;

    #[inline(always)]
    fn of(fd: RawFd) -> Option<Self> {
        TABLE.get(usize::try_from(fd).ok()?).filter(|_| !cfg!(fiberize)).map(Self)
    }

    #[inline(always)]
    fn has(self, flags: u32) -> bool {
        (self.0.load(Ordering::Relaxed) & flags) != 0
    }

    /// Clears the flags, and returns whether one was set.
    fn take(self, flags: u32) -> bool {
        (self.0.fetch_and(!flags, Ordering::Relaxed) & flags) != 0
    }

    fn duplicate(self) -> Option<RawFd> {
        (self.0.load(Ordering::Relaxed) >> Self::DUPLICATE_SHIFT).checked_sub(1).map(|fd| fd as _)
    }
}

/// Yields `fd`, and its duplicate if that is still open. Clients often read through one.
fn numbers(fd: RawFd) -> impl Iterator<Item = RawFd> {
    let duplicate = |fd| Entry::of(fd)?.duplicate();
    [Some(fd), duplicate(fd).filter(|other| duplicate(*other) == Some(fd))].into_iter().flatten()
}

/// Removes and adds flags of a connection.
fn change(fd: RawFd, removed: u32, added: u32) {
    for entry in numbers(fd).filter_map(Entry::of) {
        entry.take(removed);
        entry.0.fetch_or(added, Ordering::Relaxed);
    }
}

/// Call when a descriptor is closed or opened.
#[inline]
pub(crate) fn forget(fd: RawFd) {
    // The test keeps the page untouched. A child of `vfork` has its own descriptors.
    if let Some(entry) = Entry::of(fd).filter(|entry| entry.has(u32::MAX))
        && !squall_fiber::child::is_cloned_child()
    {
        entry.0.store(0, Ordering::Relaxed);
    }
}

pub(crate) fn note_accepted(fd: RawFd) {
    Entry::of(fd).inspect(|entry| entry.0.store(Entry::IS_ACCEPTED, Ordering::Relaxed));
}

pub(crate) fn note_duplicate(fd: RawFd, duplicate: RawFd) {
    let Some((old, new)) = Entry::of(fd).zip(Entry::of(duplicate)) else { return };
    if !squall_fiber::child::is_cloned_child() {
        let flags = old.0.load(Ordering::Relaxed) & ((1 << Entry::DUPLICATE_SHIFT) - 1);
        let pairs = [(old, flags, duplicate), (new, flags & !Entry::HAS_SENT, fd)];
        for (entry, flags, other) in pairs {
            entry
                .0
                .store(flags | ((other as u32 + 1) << Entry::DUPLICATE_SHIFT), Ordering::Relaxed);
        }
    }
}

/// Returns false if the descriptor has had no call since its last announcement.
pub(super) fn announce(fd: RawFd) -> bool {
    let is_new = |entry: Entry| {
        (entry.0.fetch_or(Entry::IS_ANNOUNCED, Ordering::Relaxed) & Entry::IS_ANNOUNCED) == 0
    };
    Entry::of(fd).is_some_and(is_new)
}

/// Call after a fiber's send. Stores only what changes, because other workers use the cache line.
#[inline(always)]
pub(super) fn note_sent(current: Current<'_>, fd: RawFd) {
    // A stale connection keeps the stamp of the interrupted request.
    let is_noted = |entry: &Entry| !entry.has(Entry::IS_ACCEPTED | Entry::REPLY_IS_STALE);
    let Some(entry) = Entry::of(fd).filter(is_noted) else { return };
    let last = &SENDS[fd as usize];
    if last.load(Ordering::Relaxed) != current.stamp() {
        last.store(current.stamp(), Ordering::Relaxed);
    }
    if !entry.has(Entry::HAS_SENT) {
        entry.0.fetch_or(Entry::HAS_SENT, Ordering::Relaxed);
    }
}

fn stamps(fd: RawFd) -> impl Iterator<Item = u64> {
    let has_sent = |fd: &RawFd| Entry::of(*fd).is_some_and(|entry| entry.has(Entry::HAS_SENT));
    numbers(fd).filter(has_sent).map(|fd| SENDS[fd as usize].load(Ordering::Relaxed))
}

/// Whether the caller cleans up after its own request on this connection.
fn is_cleaning_up(fd: RawFd) -> bool {
    let is_own = |current: Current<'_>| stamps(fd).any(|it| current.is_cleaning_up_after(it));
    squall_fiber::with_current(|current| current.is_some_and(is_own))
}

fn has_input(fd: RawFd) -> bool {
    let mut bytes: libc::c_int = 0;
    let request = [fd.into(), libc::FIONREAD as _, &raw mut bytes as _, 0, 0, 0];
    // SAFETY: writes the integer, or nothing.
    unsafe { kernel::call(libc::SYS_ioctl, request) }.is_ok() && bytes > 0
}

/// Whether the fiber has sent to this connection as a client, under its deadline or token.
pub(super) fn is_request(current: Current<'_>, fd: RawFd) -> bool {
    stamps(fd).any(|stamp| current.is_recent(stamp))
        && kind::option(fd, libc::SO_TYPE) == Ok(libc::SOCK_STREAM)
        && address_bytes(fd, libc::SYS_getpeername) > Some(size_of::<libc::sa_family_t>())
}

/// Records that a call of a request was interrupted.
pub(super) fn abandon(fd: RawFd, flag: u32) {
    change(fd, 0, flag);
}

#[inline(always)]
pub(super) fn needs_attention(fd: RawFd) -> bool {
    Entry::of(fd).is_some_and(|entry| entry.has(Entry::NEEDS_ATTENTION))
}

/// Returns whether the descriptor was announced.
pub(super) fn before_receive(fd: RawFd) -> bool {
    Entry::of(fd).is_some_and(|entry| {
        let is_announced = entry.take(Entry::IS_ANNOUNCED);
        if entry.has(Entry::REPLY_IS_STALE) && !is_cleaning_up(fd) {
            reset(fd);
        }
        is_announced
    })
}

/// Call after a receive has succeeded. A pool's probe for input does not count.
pub(super) fn note_received(fd: RawFd, flags: i32) {
    if flags & libc::MSG_PEEK == 0 {
        change(fd, Entry::REPLY_IS_DUE, 0);
    }
}

/// For a call that goes to libc, whose result the hook does not see.
#[inline(always)]
pub(crate) fn before_receive_in_thread(fd: RawFd, flags: i32) {
    #[cold]
    fn attend(fd: RawFd, flags: i32) {
        before_receive(fd);
        if has_input(fd) || (flags & libc::MSG_DONTWAIT == 0 && is_nonblocking(fd) == Ok(false)) {
            note_received(fd, flags);
        }
    }
    if needs_attention(fd) {
        attend(fd, flags);
    }
}

/// Returns whether the descriptor was announced.
#[inline(always)]
pub(crate) fn before_send(fd: RawFd) -> bool {
    #[cold]
    fn attend(fd: RawFd, entry: Entry) -> bool {
        if entry.has(Entry::REQUEST_IS_CUT) && !is_cleaning_up(fd) {
            reset(fd);
        } else if entry.has(Entry::REPLY_IS_DUE) {
            // Without its stamp, not even the interrupted fiber gets the reply that has arrived.
            let stamp = if has_input(fd) { Entry::HAS_SENT } else { 0 };
            change(fd, Entry::REPLY_IS_DUE | stamp, Entry::REPLY_IS_STALE);
        }
        entry.take(Entry::IS_ANNOUNCED)
    }
    Entry::of(fd).is_some_and(|entry| entry.has(Entry::NEEDS_ATTENTION) && attend(fd, entry))
}

/// Ends the connection and discards its input, as a reset by the peer does.
fn reset(fd: RawFd) {
    change(fd, Entry::NEEDS_ATTENTION, 0);
    // SAFETY: the caller's descriptor is open, and this does not close it.
    let peer = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(fd) }).peer_addr();
    let peer = peer.map_or_else(|_| "a Unix socket".into(), |address| address.to_string());
    let (nowhere, mut discarded) = (libc::AF_UNSPEC as libc::sa_family_t, [0u8; 512]);
    let call = |number, [a, b, c]: [libc::c_long; 3]| {
        // SAFETY: each call below passes live memory with its size, or none.
        unsafe { kernel::call(number, [fd.into(), a, b, c, 0, 0]) }
    };
    if call(libc::SYS_connect, [&raw const nowhere as _, size_of_val(&nowhere) as _, 0]).is_err() {
        // A Unix socket has no reset. Its caller finds the end of the stream.
        let _ = call(libc::SYS_shutdown, [libc::SHUT_RDWR.into(), 0, 0]);
        let input = [&raw mut discarded as _, discarded.len() as _, libc::MSG_DONTWAIT.into()];
        while call(libc::SYS_recvfrom, input).is_ok_and(|bytes| bytes > 0) {}
    }
    squall_iomanager::descriptor::nudge(fd);
    squall_fiber::warning!(
        "reset the connection to {peer} on descriptor {fd}: a deadline or cancellation has \
         interrupted a request on it, and the next request would get that one's reply. Close a \
         connection after such an error"
    );
}
