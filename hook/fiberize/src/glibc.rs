//! glibc's internals: a thread's control block, and the dynamic linker's list of modules.
//!
//! Once [`Glibc::get`] has run, all of it but [`symbol`] and [`Glibc::detach_caller`] is
//! async-signal-safe.

use core::ffi::{CStr, c_char, c_int, c_void};
use core::ops::Range;
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use core::{mem, ptr};
use std::sync::OnceLock;

use crate::sys::{page_bytes, pthread_self};

/// Finds a symbol as the program's own references to it would.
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
    link_map: *const LinkMap,
    rest: [u64; 12],
}

/// The beginning of `struct link_map`.
#[repr(C)]
struct LinkMap {
    load_offset: usize,
    path: *const c_char,
}

/// How glibc describes a field of the control block to debuggers.
#[repr(C)]
struct FieldDescription {
    bits: u32,
    count: u32,
    offset: u32,
}

type FindObject = unsafe extern "C" fn(usize, *mut FoundObject) -> c_int;

/// Values of glibc's `joinstate`.
const JOINABLE: u32 = 2;
const DETACHED: u32 = 3;

/// What glibc 2.35 and later export for debuggers and unwinders.
pub(crate) struct Glibc {
    /// The thread that takes this count to 0 ends the process.
    pub(crate) threads: &'static AtomicU32,
    /// The size of a control block, in which the following offsets lie.
    pthread_bytes: usize,
    cancel_state_offset: usize,
    thread_id_offset: usize,
    policy_offset: usize,
    priority_offset: usize,
    /// 0 until [`Glibc::detach_caller`] has found it.
    stack_offset: AtomicUsize,
    /// 0 until [`Glibc::detach_caller`] has found it, and before glibc 2.43.
    join_state_offset: AtomicUsize,
    find_object: FindObject,
}

impl Glibc {
    /// Returns `None` if the C library lacks one of the symbols.
    pub(crate) fn get() -> Option<&'static Self> {
        static GLIBC: OnceLock<Option<Glibc>> = OnceLock::new();
        GLIBC.get_or_init(Self::find).as_ref()
    }

    fn find() -> Option<Self> {
        // SAFETY: each symbol has the type to which it is cast.
        unsafe {
            let offset = |name| Some((*symbol(name)?.cast::<FieldDescription>()).offset as usize);
            Some(Self {
                threads: AtomicU32::from_ptr(symbol(c"__nptl_nthreads")?.cast()),
                pthread_bytes: *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as usize,
                cancel_state_offset: offset(c"_thread_db_pthread_cancelhandling")?,
                thread_id_offset: offset(c"_thread_db_pthread_tid")?,
                policy_offset: offset(c"_thread_db_pthread_schedpolicy")?,
                priority_offset: offset(c"_thread_db_pthread_schedparam_sched_priority")?,
                stack_offset: 0.into(),
                join_state_offset: 0.into(),
                find_object: mem::transmute::<*mut c_void, FindObject>(symbol(c"_dl_find_object")?),
            })
        }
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
        let policy_field = self.own_field(self.policy_offset);
        let priority_field = self.own_field(self.priority_offset);
        let policy = policy_field.swap(0, Ordering::Relaxed);
        let priority = priority_field.swap(0, Ordering::Relaxed);
        let result = create();
        policy_field.store(policy, Ordering::Relaxed);
        priority_field.store(priority, Ordering::Relaxed);
        result
    }

    /// Finds the address and size of the calling plain thread's stack in its control block, which
    /// lies in that memory.
    fn find_stack_offset(&self) -> Option<usize> {
        let block = pthread_self() as usize;
        // The address of the argument, which is on the stack.
        let frame = &raw const self as usize;
        let end = self.pthread_bytes - size_of::<[usize; 2]>();
        (0..end).step_by(size_of::<usize>()).find(|at| {
            // SAFETY: both words lie in the caller's control block.
            let [start, bytes] = unsafe { *((block + at) as *const [usize; 2]) };
            let is_mapping = start != 0 && (start | bytes).is_multiple_of(page_bytes());
            is_mapping && start < frame && bytes < start && start + bytes > block
        })
    }

    /// glibc orders frames by their distance from the stack's end when it unwinds a thread. Without
    /// that, it skips the cleanups after a handler whose signal stack lies at a higher address.
    fn set_stack_end(&self, end: usize) {
        let offset = self.stack_offset.load(Ordering::Relaxed);
        if offset != 0 {
            // SAFETY: the caller's own control block. The size after the address stays 0.
            unsafe { *((pthread_self() as usize + offset) as *mut usize) = end };
        }
    }

    /// Detaches the calling plain thread, and finds the fields that glibc does not describe.
    pub(crate) fn detach_caller(&self) {
        self.stack_offset.store(self.find_stack_offset().unwrap_or(0), Ordering::Relaxed);
        // The join state is the word that the call changes from JOINABLE to DETACHED.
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
        let offset = self.join_state_offset.load(Ordering::Relaxed);
        if offset != 0 {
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
    /// Empty for the program.
    path: *const c_char,
}

impl Module {
    pub(crate) fn at(address: usize) -> Option<Self> {
        let find_object = Glibc::get()?.find_object;
        // SAFETY: the function fills the struct, for which zeroes are valid.
        unsafe {
            let mut found = mem::zeroed();
            if find_object(address, &mut found) != 0 {
                return None;
            }
            Some(Self { addresses: found.start..found.end, path: (*found.link_map).path })
        }
    }

    pub(crate) fn contains(&self, function: *const ()) -> bool {
        self.addresses.contains(&(function as usize))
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
