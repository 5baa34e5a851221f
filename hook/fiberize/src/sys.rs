//! System calls and glibc's internals, past the exported functions. For the whole library.
//!
//! All of it is async-signal-safe once [`Glibc::get`] has run.

use core::ffi::{CStr, c_char, c_int, c_long, c_void};
use core::ops::Range;
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use core::{mem, ptr};
use std::sync::OnceLock;

/// glibc's signal for `pthread_cancel`.
pub(crate) const SIGCANCEL: c_int = 32;
/// glibc's signal for `setuid`. A program can neither block nor handle it.
pub(crate) const SIGSETXID: c_int = 33;

/// A set of signals, as the kernel takes it.
pub(crate) type Signals = u64;
pub(crate) const BLOCKABLE: Signals = !bit(SIGSETXID);

pub(crate) const fn bit(signal: c_int) -> Signals {
    1 << (signal - 1)
}

pub(crate) fn each(signals: Signals) -> impl Iterator<Item = c_int> {
    (1..=64).filter(move |signal| (signals & bit(*signal)) != 0)
}

/// Makes a system call, and returns `-errno` on failure.
macro_rules! kernel {
    ($number:ident $(, $argument:expr)*) => {
        squall_fiber::sys::raw_syscall(libc::$number, crate::sys::padded(&[$($argument as _),*]))
    };
}
pub(crate) use kernel;

pub(crate) fn padded<const N: usize>(words: &[c_long]) -> [c_long; N] {
    core::array::from_fn(|index| words.get(index).copied().unwrap_or(0))
}

pub(crate) fn errno() -> c_int {
    // SAFETY: the caller's own errno.
    unsafe { *libc::__errno_location() }
}

pub(crate) fn set_errno(errno: c_int) {
    // SAFETY: the caller's own errno.
    unsafe { *libc::__errno_location() = errno };
}

pub(crate) fn thread_id() -> c_int {
    // SAFETY: takes no arguments.
    unsafe { kernel!(SYS_gettid) as c_int }
}

pub(crate) fn pthread_self() -> libc::pthread_t {
    // SAFETY: only reads the thread pointer.
    unsafe { libc::pthread_self() }
}

/// Changes the kernel thread's mask, and returns the previous one.
pub(crate) fn mask(how: c_int, signals: Signals) -> Signals {
    let mut old = 0;
    // SAFETY: both sets have the given size.
    unsafe { kernel!(SYS_rt_sigprocmask, how, &raw const signals, &raw mut old, 8) };
    old
}

/// Returns the blocked signals that wait for the kernel thread or the process.
pub(crate) fn pending() -> Signals {
    let mut signals = 0;
    // SAFETY: the set has the given size.
    unsafe { kernel!(SYS_rt_sigpending, &raw mut signals, 8) };
    signals
}

pub(crate) fn is_own_thread(thread_id: c_int) -> bool {
    // SAFETY: signal 0 only checks the ids.
    unsafe { kernel!(SYS_tgkill, std::process::id(), thread_id, 0) == 0 }
}

pub(crate) fn kill(thread_id: c_int, signal: c_int) {
    // SAFETY: takes no memory.
    unsafe { kernel!(SYS_tgkill, std::process::id(), thread_id, signal) };
}

/// The kernel's `struct sigaction`.
#[derive(Default, Clone, Copy)]
#[repr(C)]
pub(crate) struct Action {
    pub(crate) handler: usize,
    pub(crate) flags: u64,
    restorer: usize,
    pub(crate) mask: Signals,
}

impl Action {
    pub(crate) fn of(signal: c_int) -> Self {
        let mut action = Self::default();
        // SAFETY: fills the struct.
        unsafe { kernel!(SYS_rt_sigaction, signal, 0, &raw mut action, 8) };
        action
    }

    /// # Safety
    /// The handler is async-signal-safe and fits the flags.
    pub(crate) unsafe fn install(self, signal: c_int) {
        // SAFETY: by the contract.
        unsafe { kernel!(SYS_rt_sigaction, signal, &raw const self, 0, 8) };
    }
}

/// Blocks the kernel thread while `*word == expected`. May return early.
pub(crate) fn futex_wait(word: &AtomicU32, expected: u32) {
    let wait = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the word is live.
    unsafe { kernel!(SYS_futex, word.as_ptr(), wait, expected) };
}

/// Changes the word and wakes its waiters.
pub(crate) fn futex_notify(word: &AtomicU32) {
    word.fetch_add(1, Ordering::SeqCst);
    let wake = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the address is only a key.
    unsafe { kernel!(SYS_futex, word.as_ptr(), wake, c_int::MAX) };
}

pub(crate) fn symbol(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: only looks the name up. The program must not find the error of a failure.
    unsafe {
        let address = libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr());
        libc::dlerror();
        (!address.is_null()).then_some(address)
    }
}

/// `struct dl_find_object`.
#[repr(C)]
struct FoundObject {
    flags: u64,
    start: usize,
    end: usize,
    /// Begins with the load address and the path.
    link_map: *const [*const c_char; 2],
    rest: [u64; 12],
}

type FindObject = unsafe extern "C" fn(usize, *mut FoundObject) -> c_int;

/// Values of glibc's `joinstate`.
const JOINABLE: u32 = 2;
const DETACHED: u32 = 3;

/// What glibc 2.35 and later export for debuggers and unwinders.
pub(crate) struct Glibc {
    /// The thread that takes this count to 0 ends the process.
    pub(crate) threads: &'static AtomicU32,
    pthread_bytes: usize,
    cancel_state_offset: usize,
    /// 0 until [`Glibc::detach_caller`] has found it, and before glibc 2.43.
    join_state_offset: AtomicUsize,
    find_object: FindObject,
}

impl Glibc {
    pub(crate) fn get() -> Option<&'static Self> {
        static GLIBC: OnceLock<Option<Glibc>> = OnceLock::new();
        // SAFETY: each symbol has this type. A field's description is bits, count and offset.
        let find = || unsafe {
            let field = symbol(c"_thread_db_pthread_cancelhandling")?.cast::<[u32; 3]>();
            Some(Self {
                threads: AtomicU32::from_ptr(symbol(c"__nptl_nthreads")?.cast()),
                pthread_bytes: *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as usize,
                cancel_state_offset: (*field)[2] as usize,
                join_state_offset: 0.into(),
                find_object: mem::transmute::<*mut c_void, FindObject>(symbol(c"_dl_find_object")?),
            })
        };
        GLIBC.get_or_init(find).as_ref()
    }

    /// Gives the calling fiber's control block the cancellation state of a new thread.
    pub(crate) fn reset_cancel_state(&self) {
        self.own_field(self.cancel_state_offset).store(0, Ordering::SeqCst);
    }

    /// Detaches the calling plain thread, and notes which field of its control block that changes.
    pub(crate) fn detach_caller(&self) {
        let read = |offset: &usize| self.own_field(*offset).load(Ordering::Relaxed);
        let offsets = (0..self.pthread_bytes).step_by(size_of::<u32>());
        let candidates = squall_fiber::heap::collect(offsets.filter(|at| read(at) == JOINABLE));
        // SAFETY: the caller's own id.
        unsafe { libc::pthread_detach(pthread_self()) };
        if let Some(offset) = candidates.into_iter().find(|at| read(at) == DETACHED) {
            self.join_state_offset.store(offset, Ordering::Relaxed);
        }
    }

    /// Without this, glibc 2.43 takes the calling fiber for ended and does not cancel it.
    pub(crate) fn mark_alive(&self) {
        if let offset @ 1.. = self.join_state_offset.load(Ordering::Relaxed) {
            self.own_field(offset).store(JOINABLE, Ordering::SeqCst);
        }
    }

    fn own_field(&self, offset: usize) -> &AtomicU32 {
        // SAFETY: all callers pass aligned offsets in the control block, and keep no reference.
        unsafe { AtomicU32::from_ptr((pthread_self() as usize + offset) as *mut u32) }
    }
}

/// The program or a library.
pub(crate) struct Module {
    pub(crate) addresses: Range<usize>,
    path: *const c_char,
}

impl Module {
    pub(crate) fn at(address: usize) -> Option<Self> {
        // SAFETY: the function fills the struct, for which zeroes are valid.
        unsafe {
            let mut found = mem::zeroed();
            ((Glibc::get()?.find_object)(address, &mut found) == 0)
                .then(|| Self { addresses: found.start..found.end, path: (*found.link_map)[1] })
        }
    }

    pub(crate) fn is_program(&self) -> bool {
        // SAFETY: the linker's C string.
        unsafe { *self.path == 0 }
    }

    pub(crate) fn file_name(&self) -> &str {
        // SAFETY: the kernel's or the linker's C string.
        let path = unsafe {
            let program = ptr::with_exposed_provenance(libc::getauxval(libc::AT_EXECFN) as usize);
            CStr::from_ptr(if self.is_program() { program } else { self.path })
        };
        path.to_str().ok().and_then(|path| path.rsplit('/').next()).unwrap_or("?")
    }
}

/// Whether the address belongs to this library, which includes the runtime and the hooks.
pub(crate) fn is_own_code(address: usize) -> bool {
    let own = Module::at(is_own_code as *const () as usize);
    own.is_some_and(|own| own.addresses.contains(&address))
}
