//! A worker's io_uring: writes that go past the page cache, without a thread for each.
//!
//! Only for files opened with O_DIRECT. Whatever else would wait, the kernel hands to threads of its own, which costs more than handing it to
//! ours; a write past the page cache goes to the disk within the call that submits it. Owned by the worker's driver; `hook/` asks.
//!
//! Who waits is found by its address: a `Call` lies on the stack of the fiber that waits for it, and that wait ends by nothing else.

use crate::reactor::ReactorDriver;
use core::ffi::c_int;
use io_uring::{IoUring, opcode, types};
use squall_fiber::{Current, WaitKind, Wake, Waker, heap, with_driver};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

/// Writes under way at once, on one worker. Further ones go to the blocking pool: no disk works on as many.
const CALLS_MAX: u32 = 64;
/// How soon a write is tried again that the kernel had no memory for.
const SUBMIT_PAUSE: Duration = Duration::from_millis(1);

/// One write, on the stack of the fiber that waits for it.
struct Call {
    waker: Waker,
    /// What the system call would have returned.
    answer: i32,
}

/// The ring, once it has been asked for.
#[derive(Default)]
pub(crate) enum Ring {
    #[default]
    Untried,
    /// The kernel has none, or forbids it.
    Missing,
    Ready {
        ring: heap::Box<IoUring>,
        calls: u32,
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
    /// Makes it, and has `register` see to it that a poll returns when a call has ended.
    fn open(register: impl FnOnce(RawFd) -> io::Result<()>) -> io::Result<Ring> {
        // The worker looks after each poll, so that it need not be interrupted in what it does; Linux 5.19 can leave that out.
        let ring = IoUring::builder()
            .setup_coop_taskrun()
            .build(CALLS_MAX)
            .or_else(|_| IoUring::new(CALLS_MAX))?;
        register(ring.as_raw_fd())?;
        Ok(Ring::Ready { ring: heap::boxed(ring), calls: 0 })
    }

    /// Whether it takes another call.
    pub(crate) fn has_room(&mut self, register: impl FnOnce(RawFd) -> io::Result<()>) -> bool {
        if let Ring::Untried = self {
            *self = Ring::open(register).unwrap_or(Ring::Missing);
        }
        matches!(self, Ring::Ready { calls, .. } if *calls < CALLS_MAX)
    }

    /// # Safety
    /// There is room. The vectors, and what they point to, stay as they are until the call has ended; so does `call`.
    unsafe fn submit(
        &mut self,
        fd: RawFd,
        vectors: *const libc::iovec,
        count: c_int,
        offset: i64,
        call: *mut Call,
    ) {
        let Ring::Ready { ring, calls } = self else { unreachable!("there is room") };
        let entry = opcode::Writev::new(types::Fd(fd), vectors, count as u32)
            .offset(offset as u64)
            .build()
            .user_data(call as u64);
        // SAFETY: by the contract; as many entries as there are calls fit.
        unsafe { ring.submission().push(&entry).expect("there is room") };
        *calls += 1;
        // What is not taken now, for lack of memory or because of a signal, is with the next look.
        let _ = ring.submit();
    }

    /// Wakes those whose calls have ended. Returns how long the worker may sleep now: not at all if there was one, and for a moment only if a
    /// call has yet to be submitted.
    #[inline]
    pub(crate) fn collect(&mut self) -> Option<Duration> {
        match self {
            Ring::Ready { ring, calls } if *calls > 0 => {
                let calls_before = *calls;
                for ended in ring.completion() {
                    *calls -= 1;
                    let call = ended.user_data() as *mut Call;
                    // SAFETY: the address is that of a call whose fiber waits until its waker fires, which only this does.
                    let waker = unsafe {
                        (*call).answer = ended.result();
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
            _ => None,
        }
    }
}

/// `pwritev` to a file that was opened with O_DIRECT. `None`, and nothing done, where there is no io_uring, or too much to do for it. A
/// negative answer is an error's number.
///
/// # Safety
/// `vectors` points to `count` vectors of the caller's.
///
/// # Blocking
/// Suspends the fiber until the disk has answered. Nothing interrupts that, because the disk reads the caller's memory.
pub unsafe fn write(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const libc::iovec,
    count: c_int,
    offset: i64,
) -> Option<i32> {
    if !current.may_suspend()
        || !with_ring(|driver, ring| ring.has_room(|fd| driver.watch_ring(fd)))?
    {
        return None;
    }
    let wait = current.begin_wait(WaitKind::Writable, fd as u64);
    let mut call = Call { waker: wait.waker(), answer: 0 };
    let address = &raw mut call;
    // SAFETY: there was room, and no other fiber ran since; what is pointed to lives here or is the caller's, who waits.
    let submitted =
        with_ring(|_, ring| unsafe { ring.submit(fd, vectors, count, offset, address) });
    submitted.expect("the fiber is still where its ring is");
    wait.block(None);
    // SAFETY: the call has ended. Volatile, because it was written by way of an address that the compiler has lost sight of.
    Some(unsafe { (&raw const (*address).answer).read_volatile() })
}

fn with_ring<R>(f: impl FnOnce(&ReactorDriver, &mut Ring) -> R) -> Option<R> {
    with_driver(|driver| {
        let driver = driver.as_any().downcast_ref::<ReactorDriver>()?;
        Some(f(driver, &mut driver.ring().borrow_mut()))
    })?
}
