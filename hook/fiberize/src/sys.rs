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

pub(crate) fn page_bytes() -> usize {
    // SAFETY: only reads a constant.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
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
    thread_id_offset: usize,
    /// The scheduling policy and priority.
    scheduling_offsets: [usize; 2],
    /// 0 until [`Glibc::detach_caller`] has found it.
    stack_offset: AtomicUsize,
    /// 0 until [`Glibc::detach_caller`] has found it, and before glibc 2.43.
    join_state_offset: AtomicUsize,
    find_object: FindObject,
}

impl Glibc {
    pub(crate) fn get() -> Option<&'static Self> {
        static GLIBC: OnceLock<Option<Glibc>> = OnceLock::new();
        // SAFETY: each symbol has this type. A field's description is bits, count and offset.
        let find = || unsafe {
            let field = |name| Some((*symbol(name)?.cast::<[u32; 3]>())[2] as usize);
            Some(Self {
                threads: AtomicU32::from_ptr(symbol(c"__nptl_nthreads")?.cast()),
                pthread_bytes: *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as usize,
                cancel_state_offset: field(c"_thread_db_pthread_cancelhandling")?,
                thread_id_offset: field(c"_thread_db_pthread_tid")?,
                scheduling_offsets: [
                    field(c"_thread_db_pthread_schedpolicy")?,
                    field(c"_thread_db_pthread_schedparam_sched_priority")?,
                ],
                stack_offset: 0.into(),
                join_state_offset: 0.into(),
                find_object: mem::transmute::<*mut c_void, FindObject>(symbol(c"_dl_find_object")?),
            })
        };
        GLIBC.get_or_init(find).as_ref()
    }

    /// Gives the calling fiber's control block the cancellation state of a new thread.
    pub(crate) fn reset_cancel_state(&self) {
        self.own_field(self.cancel_state_offset).store(0, Ordering::SeqCst);
        self.set_stack_end(0);
    }

    /// Whether the control block is that of a fiber, which may have ended.
    ///
    /// # Safety
    /// `id` points to a mapped control block.
    pub(crate) unsafe fn is_fiber(&self, id: libc::pthread_t) -> bool {
        // SAFETY: by the contract.
        let field = unsafe { AtomicU32::from_ptr((id as usize + self.thread_id_offset) as *mut _) };
        crate::thread_id::is_of_fiber(field.load(Ordering::Relaxed) as c_int)
    }

    /// Calls `create` so that the new thread does not inherit the invalid priority that hides a
    /// fiber from libthread_db. With PTHREAD_EXPLICIT_SCHED the kernel would refuse it.
    pub(crate) fn with_default_scheduling<R>(&self, create: impl FnOnce() -> R) -> R {
        if !squall_fiber::in_fiber() {
            return create();
        }
        let fields = self.scheduling_offsets.map(|offset| self.own_field(offset));
        let [policy, priority] = fields.map(|field| field.swap(0, Ordering::Relaxed));
        let result = create();
        fields[0].store(policy, Ordering::Relaxed);
        fields[1].store(priority, Ordering::Relaxed);
        result
    }

    /// Finds the address and size of the calling plain thread's stack in its control block, which
    /// lies in that memory.
    fn find_stack_offset(&self) -> Option<usize> {
        let (block, frame) = (pthread_self() as usize, &raw const self as usize);
        (0..self.pthread_bytes - size_of::<[usize; 2]>()).step_by(size_of::<usize>()).find(|at| {
            // SAFETY: both words lie in the caller's control block.
            let [start, bytes] = unsafe { *((block + at) as *const [usize; 2]) };
            let is_mapping = start != 0 && (start | bytes).is_multiple_of(page_bytes());
            is_mapping && start < frame && bytes < start && start + bytes > block
        })
    }

    /// glibc orders frames by their distance from the stack's end when it unwinds a thread. Without
    /// that, it skips the cleanups after a handler whose signal stack lies at a higher address.
    fn set_stack_end(&self, end: usize) {
        if let offset @ 1.. = self.stack_offset.load(Ordering::Relaxed) {
            // SAFETY: the caller's own control block. The size after the address stays 0.
            unsafe { *((pthread_self() as usize + offset) as *mut usize) = end };
        }
    }

    /// Detaches the calling plain thread, and finds the fields that glibc does not describe.
    pub(crate) fn detach_caller(&self) {
        self.stack_offset.store(self.find_stack_offset().unwrap_or(0), Ordering::Relaxed);
        let read = |offset: &usize| self.own_field(*offset).load(Ordering::Relaxed);
        let offsets = (0..self.pthread_bytes).step_by(size_of::<u32>());
        let candidates = squall_fiber::heap::collect(offsets.filter(|at| read(at) == JOINABLE));
        // SAFETY: the caller's own id.
        unsafe { libc::pthread_detach(pthread_self()) };
        if let Some(offset) = candidates.into_iter().find(|at| read(at) == DETACHED) {
            self.join_state_offset.store(offset, Ordering::Relaxed);
        }
    }

    /// Lets glibc cancel the calling fiber, which version 2.43 would take for ended.
    pub(crate) fn mark_alive(&self, stack_end: usize) {
        self.set_stack_end(stack_end);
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
