//! The real `Os`: tries a call without blocking, and waits in the reactor if it would block.
//!
//! The kernel is the only record of a descriptor's settings. Sockets are tried with `MSG_DONTWAIT`,
//! pipes with `RWF_NOWAIT`. Neither touches O_NONBLOCK, which duplicates and other processes share.
//! Only a call that would block reads O_NONBLOCK, SO_RCVTIMEO and SO_SNDTIMEO. `wait.rs` caches the
//! result until a setting changes.
//!
//! `accept`, `connect` and `sendfile` have no such flag: see [`accept`] and [`nonblock`].

pub(crate) mod accept;
pub(crate) mod child;
mod connect;
pub(crate) mod control;
pub(crate) mod disk;
mod file;
pub(crate) mod interrupts;
pub(crate) mod kind;
pub(crate) mod linger;
pub(crate) mod locks;
pub(crate) mod names;
pub(crate) mod nonblock;
mod poll;
pub(crate) mod pool;
mod reopen;
pub(crate) mod sigmask;
mod socket;
pub(crate) mod splice;
mod standard;
pub(crate) mod wait;

use crate::errno::{Result, check_int};
use crate::os::{AddressMut, Buffer, BufferMut, Os, PollEntry};
use crate::real;
use core::ffi::{c_int, c_ulong};
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicBool, Ordering};
use interrupts::{admit_input, exchange};
use squall_fiber::{Current, Lane, WaitKind, run_blocking};
use squall_iomanager::descriptor::{self, Slot};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// The operating system that the process runs on.
#[derive(Debug, Clone, Copy)]
pub struct RealOs;

fn concatenate(buffers: &[Buffer]) -> Vec<u8> {
    buffers.iter().flat_map(Buffer::as_slice).copied().collect()
}

impl Os for RealOs {
    fn sleep_until(&self, current: Current<'_>, deadline: Option<Instant>) {
        current.begin_interruptible_wait(WaitKind::Sleep, 0).block_interruptible(deadline);
    }

    fn connect(&self, current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()> {
        current.spend_budget();
        connect::connect(current, fd, address)
    }

    fn accept(
        &self,
        current: Current<'_>,
        fd: RawFd,
        peer: AddressMut,
        flags: i32,
    ) -> Result<RawFd> {
        interrupts::receive(current, (fd, 0), || accept::accept(current, fd, peer.again(), flags))
    }

    // Inlined, like `send`: the processor mispredicts returns soon after a system call.
    #[inline(always)]
    fn receive(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: BufferMut,
        flags: i32,
        from: Option<AddressMut>,
    ) -> Result<usize> {
        interrupts::receive(
            current,
            (fd, flags),
            #[inline(always)]
            move || socket::receive(fd, buffer, flags, from.as_ref().map(AddressMut::again)),
        )
    }

    #[inline(always)]
    fn send(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: Buffer,
        flags: i32,
        to: Option<&[u8]>,
    ) -> Result<usize> {
        interrupts::send(
            current,
            fd,
            #[inline(always)]
            || socket::send(fd, buffer, flags, to),
        )
    }

    fn receive_message(
        &self,
        current: Current<'_>,
        fd: RawFd,
        message: &mut libc::msghdr,
        flags: i32,
    ) -> Result<usize> {
        interrupts::receive(current, (fd, flags), || socket::receive_message(fd, message, flags))
    }

    fn receive_messages(
        &self,
        current: Current<'_>,
        fd: RawFd,
        messages: &mut [libc::mmsghdr],
        flags: i32,
        timeout: Option<Duration>,
    ) -> Result<usize> {
        interrupts::receive(current, (fd, flags), || {
            socket::receive_messages(fd, messages, flags, timeout)
        })
    }

    fn send_message(
        &self,
        current: Current<'_>,
        fd: RawFd,
        message: &libc::msghdr,
        flags: i32,
    ) -> Result<usize> {
        interrupts::send(current, fd, || socket::send_message(fd, message, flags))
    }

    fn read(&self, current: Current<'_>, fd: RawFd, buffers: &mut [BufferMut]) -> Result<usize> {
        interrupts::receive(current, (fd, 0), || file::read(current, fd, buffers))
    }

    fn write(&self, current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
        if matches!(fd, libc::STDOUT_FILENO | libc::STDERR_FILENO) {
            let captured = current.capture_output(fd, &mut || concatenate(buffers));
            return captured.map_or_else(|| standard::write(current, fd, buffers), Ok);
        }
        interrupts::send(current, fd, || file::write(current, fd, buffers))
    }

    fn poll(
        &self,
        current: Current<'_>,
        entries: &mut [PollEntry],
        timeout: Option<Duration>,
    ) -> Result<usize> {
        interrupts::poll(current, entries, timeout)
    }

    fn wait_events(
        &self,
        current: Current<'_>,
        epoll: RawFd,
        events: &mut [MaybeUninit<libc::epoll_event>],
        timeout: Option<Duration>,
    ) -> Result<usize> {
        current.spend_budget();
        interrupts::wait_events(current, epoll, events, timeout)
    }

    fn send_file(
        &self,
        current: Current<'_>,
        out: RawFd,
        input: RawFd,
        offset: Option<&mut i64>,
        count: usize,
    ) -> Result<usize> {
        admit_input(current, input)?;
        interrupts::send(current, out, || file::send_file(current, out, input, offset, count))
    }

    fn control(
        &self,
        current: Current<'_>,
        fd: RawFd,
        command: c_int,
        argument: c_ulong,
    ) -> Result<c_int> {
        let call = |command| control::control(fd, command, argument);
        let trying = match command {
            libc::F_SETLKW => libc::F_SETLK,
            libc::F_OFD_SETLKW => libc::F_OFD_SETLK,
            _ => return call(command),
        };
        // SAFETY: one system call. The argument is the caller's, which waits.
        unsafe { locks::acquire(current, [trying, command], &call) }
    }

    fn close(&self, _: Current<'_>, fd: RawFd) -> Result<()> {
        if linger::may_wait(fd) { run_blocking(|| close(fd)) } else { close(fd) }
    }

    fn sync_file(&self, _: Current<'_>, fd: RawFd, data_only: bool) -> Result<()> {
        // SAFETY: no memory is involved.
        unsafe {
            pool::on_pool(Lane::Disk, || {
                check_int(if data_only { real::fdatasync(fd) } else { real::fsync(fd) }).map(drop)
            })
        }
    }
}

/// Clears what the hooks know about a descriptor's number, and wakes its waiters.
#[inline]
pub(crate) fn forget(fd: RawFd) {
    exchange::forget(fd);
    descriptor::forget(fd);
}

/// Closes from a fiber or a thread. Wakes the waiters before the number can be reused.
pub(crate) fn close(fd: RawFd) -> Result<()> {
    forget(fd);
    // SAFETY: no memory is involved.
    check_int(unsafe { real::close(fd) }).map(drop)
}

/// Marks the numbers that were shared before their slots existed. Distant numbers have one mark.
static SHARED_EARLY: [AtomicBool; 1024] = [const { AtomicBool::new(false) }; 1024];

fn early_mark(fd: RawFd) -> &'static AtomicBool {
    &SHARED_EARLY[fd as usize % SHARED_EARLY.len()]
}

/// Whether the descriptor may have a duplicate that `Slot::is_shared` has missed.
fn was_shared_early(fd: RawFd, slot: &Slot) -> bool {
    // A later generation began after the slot was created.
    slot.generation() == 0 && early_mark(fd).load(Ordering::Relaxed)
}

/// Records that `fd` was duplicated, sent or received, and so shares its open file.
pub(crate) fn note_shared(fd: RawFd) {
    match descriptor::known_slot(fd) {
        Some(slot) => slot.set_shared(),
        None => early_mark(fd).store(true, Ordering::Relaxed),
    }
}

pub(crate) fn forget_range(first: u32, last: u32) {
    descriptor::known(first, last).for_each(forget);
}

pub(crate) fn forget_both(pair: &[RawFd; 2]) {
    pair.iter().copied().for_each(forget);
}
