//! The `Os` seam: a fiber's blocking calls pass through here, to the real or a simulated system.
//!
//! A hook in a fiber calls the [`Os`] of the fiber's scheduler: [`RealOs`], unless the scheduler
//! has an [`OsExtension`]. Each implementation defines its own descriptors.
//!
//! Futexes involve only memory, so every implementation shares `futex/`.

use crate::errno::Result;
use crate::real;
use crate::real_os::RealOs;
use crate::world::World;
use core::ffi::{c_int, c_ulong};
use core::mem::MaybeUninit;
use squall_fiber::{Current, with_current};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// Memory that a call fills. Has the layout of `iovec`.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct BufferMut(libc::iovec);

/// Memory that a call reads. Has the layout of `iovec`.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct Buffer(libc::iovec);

impl BufferMut {
    /// Wraps a C buffer.
    ///
    /// # Safety
    /// The caller may write the memory for as long as the value is used.
    pub unsafe fn new(start: *mut core::ffi::c_void, length: usize) -> Self {
        Self(libc::iovec { iov_base: start, iov_len: length })
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.0.iov_len
    }

    /// Returns whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// May be null or invalid: pass it only to the kernel.
    pub(crate) fn start(&self) -> *mut core::ffi::c_void {
        self.0.iov_base
    }

    /// Borrows the memory, which may be uninitialised.
    pub fn as_mut_slice(&mut self) -> &mut [MaybeUninit<u8>] {
        if self.is_empty() {
            return &mut [];
        }
        // SAFETY: by the contract of `new`, and not null, since it has bytes.
        unsafe { core::slice::from_raw_parts_mut(self.0.iov_base.cast(), self.0.iov_len) }
    }
}

impl Buffer {
    /// Wraps a C buffer.
    ///
    /// # Safety
    /// The memory is readable for as long as the value is used.
    pub unsafe fn new(start: *const core::ffi::c_void, length: usize) -> Self {
        Self(libc::iovec { iov_base: start.cast_mut(), iov_len: length })
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.0.iov_len
    }

    /// Returns whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// May be null or invalid: pass it only to the kernel.
    pub(crate) fn start(&self) -> *const core::ffi::c_void {
        self.0.iov_base
    }

    /// Borrows the memory.
    pub fn as_slice(&self) -> &[u8] {
        if self.is_empty() {
            return &[];
        }
        // SAFETY: by the contract of `new`, and not null, since it has bytes.
        unsafe { core::slice::from_raw_parts(self.0.iov_base.cast(), self.0.iov_len) }
    }

    pub(crate) fn skip(self, count: usize) -> Self {
        let count = count.min(self.len());
        Self(libc::iovec {
            iov_base: self.0.iov_base.wrapping_byte_add(count),
            iov_len: self.0.iov_len - count,
        })
    }
}

impl core::fmt::Debug for BufferMut {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "BufferMut({} bytes)", self.len())
    }
}

impl core::fmt::Debug for Buffer {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Buffer({} bytes)", self.len())
    }
}

/// The output arguments for a socket address.
#[derive(Debug)]
pub struct AddressMut {
    pub(crate) address: *mut libc::sockaddr,
    pub(crate) length: *mut libc::socklen_t,
}

impl AddressMut {
    /// Returns the same arguments, for another attempt at the call.
    #[inline(always)]
    pub(crate) fn again(&self) -> Self {
        Self { address: self.address, length: self.length }
    }

    /// Wraps the C arguments. Either pointer may be null.
    ///
    /// # Safety
    /// `address` has `*length` writable bytes for as long as the value is used.
    pub unsafe fn new(address: *mut libc::sockaddr, length: *mut libc::socklen_t) -> Self {
        Self { address, length }
    }

    /// Stores an address as the kernel does: truncates it to fit, and reports its full length.
    pub fn set(&mut self, bytes: &[u8]) {
        if self.address.is_null() || self.length.is_null() {
            return;
        }
        // SAFETY: by the contract of `new`.
        unsafe {
            let capacity = *self.length as usize;
            core::ptr::copy_nonoverlapping(
                bytes.as_ptr(),
                self.address.cast::<u8>(),
                capacity.min(bytes.len()),
            );
            *self.length = bytes.len() as libc::socklen_t;
        }
    }
}

/// One descriptor of a `poll`.
pub type PollEntry = libc::pollfd;

/// The operating-system calls that can make a fiber wait. Each follows its manual page and the
/// descriptor's O_NONBLOCK, SO_RCVTIMEO and SO_SNDTIMEO.
///
/// # Blocking
/// Every method may suspend the fiber. Only disk access behind the page cache blocks the thread.
pub trait Os: Send + Sync {
    /// Sleeps until `deadline`, or for ever.
    fn sleep_until(&self, current: Current<'_>, deadline: Option<Instant>);
    /// `connect`.
    fn connect(&self, current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()>;
    /// `accept4`.
    fn accept(
        &self,
        current: Current<'_>,
        fd: RawFd,
        peer: AddressMut,
        flags: i32,
    ) -> Result<RawFd>;
    /// `recv`, `recvfrom`.
    fn receive(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: BufferMut,
        flags: i32,
        from: Option<AddressMut>,
    ) -> Result<usize>;
    /// `send`, `sendto`; `to` is the address if there is one.
    fn send(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: Buffer,
        flags: i32,
        to: Option<&[u8]>,
    ) -> Result<usize>;
    /// `recvmsg`.
    fn receive_message(
        &self,
        current: Current<'_>,
        fd: RawFd,
        message: &mut libc::msghdr,
        flags: i32,
    ) -> Result<usize>;
    /// `recvmmsg`. Waits for all messages, or with MSG_WAITFORONE for the first. As in Linux,
    /// `timeout` is only checked after each message and does not end a wait.
    fn receive_messages(
        &self,
        current: Current<'_>,
        fd: RawFd,
        messages: &mut [libc::mmsghdr],
        flags: i32,
        timeout: Option<Duration>,
    ) -> Result<usize> {
        let limit = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut each = flags & !libc::MSG_WAITFORONE;
        let mut received = 0;
        for message in messages {
            match self.receive_message(current, fd, &mut message.msg_hdr, each) {
                Ok(size) => message.msg_len = size as u32,
                // The next call reports the error.
                Err(_) if received > 0 => break,
                Err(errno) => return Err(errno),
            }
            received += 1;
            if limit.is_some_and(|limit| limit <= Instant::now()) {
                break;
            }
            if (flags & libc::MSG_WAITFORONE) != 0 {
                each |= libc::MSG_DONTWAIT;
            }
        }
        Ok(received)
    }
    /// `sendmsg`.
    fn send_message(
        &self,
        current: Current<'_>,
        fd: RawFd,
        message: &libc::msghdr,
        flags: i32,
    ) -> Result<usize>;
    /// `read`, `readv`.
    fn read(&self, current: Current<'_>, fd: RawFd, buffers: &mut [BufferMut]) -> Result<usize>;
    /// `write`, `writev`.
    fn write(&self, current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize>;
    /// `poll`; no timeout means for ever.
    fn poll(
        &self,
        current: Current<'_>,
        entries: &mut [PollEntry],
        timeout: Option<Duration>,
    ) -> Result<usize>;
    /// `epoll_wait`; no timeout means for ever.
    fn wait_events(
        &self,
        current: Current<'_>,
        epoll: RawFd,
        events: &mut [MaybeUninit<libc::epoll_event>],
        timeout: Option<Duration>,
    ) -> Result<usize>;
    /// `sendfile`. Reads at `offset` and advances it, or else uses the file position.
    fn send_file(
        &self,
        current: Current<'_>,
        out: RawFd,
        input: RawFd,
        offset: Option<&mut i64>,
        count: usize,
    ) -> Result<usize>;
    /// `fcntl`.
    fn control(
        &self,
        current: Current<'_>,
        fd: RawFd,
        command: c_int,
        argument: c_ulong,
    ) -> Result<c_int>;
    /// `close`.
    fn close(&self, current: Current<'_>, fd: RawFd) -> Result<()>;
    /// `fsync`, or `fdatasync` if `data_only`.
    fn sync_file(&self, current: Current<'_>, fd: RawFd, data_only: bool) -> Result<()>;

    /// Returns the calls that never wait, if this system implements them too, as a simulation does.
    fn world(&self) -> Option<&dyn World> {
        None
    }

    /// Converts a futex wait's deadline to the scheduler's clock, if the driver does not.
    fn deadline(&self, current: Current<'_>, deadline: Instant) -> Instant {
        let _ = current;
        deadline
    }
}

/// A scheduler extension that gives the scheduler's fibers another operating system.
///
/// ```
/// # fn attach(os: &'static dyn squall_hook::Os) {
/// let extension = &*Box::leak(Box::new(squall_hook::OsExtension(os)));
/// let manager = squall_iomanager::IoManager::with_extension(1, true, Some(extension)).unwrap();
/// # }
/// ```
pub struct OsExtension(pub &'static dyn Os);

impl core::fmt::Debug for OsExtension {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("OsExtension")
    }
}

/// Evaluates the first closure in a fiber, with the fiber and its `Os`, and the second elsewhere.
///
/// A function would build the closures before the test, which costs a stack frame and a store per
/// argument. For the same reason the fiber path is out of line and needs `Copy` arguments.
macro_rules! in_fiber_or {
    (|$current:tt, $os:tt| $fiber:expr, || $plain:expr $(,)?) => {
        if $crate::os::takes_fiber_path() {
            $crate::os::in_fiber_or_bypass(move |$current, $os| $fiber, move || $plain)
        } else {
            $plain
        }
    };
}
pub(crate) use in_fiber_or;

/// Under fiberize a fiber on a thread of its own takes the path of threads, whose frames own
/// nothing: `pthread_cancel` unwinds through them.
#[inline(always)]
pub(crate) fn takes_fiber_path() -> bool {
    if cfg!(fiberize) {
        with_current(|current| current.is_some_and(Current::can_free_worker))
    } else {
        squall_fiber::in_fiber()
    }
}

#[inline(never)]
pub(crate) fn in_fiber_or_bypass<R: PartialOrd + Default>(
    fiber: impl FnOnce(Current<'_>, &dyn Os) -> R,
    plain: impl FnOnce() -> R,
) -> R {
    in_fiber(fiber).unwrap_or_else(plain)
}

/// Calls `f` with the running fiber and its `Os`. Returns `None` if no fiber can suspend here.
#[inline(always)]
pub(crate) fn in_fiber<R>(f: impl FnOnce(Current<'_>, &dyn Os) -> R) -> Option<R>
where
    R: PartialOrd + Default,
{
    with_current(|current| {
        let current = current?;
        if !current.can_free_worker() && !squall_fiber::loan::give_back(current) {
            current.count_hook_bypass();
            return None;
        }
        current.count_hook_hit();
        // A successful call must not leave the EAGAIN of an attempt in errno: programs clear errno,
        // make several calls, and check it once. A fiber without its own errno never migrates.
        let errno = real::errno_place();
        // SAFETY: valid for as long as the fiber runs.
        let before = unsafe { *errno };
        let result = match current.extension() {
            None => f(current, &RealOs),
            Some(extension) => f(current, enter_extension(current, extension)),
        };
        if result >= R::default() {
            // SAFETY: as above.
            unsafe { *errno = before };
        }
        Some(result)
    })
}

/// Returns the `Os` of a fiber that has an extension. A simulation may run other fibers first.
#[cold]
#[inline(never)]
fn enter_extension(
    current: Current<'_>,
    extension: &'static (dyn core::any::Any + Send + Sync),
) -> &'static dyn Os {
    let Some(&OsExtension(os)) = extension.downcast_ref() else { return &RealOs };
    if let Some(world) = os.world() {
        world.preempt(current);
    }
    os
}
