//! A worker's io_uring, for O_DIRECT reads and writes. Its driver owns it, and `hook/` calls it.
//!
//! A direct call reaches the device during submission. The kernel would pass other blocking calls
//! to its own threads, which costs more than the blocking pool. On a busy host the worker makes
//! small writes itself; `write_path.rs` decides that.
//!
//! `user_data` points to a `Call` on the waiting fiber's stack. Only the completion ends that wait.

use crate::reactor::ReactorDriver;
use crate::write_path::{BYTES_MAX, Path, PathChooser};
use core::ffi::{c_int, c_long};
use io_uring::{IoUring, opcode, types};
use squall_fiber::sys::raw_syscall;
use squall_fiber::{Current, WaitKind, Wake, Waker, heap};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

/// Calls in flight per worker, more than a disk processes. Further ones use the blocking pool.
const CALLS_MAX: u32 = 256;
/// Reads leave room for writes, which a log waits for.
const READS_MAX: u32 = 192;
/// The delay before a failed submission is retried.
const SUBMIT_PAUSE: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Write,
}

/// The arguments of `preadv` or `pwritev`.
#[derive(Clone, Copy)]
struct Transfer {
    operation: Operation,
    fd: RawFd,
    vectors: *const libc::iovec,
    count: c_int,
    offset: i64,
}

struct Call {
    operation: Operation,
    waker: Waker,
    /// Bytes transferred, or a negative errno.
    result: i32,
}

/// Created on first use.
#[derive(Default)]
pub(crate) enum Ring {
    #[default]
    Untried,
    /// The kernel lacks or forbids io_uring.
    Missing,
    Ready {
        ring: heap::Box<IoUring>,
        calls: u32,
        /// The number of `calls` that write.
        writes: u32,
        chooser: PathChooser,
    },
}

impl core::fmt::Debug for Ring {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Ring::Untried => f.write_str("Untried"),
            Ring::Missing => f.write_str("Missing"),
            Ring::Ready { calls, .. } => {
                f.debug_struct("Ready").field("calls", calls).finish_non_exhaustive()
            }
        }
    }
}

impl Ring {
    fn open(register: impl FnOnce(RawFd) -> io::Result<()>) -> io::Result<Ring> {
        // The worker collects after each poll, so it needs no interrupt. The flag needs Linux 5.19.
        let ring = IoUring::builder()
            .setup_coop_taskrun()
            .build(CALLS_MAX)
            .or_else(|_| IoUring::new(CALLS_MAX))?;
        // A seccomp filter may allow the setup, and deny each submission.
        ring.submit()?;
        register(ring.as_raw_fd())?;
        Ok(Ring::Ready {
            ring: heap::boxed(ring),
            calls: 0,
            writes: 0,
            chooser: PathChooser::new(Instant::now()),
        })
    }

    fn chooser(&mut self) -> Option<&mut PathChooser> {
        if let Ring::Ready { chooser, .. } = self { Some(chooser) } else { None }
    }

    /// Returns the path for a small write that begins now.
    fn choose(&mut self) -> Option<Path> {
        let Ring::Ready { chooser, writes, .. } = self else { return None };
        let now = Instant::now();
        if *writes > 0 {
            chooser.record_overlap(now);
        }
        Some(chooser.choose(now))
    }

    fn has_capacity(
        &mut self,
        operation: Operation,
        register: impl FnOnce(RawFd) -> io::Result<()>,
    ) -> bool {
        if let Ring::Untried = self {
            *self = Ring::open(register).unwrap_or(Ring::Missing);
        }
        let calls_max = match operation {
            Operation::Read => READS_MAX,
            Operation::Write => CALLS_MAX,
        };
        matches!(self, Ring::Ready { calls, .. } if *calls < calls_max)
    }

    /// # Safety
    /// `has_capacity` is true. `call`, the vectors and their buffers stay valid until completion.
    unsafe fn submit(&mut self, transfer: Transfer, call: *mut Call) {
        let Ring::Ready { ring, calls, writes, .. } = self else {
            unreachable!("the ring has capacity")
        };
        let Transfer { operation, fd, vectors, count, offset } = transfer;
        let (fd, count, offset) = (types::Fd(fd), count as u32, offset as u64);
        let entry = match operation {
            Operation::Read => opcode::Readv::new(fd, vectors, count).offset(offset).build(),
            Operation::Write => opcode::Writev::new(fd, vectors, count).offset(offset).build(),
        };
        let entry = entry.user_data(call as u64);
        // SAFETY: by the contract. The queue has `CALLS_MAX` entries.
        unsafe { ring.submission().push(&entry).expect("the ring has capacity") };
        *calls += 1;
        *writes += u32::from(operation == Operation::Write);
        // `collect` retries a submission that fails for lack of memory or because of a signal.
        let _ = ring.submit();
    }

    /// Wakes the fibers of completed calls. Returns a limit for the worker's next sleep.
    #[inline]
    pub(crate) fn collect(&mut self) -> Option<Duration> {
        let Ring::Ready { ring, calls: calls @ 1.., writes, .. } = self else { return None };
        let calls_before = *calls;
        for ended in ring.completion() {
            *calls -= 1;
            let call = ended.user_data() as *mut Call;
            // SAFETY: the call's fiber waits until its waker fires, which only this does.
            let waker = unsafe {
                *writes -= u32::from((*call).operation == Operation::Write);
                (*call).result = ended.result();
                (*call).waker.clone()
            };
            waker.wake(Wake::Ready);
        }
        let is_submitted = ring.submission().is_empty() || {
            let _ = ring.submit();
            ring.submission().is_empty()
        };
        match is_submitted {
            _ if *calls < calls_before => Some(Duration::ZERO),
            true => None,
            false => Some(SUBMIT_PAUSE),
        }
    }
}

/// Runs `preadv` on an O_DIRECT file. Returns the bytes read or a negative errno, or `None`
/// without reading if the ring is missing or full.
///
/// # Safety
/// `vectors` points to `count` vectors of the caller's.
///
/// # Blocking
/// Suspends the fiber. Ignores interrupts, because the disk writes to the caller's memory.
#[doc(hidden)]
pub unsafe fn read(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const libc::iovec,
    count: c_int,
    offset: i64,
) -> Option<i32> {
    let transfer = Transfer { operation: Operation::Read, fd, vectors, count, offset };
    // SAFETY: by the contract.
    unsafe { run_in_ring(current, transfer) }
}

/// Runs `pwritev` on an O_DIRECT file. Returns the bytes written or a negative errno, or `None`
/// without writing if the ring is missing or full.
///
/// # Safety
/// `vectors` points to `count` vectors of the caller's.
///
/// # Blocking
/// Suspends the fiber. Ignores interrupts, because the disk reads the caller's memory. On a busy
/// host a small write may delay the worker's other fibers, until a spare thread takes it.
pub unsafe fn write(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const libc::iovec,
    count: c_int,
    offset: i64,
) -> Option<i32> {
    let transfer = Transfer { operation: Operation::Write, fd, vectors, count, offset };
    // SAFETY: by the contract.
    unsafe {
        if count != 1 || (*vectors).iov_len > BYTES_MAX {
            return run_in_ring(current, transfer);
        }
        let path = choose_path(current);
        let began = Instant::now();
        let result = match path {
            Path::Ring => run_in_ring(current, transfer)?,
            Path::Worker => write_on_worker(current, fd, *vectors, offset),
        };
        let ended = Instant::now();
        with_ring(|_, ring| ring.chooser().map(|chooser| chooser.record(path, began, ended)));
        Some(result)
    }
}

/// May suspend the fiber.
fn choose_path(current: Current<'_>) -> Path {
    let chosen = || with_ring(|_, ring| ring.choose()).flatten();
    // The thread that has submitted a call must complete it, so that one must not block.
    let is_empty = || with_ring(|_, ring| matches!(ring, Ring::Ready { calls: 0, .. }));
    let may_block = current.may_suspend()
        && chosen() == Some(Path::Worker)
        && current.prepare_to_block_worker()
        && is_empty() == Some(true);
    if may_block { Path::Worker } else { Path::Ring }
}

/// # Safety
/// [`choose_path`] has just chosen the worker. The buffer is the caller's.
unsafe fn write_on_worker(
    current: Current<'_>,
    fd: RawFd,
    buffer: libc::iovec,
    offset: i64,
) -> i32 {
    let arguments = [fd.into(), buffer.iov_base as c_long, buffer.iov_len as c_long, offset, 0, 0];
    // SAFETY: by the contract.
    current.block_worker(|| unsafe { raw_syscall(libc::SYS_pwrite64, arguments) as i32 })
}

/// # Safety
/// The vectors are the caller's.
unsafe fn run_in_ring(current: Current<'_>, transfer: Transfer) -> Option<i32> {
    let Transfer { operation, fd, .. } = transfer;
    if !current.may_suspend() {
        return None;
    }
    let kind = match operation {
        Operation::Read => WaitKind::Readable,
        Operation::Write => WaitKind::Writable,
    };
    let wait = current.begin_wait(kind, fd as u64);
    let mut call = Call { operation, waker: wait.waker(), result: 0 };
    let address = &raw mut call;
    let is_submitted = with_ring(|driver, ring| {
        let has_capacity = ring.has_capacity(operation, |fd| driver.watch_ring(fd));
        // SAFETY: all memory outlives the wait.
        has_capacity.then(|| unsafe { ring.submit(transfer, address) }).is_some()
    });
    if is_submitted != Some(true) {
        wait.abandon();
        return None;
    }
    wait.block(None);
    // SAFETY: the call is complete. Volatile, because the address passed through the kernel.
    Some(unsafe { (&raw const (*address).result).read_volatile() })
}

/// Whether the caller's system call is for the worker's own ring, and not for one of the program.
#[doc(hidden)]
pub fn is_calling_kernel() -> bool {
    squall_fiber::with_driver(|driver| {
        let driver = driver.as_any().downcast_ref::<ReactorDriver>();
        driver.is_some_and(|driver| driver.ring().try_borrow_mut().is_err())
    }) == Some(true)
}

fn with_ring<R>(f: impl FnOnce(&ReactorDriver, &mut Ring) -> R) -> Option<R> {
    ReactorDriver::with_current(|driver| f(driver, &mut driver.ring().borrow_mut()))
}
