//! Accepts a connection without blocking and without O_NONBLOCK, which other processes would see.
//!
//! Only io_uring has a flag for that, from Linux 6.10. Each worker's driver owns a ring of one
//! entry, on which a request ends during its submission. The ring has no descriptor, so it takes no
//! number from the program, and `closefrom` cannot close it. The `io-uring` crate lacks that mode.

use crate::reactor::ReactorDriver;
use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicU32, Ordering};
use squall_fiber::heap;
use squall_fiber::lock::Lock;
use squall_fiber::sys::raw_syscall;
use std::os::fd::RawFd;

const SETUP_NO_MMAP: u32 = 1 << 14;
const SETUP_REGISTERED_FD_ONLY: u32 = 1 << 15;
const SETUP_NO_SQARRAY: u32 = 1 << 16;
/// As old as [`ACCEPT_DONTWAIT`], which has no feature bit.
const FEAT_RECVSEND_BUNDLE: u32 = 1 << 14;
const OP_ACCEPT: u8 = 13;
const ACCEPT_DONTWAIT: u16 = 1 << 1;
const ENTER_REGISTERED_RING: c_long = 1 << 4;
const UNREGISTER_RING_FDS: u32 = 21;
const REGISTER_USE_REGISTERED_RING: u32 = 1 << 31;

/// The largest page size. One such area has the request, and a second has the queues.
const AREA_BYTES: usize = 64 << 10;
const COMPLETIONS: u32 = 2;

/// The kernel's `io_sqring_offsets` and `io_cqring_offsets`.
#[derive(Debug, Default)]
#[repr(C)]
struct Offsets {
    head: u32,
    tail: u32,
    _sizes: [u32; 3],
    /// Of the completion queue only.
    entries: u32,
    _flags: [u32; 2],
    address: u64,
}

/// `io_uring_params`.
#[derive(Debug, Default)]
#[repr(C)]
struct Parameters {
    _entries: [u32; 2],
    flags: u32,
    _polling: [u32; 2],
    features: u32,
    _reserved: [u32; 4],
    submissions: Offsets,
    completions: Offsets,
}

/// `io_uring_sqe`, with the names that its fields have for `accept`.
#[derive(Default)]
#[repr(C)]
struct Request {
    opcode: u8,
    _flags: u8,
    accept_flags: u16,
    fd: RawFd,
    length: u64,
    address: u64,
    _unused: u32,
    socket_flags: c_int,
    _rest: [u64; 4],
}

/// `io_uring_cqe`.
#[repr(C)]
struct Completion {
    _user_data: u64,
    result: i32,
    _flags: u32,
}

/// Belongs to the thread that has opened it.
#[derive(Debug)]
pub(crate) struct Acceptor {
    thread_id: c_long,
    /// Among the thread's registered rings; negative if the setup has failed.
    index: c_long,
    parameters: Parameters,
}

/// The rings of threads that have lost their workers. A thread can register only 16, and only that
/// thread can unregister one. So it uses its ring again with its next worker.
static LEFT: Lock<heap::Vec<Acceptor>> = Lock::new(heap::vec());

impl Acceptor {
    /// `None` if the kernel is too old or forbids io_uring.
    #[cold]
    pub(crate) fn for_this_thread() -> Option<Self> {
        let mut left = LEFT.lock();
        left.retain(Self::has_thread);
        let own = left.iter().position(Self::is_of_this_thread).map(|it| left.swap_remove(it));
        drop(left);
        own.or_else(Self::open)
    }

    /// Closes the ring, or keeps it for its thread if that is not the caller.
    pub(crate) fn leave(self) {
        if !self.is_of_this_thread() {
            LEFT.lock().push(self);
        }
    }

    fn open() -> Option<Self> {
        let mut parameters = Parameters {
            flags: SETUP_NO_MMAP | SETUP_REGISTERED_FD_ONLY | SETUP_NO_SQARRAY,
            ..Parameters::default()
        };
        // SAFETY: the kernel fills the parameters, and uses the new mapping until `drop`.
        let ring = unsafe {
            // A filter may kill the process for a call that the program itself never makes.
            if raw_syscall(libc::SYS_prctl, [libc::PR_GET_SECCOMP.into(), 0, 0, 0, 0, 0]) != 0 {
                return None;
            }
            let access = (libc::PROT_READ | libc::PROT_WRITE).into();
            let sharing = (libc::MAP_SHARED | libc::MAP_ANONYMOUS).into();
            let arguments = [0, 2 * AREA_BYTES as c_long, access, sharing, -1, 0];
            let memory = u64::try_from(raw_syscall(libc::SYS_mmap, arguments)).ok()?;
            parameters.submissions.address = memory;
            parameters.completions.address = memory + AREA_BYTES as u64;
            let arguments = [1, &raw mut parameters as c_long, 0, 0, 0, 0];
            let index = raw_syscall(libc::SYS_io_uring_setup, arguments);
            Self { thread_id: thread_id(), index, parameters }
        };
        (ring.index >= 0 && (ring.parameters.features & FEAT_RECVSEND_BUNDLE) != 0).then_some(ring)
    }

    fn is_of_this_thread(&self) -> bool {
        self.thread_id == thread_id()
    }

    fn has_thread(&self) -> bool {
        let arguments = [std::process::id().into(), self.thread_id, 0, 0, 0, 0];
        // SAFETY: signal 0 only checks that the thread exists.
        unsafe { raw_syscall(libc::SYS_tgkill, arguments) == 0 }
    }

    fn at<T>(&self, offset: u32) -> *mut T {
        (self.parameters.completions.address + u64::from(offset)) as *mut T
    }

    fn counter(&self, offset: u32) -> &AtomicU32 {
        // SAFETY: the kernel has given the offset, of a word in the mapping.
        unsafe { &*self.at(offset) }
    }

    /// # Safety
    /// The request's pointers are valid, and it cannot wait.
    unsafe fn run(&self, request: Request) -> Option<i32> {
        let Parameters { submissions, completions, .. } = &self.parameters;
        let (submitted, collected) =
            (self.counter(submissions.tail), self.counter(completions.head));
        // Every request has had one completion, so the two counters are equal.
        let count = submitted.load(Ordering::Relaxed);
        // SAFETY: the kernel uses the request and writes the completion only during the call.
        unsafe {
            (submissions.address as *mut Request).write(request);
            submitted.store(count.wrapping_add(1), Ordering::Release);
            let arguments = [self.index, 1, 0, ENTER_REGISTERED_RING, 0, 0];
            if raw_syscall(libc::SYS_io_uring_enter, arguments) != 1 {
                submitted.store(count, Ordering::Release);
                return None;
            }
            let first = self.at::<Completion>(completions.entries);
            let result = (*first.add((count % COMPLETIONS) as usize)).result;
            collected.store(count.wrapping_add(1), Ordering::Release);
            Some(result)
        }
    }
}

fn thread_id() -> c_long {
    // SAFETY: takes nothing and changes nothing.
    unsafe { raw_syscall(libc::SYS_gettid, [0; 6]) }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        // An `io_uring_rsrc_update`. The ring of another thread ends with that thread.
        let update = [self.index as u32, 0, 0, 0];
        let operation = (UNREGISTER_RING_FDS | REGISTER_USE_REGISTERED_RING).into();
        let memory = self.parameters.submissions.address as c_long;
        // SAFETY: the ring and the mapping are this value's. The kernel has pinned what it uses.
        unsafe {
            if self.index >= 0 && self.is_of_this_thread() {
                let arguments = [self.index, operation, &raw const update as c_long, 1, 0, 0];
                raw_syscall(libc::SYS_io_uring_register, arguments);
            }
            raw_syscall(libc::SYS_munmap, [memory, 2 * AREA_BYTES as c_long, 0, 0, 0, 0]);
        }
    }
}

/// Runs `accept4` as if the listener were non-blocking. Returns the descriptor or a negative errno,
/// or `None` without accepting if the kernel or the caller's scheduler cannot do that.
///
/// # Safety
/// As for `accept4`.
///
/// # Blocking
/// Never.
pub unsafe fn accept_now(
    fd: RawFd,
    address: *mut libc::sockaddr,
    length: *mut libc::socklen_t,
    socket_flags: c_int,
) -> Option<i32> {
    let request = Request {
        opcode: OP_ACCEPT,
        accept_flags: ACCEPT_DONTWAIT,
        fd,
        address: address as u64,
        length: length as u64,
        socket_flags,
        ..Request::default()
    };
    // SAFETY: by the contract, and the flag rules out a wait.
    ReactorDriver::with_current(|driver| unsafe { driver.acceptor()?.run(request) })?
}
