//! The kernel threads that each run one fiber. For `moves.rs` and sysmon.
//!
//! Only sysmon starts them, one ahead of the demand. So taking one is async-signal-safe, and a
//! carrier inherits nothing from a fiber. It blocks all signals until its fiber sets a mask.

use core::ffi::{c_int, c_void};
use core::ptr;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::Arc;

use squall_fiber::lock::Lock;
use squall_fiber::{foreign, heap, rest};

use crate::glibc::Glibc;
use crate::thread::Thread;
use crate::{memory, sys};

/// Beyond this many, a carrier ends when its fiber leaves.
const SPARES_MAX: usize = 16;

static SPARES: Lock<heap::Vec<Spare>> = Lock::new(heap::vec());
/// A futex that changes with each new spare and each failure.
static CHANGES: AtomicU32 = AtomicU32::new(0);
/// Counts the carriers that could not start, so that a waiter can give up.
static FAILURES: AtomicU32 = AtomicU32::new(0);
/// A new carrier has not yet entered `SPARES`. At most one starts at a time.
static IS_STARTING: AtomicBool = AtomicBool::new(false);

/// The names of a carrier for the kernel and for glibc.
#[derive(Clone, Copy)]
pub(crate) struct Carrier {
    pub(crate) thread_id: c_int,
    pub(crate) pthread: libc::pthread_t,
}

impl Carrier {
    pub(crate) fn of_this_thread() -> Self {
        Self { thread_id: sys::thread_id(), pthread: sys::pthread_self() }
    }
}

/// What a spare carrier does next.
enum Order {
    Carry(Arc<Thread>),
    /// Keeps its id in use until no fiber is left.
    EndAtRest,
    End,
}

struct Mailbox {
    order: Lock<Option<Order>>,
    /// A futex that changes with each order.
    changes: AtomicU32,
}

impl Mailbox {
    /// Blocks the kernel thread until there is an order.
    fn receive(&self) -> Order {
        loop {
            let changes = self.changes.load(Ordering::SeqCst);
            if let Some(order) = self.order.lock().take() {
                return order;
            }
            sys::futex_wait(&self.changes, changes);
        }
    }
}

/// A carrier that waits for a fiber.
pub(crate) struct Spare {
    carrier: Carrier,
    /// On the carrier's stack, and valid until the carrier has received an order.
    mailbox: &'static Mailbox,
}

impl Spare {
    /// Does not wait. In any case it makes sysmon start the next one.
    pub(crate) fn try_take() -> Option<Self> {
        let spare = SPARES.lock().pop();
        foreign::wake_sysmon();
        spare
    }

    /// Blocks the kernel thread until there is one. `None` if the system refuses another thread.
    pub(crate) fn take() -> Option<Self> {
        let failures = FAILURES.load(Ordering::SeqCst);
        loop {
            let changes = CHANGES.load(Ordering::SeqCst);
            let spare = Self::try_take();
            if spare.is_some() || FAILURES.load(Ordering::SeqCst) != failures || rest::is_on() {
                return spare;
            }
            sys::futex_wait(&CHANGES, changes);
        }
    }

    pub(crate) fn put_back(self) {
        SPARES.lock().push(self);
        sys::futex_notify(&CHANGES);
    }

    /// Leaves the carrier waiting until the next rest, and returns its id.
    pub(crate) fn retire(self) -> c_int {
        self.send(Order::EndAtRest).thread_id
    }

    /// The carrier runs the fiber as soon as that leaves the workers.
    pub(crate) fn assign(self, thread: Arc<Thread>) -> Carrier {
        self.send(Order::Carry(thread))
    }

    fn send(self, order: Order) -> Carrier {
        // The lock is held until after the wake-up, because the order may end the mailbox's life.
        let mut slot = self.mailbox.order.lock();
        *slot = Some(order);
        sys::futex_notify(&self.mailbox.changes);
        self.carrier
    }
}

/// Ends the spare carriers, at the start of a rest.
pub(crate) fn dismiss_spares() {
    while let Some(spare) = Spare::try_take() {
        spare.send(Order::End);
    }
    sys::futex_notify(&CHANGES);
}

/// Starts a carrier if none is spare. Returns whether one is.
pub(crate) fn replenish() -> bool {
    let has_spare = !SPARES.lock().is_empty();
    if !has_spare && !IS_STARTING.swap(true, Ordering::SeqCst) {
        let mut id = 0;
        // Not std's thread, which needs the dynamic linker's lock: a waiting fiber may hold it.
        // SAFETY: `serve` ignores its argument.
        if unsafe { libc::pthread_create(&mut id, ptr::null(), serve, ptr::null_mut()) } != 0 {
            IS_STARTING.store(false, Ordering::SeqCst);
            FAILURES.fetch_add(1, Ordering::SeqCst);
            sys::futex_notify(&CHANGES);
        }
    }
    has_spare
}

/// Whether the calling kernel thread is the parent of a process. It is then the tracer after
/// PTRACE_TRACEME, and the parent for __WNOTHREAD and PR_SET_PDEATHSIG.
pub(crate) fn has_children() -> bool {
    let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL | libc::__WNOTHREAD;
    // SAFETY: no memory is involved, and the call changes nothing.
    unsafe { sys::kernel!(SYS_waitid, libc::P_ALL, 0, 0, options) == 0 }
}

/// The body of every carrier.
extern "C" fn serve(_: *mut c_void) -> *mut c_void {
    sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE);
    if let Some(glibc) = Glibc::get() {
        glibc.detach_caller();
    }
    let carrier = Carrier::of_this_thread();
    let mailbox = Mailbox { order: Lock::new(None), changes: AtomicU32::new(0) };
    IS_STARTING.store(false, Ordering::SeqCst);
    loop {
        // SAFETY: the name is a C string. This frame lasts until the spare has been assigned.
        unsafe {
            sys::kernel!(SYS_prctl, libc::PR_SET_NAME, c"squall-spare".as_ptr());
            Spare { carrier, mailbox: &*ptr::from_ref(&mailbox) }.put_back();
        }
        if rest::is_on() {
            dismiss_spares();
        }
        let thread = match mailbox.receive() {
            Order::Carry(thread) => thread,
            Order::EndAtRest => {
                rest::await_begin();
                break;
            }
            Order::End => break,
        };
        // SAFETY: `moves.rs` assigns one carrier at a time.
        unsafe { foreign::carry(&thread.fiber) };
        // The next fiber must not find this one's kernel state, signals or children.
        let is_tainted = thread.is_pinned() || sys::pending() != 0 || has_children();
        if is_tainted || SPARES.lock().len() >= SPARES_MAX {
            break;
        }
    }
    memory::prepare_end_of_carrier();
    ptr::null_mut()
}
