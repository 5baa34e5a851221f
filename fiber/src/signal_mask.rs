//! A fiber's own signal mask, and the blocked signals that it has raised.
//!
//! Both are the kernel's while the fiber runs, and move with it at each switch. That takes two or
//! three system calls, but only while they differ from the worker's. For `thread_state.rs`.

use crate::fiber::Current;
use crate::{heap, sys};
use core::cell::Cell;
use core::ffi::c_int;
use core::mem::MaybeUninit;

const fn bit(signal: c_int) -> u64 {
    1 << (signal - 1)
}

/// Empty while the fiber has its worker's mask. Used with exclusive access.
#[derive(Default)]
pub(crate) struct SignalMask(Cell<Option<heap::Box<Own>>>);

struct Own {
    /// The thread's mask while the fiber runs, else the fiber's.
    spare: u64,
    /// The mask before the first change.
    original: u64,
    /// The signals that may be pending for the thread. A failed write raises SIGPIPE.
    raised: u64,
    /// Taken from the thread, while the fiber is suspended.
    pending: heap::Vec<libc::siginfo_t>,
}

impl Own {
    fn new(spare: u64, original: u64) -> heap::Box<Self> {
        heap::boxed(Self { spare, original, raised: bit(libc::SIGPIPE), pending: heap::vec() })
    }
}

impl SignalMask {
    #[inline(always)]
    pub(crate) fn is_own(&self) -> bool {
        // SAFETY: the reference ends here.
        unsafe { (*self.0.as_ptr()).is_some() }
    }

    /// Gives a new fiber the mask of the running one.
    #[cold]
    pub(crate) fn inherit(&self, parent: &Self) {
        let own = parent.0.take();
        self.0.set(own.as_ref().map(|own| Own::new(sys::set_signal_mask(None), own.original)));
        parent.0.set(own);
    }

    /// Called before the fiber is resumed.
    pub(crate) fn install(&self) {
        let Some(mut own) = self.0.take() else { return };
        own.spare = sys::set_signal_mask(Some(own.spare));
        own.pending.drain(..).for_each(|info| queue_for_this_thread(&info));
        self.0.set(Some(own));
    }

    /// Called after the fiber has suspended or ended.
    pub(crate) fn remove(&self) {
        let Some(mut own) = self.0.take() else { return };
        while let Some(info) = take_pending(own.raised) {
            if is_for_thread(&info) {
                own.pending.push(info);
            } else {
                own.raised &= !bit(info.si_signo);
                queue_for_process(&info);
            }
        }
        own.raised = own.pending.iter().fold(bit(libc::SIGPIPE), |set, it| set | bit(it.si_signo));
        own.spare = sys::set_signal_mask(Some(own.spare));
        self.0.set(Some(own).filter(|own| own.spare != own.original || !own.pending.is_empty()));
    }
}

/// The kernel returns the signals of the thread before those of the process.
fn take_pending(set: u64) -> Option<libc::siginfo_t> {
    let (mut info, no_wait) = (MaybeUninit::uninit(), libc::timespec { tv_sec: 0, tv_nsec: 0 });
    let arguments =
        [&raw const set as i64, &raw mut info as i64, &raw const no_wait as i64, 8, 0, 0];
    // SAFETY: all three are live. The kernel fills the information if it returns a signal.
    unsafe {
        (sys::raw_syscall(libc::SYS_rt_sigtimedwait, arguments) > 0).then(|| info.assume_init())
    }
}

/// The fiber may have consumed its own signal, and the process may have got one of that number.
fn is_for_thread(info: &libc::siginfo_t) -> bool {
    // SAFETY: signals with these codes have a sender.
    let is_own = || unsafe { info.si_pid() }.cast_unsigned() == std::process::id();
    match info.si_code {
        libc::SI_TKILL => true,
        libc::SI_QUEUE => is_own(),
        libc::SI_USER => info.si_signo == libc::SIGPIPE && is_own(),
        _ => false,
    }
}

fn queue_for_process(info: &libc::siginfo_t) {
    let (thread, signal) = (sys::thread_id().into(), info.si_signo.into());
    let arguments = [thread, signal, core::ptr::from_ref(info) as i64, 0, 0, 0];
    // SAFETY: the information is live. With the caller's own id the kernel accepts any.
    unsafe { sys::raw_syscall(libc::SYS_rt_sigqueueinfo, arguments) };
}

fn queue_for_this_thread(info: &libc::siginfo_t) {
    let (process, thread) = (std::process::id().into(), sys::thread_id().into());
    let arguments = [process, thread, info.si_signo.into(), core::ptr::from_ref(info) as i64, 0, 0];
    // SAFETY: the information is live. A thread may send itself any.
    unsafe { sys::raw_syscall(libc::SYS_rt_tgsigqueueinfo, arguments) };
}

impl Current<'_> {
    /// Call it before a change of the thread's signal mask, which then applies only to this fiber.
    #[doc(hidden)]
    pub fn own_signal_mask(self) {
        self.own_signals(0);
    }

    /// Call it before the fiber sends itself a signal. If that is blocked, it follows the fiber.
    #[doc(hidden)]
    pub fn own_signal(self, signal: c_int) {
        if (1..=64).contains(&signal) && (sys::set_signal_mask(None) & bit(signal)) != 0 {
            self.own_signals(bit(signal));
        }
    }

    fn own_signals(self, raised: u64) {
        // The return from a handler restores the mask, and the handler must not allocate.
        if self.is_in_signal_handler() {
            return;
        }
        let state = &self.inner().thread_state;
        let mut own = state.signal_mask.0.take().unwrap_or_else(|| {
            let mask = sys::set_signal_mask(None);
            Own::new(mask, mask)
        });
        own.raised |= raised;
        state.signal_mask.0.set(Some(own));
        state.exchange_at_next_switch();
    }
}
