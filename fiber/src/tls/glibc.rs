//! What glibc's thread control block looks like in this process. Measured once, for `tls/` only.
//!
//! The offsets come from the descriptions that glibc exports for debuggers and sanitizers, or from
//! an experiment. None depends on a version number.

use super::keys::Keys;
use super::thread_list::ThreadList;
use crate::arch;
use crate::sys::{self, symbol};
use core::ffi::{CStr, c_int, c_void};
use core::mem::transmute;
use core::ops::Range;
use core::sync::atomic::{AtomicIsize, Ordering};
use core::{ptr, slice};

type AllocateTls = unsafe extern "C" fn(*mut c_void) -> *mut c_void;
type StaticInfo = unsafe extern "C" fn(*mut usize, *mut usize);
type Plain = unsafe extern "C" fn();

/// Every `isize` is an offset from the thread pointer, in bytes.
pub(super) struct Glibc {
    pub(super) allocate: AllocateTls,
    pub(super) ctype_init: Plain,
    pub(super) call_tls_dtors: Plain,
    pub(super) keys: Keys,
    pub(super) threads: ThreadList,
    /// The whole block, and its alignment.
    pub(super) block: Range<isize>,
    pub(super) alignment: usize,
    /// The static TLS on the executable's side of libc's own.
    pub(super) near_images: Range<isize>,
    /// The static TLS on the other side, where `dlopen` adds modules.
    pub(super) far_images: Range<isize>,
    /// `struct pthread` and its fields.
    pub(super) pthread: isize,
    pub(super) thread_id: isize,
    pub(super) link: isize,
    pub(super) policy: isize,
    pub(super) priority: isize,
    pub(super) robust_list: isize,
    pub(super) rseq: Option<isize>,
    /// The pointer to the resolver's state, and the space for that state.
    pub(super) resolver: Option<(isize, isize)>,
}

/// The offset of an address in the caller's own block.
pub(super) fn own_offset<T>(address: *const T) -> isize {
    (address as usize).wrapping_sub(arch::thread_pointer()) as isize
}

/// The address at an offset in the caller's own block.
pub(super) fn own<T>(offset: isize) -> *mut T {
    arch::thread_pointer().wrapping_add_signed(offset) as *mut T
}

/// The offset of a field in its struct, as glibc describes it for libthread_db.
pub(super) fn field_offset(description: &CStr) -> Option<isize> {
    // SAFETY: a description has three numbers: bits, count, offset.
    Some(unsafe { *symbol(description)?.cast::<[u32; 3]>() }[2] as isize)
}

impl Glibc {
    pub(super) fn measure() -> Result<Self, &'static str> {
        if !arch::can_set_thread_pointer() {
            return Err("the kernel does not allow the thread pointer to be set (no FSGSBASE)");
        }
        let robust_list = find_robust_list().ok_or("the thread has no robust-mutex list")?;
        Self::look_up(robust_list)
            .ok_or("libc does not describe its threads as glibc 2.35 to 2.43 do")
    }

    fn look_up(robust_list: isize) -> Option<Self> {
        let (mut static_bytes, mut alignment) = (0, 0);
        // SAFETY: each symbol has the type that glibc's own code uses it with.
        unsafe {
            transmute::<*mut c_void, StaticInfo>(symbol(c"_dl_get_tls_static_info")?)(
                &mut static_bytes,
                &mut alignment,
            );
            let pthread_bytes = *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as isize;
            let pthread = own_offset(libc::pthread_self() as *const c_void);
            let (libc, static_bytes) = (libc_image()?, static_bytes as isize);
            // As in `_dl_determine_tlsoffset`; `arch/` has the pictures.
            let (block, near_images, far_images) = if cfg!(target_arch = "aarch64") {
                let start = -(pthread.unsigned_abs().next_multiple_of(alignment) as isize);
                (start..static_bytes, 16..libc.start, libc.end..static_bytes)
            } else {
                let start = pthread_bytes - static_bytes;
                (start..pthread_bytes, libc.end..0, start..libc.start)
            };
            let resolver_state = find_resolver_state().filter(|offset| block.contains(offset));
            Some(Self {
                allocate: transmute::<*mut c_void, AllocateTls>(symbol(c"_dl_allocate_tls")?),
                ctype_init: transmute::<*mut c_void, Plain>(symbol(c"__ctype_init")?),
                call_tls_dtors: transmute::<*mut c_void, Plain>(symbol(c"__call_tls_dtors")?),
                keys: Keys::find()?,
                threads: ThreadList::find()?,
                block,
                alignment,
                near_images,
                far_images,
                pthread,
                thread_id: pthread + field_offset(c"_thread_db_pthread_tid")?,
                link: pthread + field_offset(c"_thread_db_pthread_list")?,
                policy: pthread + field_offset(c"_thread_db_pthread_schedpolicy")?,
                priority: pthread + field_offset(c"_thread_db_pthread_schedparam_sched_priority")?,
                robust_list,
                rseq: symbol(c"__rseq_offset").map(|offset| *offset.cast::<isize>()),
                resolver: symbol(c"__resp").map(|pointer| own_offset(pointer)).zip(resolver_state),
            })
        }
    }

    /// libc's own static TLS.
    pub(super) fn libc_image(&self) -> Range<isize> {
        let (near, far) = (&self.near_images, &self.far_images);
        near.end.min(far.end)..near.start.max(far.start)
    }
}

fn find_robust_list() -> Option<isize> {
    Some(own_offset(robust_list_head()))
        .filter(|offset| offset.unsigned_abs() < 4096)
        .or_else(find_empty_robust_list)
}

/// Searches the caller's `struct pthread`, because an emulator such as qemu-user knows no head.
/// An empty head points at itself, between a back pointer to it and an offset within a mutex.
fn find_empty_robust_list() -> Option<isize> {
    let mutex_offsets = -(size_of::<libc::pthread_mutex_t>() as isize)..0;
    // SAFETY: the symbol is the size of the struct, which outlives this call. Other threads change
    // some of its words, so they are read as atomics.
    let words = unsafe {
        let bytes = *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as usize;
        slice::from_raw_parts(
            libc::pthread_self() as *const AtomicIsize,
            bytes / size_of::<isize>(),
        )
    };
    words.windows(3).find_map(|window| {
        let head = window[1].as_ptr();
        let [last, first, futex] = [0, 1, 2].map(|at| window[at].load(Ordering::Relaxed));
        let is_head = [last, first] == [head as isize; 2] && mutex_offsets.contains(&futex);
        is_head.then(|| own_offset(head))
    })
}

/// The head that the kernel knows for the calling thread, whichever fiber it runs; else null.
pub(super) fn robust_list_head() -> *const c_void {
    let (mut head, mut bytes) = (ptr::null::<c_void>(), 0usize);
    // SAFETY: writes the calling thread's list head and its length through the two pointers.
    unsafe {
        sys::raw_syscall(
            libc::SYS_get_robust_list,
            [0, &raw mut head as i64, &raw mut bytes as i64, 0, 0, 0],
        )
    };
    head
}

/// Asks a new thread: the main thread uses a global state.
fn find_resolver_state() -> Option<isize> {
    unsafe extern "C" {
        safe fn __res_state() -> *const c_void;
    }
    extern "C" fn report(_: *mut c_void) -> *mut c_void {
        own_offset(__res_state()) as *mut c_void
    }
    let (mut thread, mut offset) = (0, ptr::null_mut());
    // Not std's thread, which needs the dynamic linker's lock. The caller may be a constructor.
    // SAFETY: both calls fill what they get.
    let has_run = unsafe {
        libc::pthread_create(&mut thread, ptr::null(), report, ptr::null_mut()) == 0
            && libc::pthread_join(thread, &mut offset) == 0
    };
    has_run.then_some(offset as isize)
}

/// Returns the first result of `find` for a loaded module, under the linker's list lock.
pub(super) fn find_in_modules<T>(
    mut find: impl FnMut(&libc::dl_phdr_info) -> Option<T>,
) -> Option<T> {
    type Visit<'a> = &'a mut dyn FnMut(&libc::dl_phdr_info) -> bool;
    unsafe extern "C" fn call(
        module: *mut libc::dl_phdr_info,
        _: usize,
        visit: *mut c_void,
    ) -> c_int {
        // SAFETY: the linker passes a valid description and the closure below.
        unsafe { (*visit.cast::<Visit<'_>>())(&*module) }.into()
    }
    let mut found = None;
    let mut visit: Visit<'_> = &mut |module| {
        found = find(module);
        found.is_some()
    };
    // SAFETY: the closure outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(call), (&raw mut visit).cast()) };
    found
}

/// The TLS of the module that has errno.
fn libc_image() -> Option<Range<isize>> {
    // SAFETY: only asks for the address.
    let errno = own_offset(unsafe { libc::__errno_location() });
    find_in_modules(|module| {
        // SAFETY: the linker describes `dlpi_phnum` program headers at `dlpi_phdr`.
        let headers =
            unsafe { core::slice::from_raw_parts(module.dlpi_phdr, module.dlpi_phnum.into()) };
        let bytes = headers.iter().find(|header| header.p_type == libc::PT_TLS)?.p_memsz as isize;
        let start = own_offset(module.dlpi_tls_data);
        Some(start..start + bytes).filter(|image| image.contains(&errno))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_finds_the_robust_list_that_the_kernel_knows() {
        assert_eq!(find_empty_robust_list(), Some(own_offset(robust_list_head())));
    }
}
