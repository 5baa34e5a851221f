//! A descriptor's kind, which selects how to call it without blocking. The descriptor table caches
//! it until the descriptor is closed or its number is reused.

use crate::errno::{Errno, Result, check_int};
use crate::real;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicBool, Ordering};
use squall_iomanager::descriptor::{self, Slot};
use std::os::fd::RawFd;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// Tried with `MSG_DONTWAIT`.
    Socket = 1,
    /// A short read or write proves that the socket is drained or full. That is false for Unix
    /// sockets, whose reads also stop at a passed descriptor or a change of sender.
    Tcp = 2,
    /// A pipe or device: tried with `RWF_NOWAIT`.
    NoWait = 3,
    /// A pollable file without `RWF_NOWAIT`, such as a terminal: polled, then called.
    PollFirst = 4,
    /// Called unchanged: a file without a disk, as in /proc.
    Direct = 5,
    Datagram = 6,
    /// A datagram socket after SHUT_RD: a blocking receive returns 0, a non-blocking one EAGAIN.
    EndedDatagram = 7,
    /// A stream socket with a low-water mark (SO_RCVLOWAT): a receive waits for that much.
    LowWater = 8,
    /// An anonymous inode, such as an eventfd: as `NoWait`, but a write may block when writable.
    Anonymous = 9,
    File = 10,
    /// Opened with O_SYNC or O_DSYNC.
    SyncedFile = 11,
    /// Opened with O_DIRECT.
    UncachedFile = 12,
}

impl Kind {
    fn of_file(flags: c_int) -> Self {
        match flags {
            _ if (flags & libc::O_DIRECT) != 0 => Kind::UncachedFile,
            _ if (flags & (libc::O_SYNC | libc::O_DSYNC)) != 0 => Kind::SyncedFile,
            _ => Kind::File,
        }
    }

    fn is_file(self) -> bool {
        matches!(self, Kind::File | Kind::SyncedFile | Kind::UncachedFile)
    }

    pub(crate) fn is_socket(self) -> bool {
        matches!(
            self,
            Kind::Socket | Kind::Tcp | Kind::Datagram | Kind::EndedDatagram | Kind::LowWater
        )
    }
}

/// Returns the kind and the slot to wait in, or `None` if the descriptor is not polled.
#[inline]
pub(crate) fn pollable(fd: RawFd) -> Option<(Kind, &'static Slot)> {
    let (kind, slot) = look_up(fd)?;
    (kind != Kind::Direct && !kind.is_file()).then_some((kind, slot))
}

/// Returns the kind and slot of a regular file or block device.
#[inline]
pub(crate) fn file(fd: RawFd) -> Option<(Kind, &'static Slot)> {
    look_up(fd).filter(|(kind, _)| kind.is_file())
}

/// The error of a call that was made for the wrong kind: the descriptor was closed and its number
/// reused, both without passing a hook. The kernel gives it for a former socket.
pub(super) const STALE: Errno = Errno::NOTSOCK;

/// Asks the kernel, before a call waits as for a file.
pub(super) fn is_still_file(fd: RawFd) -> bool {
    status(fd).is_some_and(|it| matches!(it.st_mode & libc::S_IFMT, libc::S_IFREG | libc::S_IFBLK))
}

/// Records a regular file that was just opened, which saves classifying it.
pub(super) fn set_file(fd: RawFd, flags: c_int) {
    if let Some(slot) = descriptor::slot(fd) {
        slot.set_note(Kind::of_file(flags) as u8);
    }
}

/// Call after `F_SETFL`, which can change O_DIRECT.
pub(super) fn flags_changed(fd: RawFd) {
    if descriptor::known_slot(fd).and_then(of).is_some_and(Kind::is_file) {
        changed(fd);
    }
}

/// Returns the kind and slot of any open descriptor but a directory.
#[inline(always)]
pub(super) fn look_up(fd: RawFd) -> Option<(Kind, &'static Slot)> {
    let slot = descriptor::slot(fd)?;
    let kind = match of(slot) {
        Some(kind) => kind,
        None => classify(fd).inspect(|kind| slot.set_note(*kind as u8))?,
    };
    Some((kind, slot))
}

/// Returns the cached kind.
#[inline]
pub(crate) fn of(slot: &Slot) -> Option<Kind> {
    Some(match slot.note() {
        1 => Kind::Socket,
        2 => Kind::Tcp,
        3 => Kind::NoWait,
        4 => Kind::PollFirst,
        5 => Kind::Direct,
        6 => Kind::Datagram,
        7 => Kind::EndedDatagram,
        8 => Kind::LowWater,
        9 => Kind::Anonymous,
        10 => Kind::File,
        11 => Kind::SyncedFile,
        12 => Kind::UncachedFile,
        _ => return None,
    })
}

#[inline]
pub(crate) fn socket(fd: RawFd) -> Option<(Kind, &'static Slot)> {
    let look = || pollable(fd).filter(|(kind, _)| kind.is_socket());
    // The cached kind may be that of a file that was closed without a hook.
    look().or_else(|| {
        changed(fd);
        look()
    })
}

pub(crate) fn set_direct(fd: RawFd) {
    if let Some(slot) = descriptor::slot(fd) {
        slot.set_note(Kind::Direct as u8);
    }
}

/// Invalidates the cached kind.
pub(crate) fn changed(fd: RawFd) {
    if let Some(slot) = descriptor::known_slot(fd) {
        slot.set_note(0);
    }
}

pub(crate) fn reading_ended(fd: RawFd) {
    if option(fd, libc::SO_TYPE) == Ok(libc::SOCK_DGRAM)
        && let Some(slot) = descriptor::slot(fd)
    {
        slot.set_note(Kind::EndedDatagram as u8);
    }
}

/// Stops trusting short counts on all sockets: others may share or inherit the option that was set.
pub(crate) fn distrust_short_counts() {
    DISTRUST_SHORT_COUNTS.store(true, Ordering::Relaxed);
}

/// Whether a short count proves that the descriptor is drained or full.
#[inline]
pub(crate) fn short_count_is_conclusive(kind: Kind) -> bool {
    kind == Kind::Tcp && !DISTRUST_SHORT_COUNTS.load(Ordering::Relaxed)
}

static DISTRUST_SHORT_COUNTS: AtomicBool = AtomicBool::new(false);

/// Returns `None` for a closed descriptor. That is not cached: an unhooked call may open it.
#[cold]
fn classify(fd: RawFd) -> Option<Kind> {
    match option(fd, libc::SO_TYPE) {
        Ok(libc::SOCK_STREAM) => {
            // Data below the low-water mark causes no edge. Some families lack the option.
            return Some(match option(fd, libc::SO_RCVLOWAT) {
                Ok(mark) if mark > 1 => Kind::LowWater,
                _ if option(fd, libc::SO_PROTOCOL) == Ok(libc::IPPROTO_TCP) => Kind::Tcp,
                _ => Kind::Socket,
            });
        }
        Ok(libc::SOCK_DGRAM) => return Some(Kind::Datagram),
        Err(Errno::NOTSOCK) => {}
        Err(Errno::BADF) => return None,
        Ok(_) | Err(_) => return Some(Kind::Socket),
    }
    Some(match status(fd)?.st_mode & libc::S_IFMT {
        // Not cached, because `closedir` has no hook.
        libc::S_IFDIR => return None,
        libc::S_IFREG | libc::S_IFBLK => {
            super::disk::position::judge_origin(fd);
            // SAFETY: F_GETFL takes no argument.
            Kind::of_file(unsafe { real::fcntl(fd, libc::F_GETFL, 0) }.max(0))
        }
        0 => Kind::Anonymous,
        _ => Kind::NoWait,
    })
}

/// Reads an integer option of the level SOL_SOCKET.
pub(super) fn option(fd: RawFd, option: c_int) -> Result<c_int> {
    // SAFETY: any bytes are a valid int.
    unsafe { typed_option(fd, option) }
}

/// # Safety
/// Any bytes are a valid `T`.
pub(super) unsafe fn typed_option<T>(fd: RawFd, option: c_int) -> Result<T> {
    let mut value = MaybeUninit::<T>::zeroed();
    let (start, mut length) = (value.as_mut_ptr().cast(), size_of::<T>() as libc::socklen_t);
    // SAFETY: the kernel writes at most `length` bytes, which are valid by the contract.
    unsafe {
        check_int(real::getsockopt(fd, libc::SOL_SOCKET, option, start, &mut length))?;
        Ok(value.assume_init())
    }
}

pub(super) fn status(fd: RawFd) -> Option<libc::stat> {
    let mut status = MaybeUninit::uninit();
    // SAFETY: `fstat` fills the struct if it succeeds.
    unsafe { (libc::fstat(fd, status.as_mut_ptr()) == 0).then(|| status.assume_init()) }
}
