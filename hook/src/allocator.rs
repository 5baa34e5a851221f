//! Binds a library that replaces malloc (jemalloc, tcmalloc, mimalloc) to libc's own functions.
//!
//! A fiber then never suspends inside malloc, as with glibc's. If it did, it could hold one of the
//! allocator's locks while its worker calls malloc, or leave a shared thread cache half changed.

use crate::modules::{self, Module};
use crate::{real, symbols};

/// Whether the module is a library other than libc and this one that supplies malloc.
pub(crate) fn is_allocator(module: &Module<'_>) -> bool {
    let has = |function: *const ()| module.contains(function as usize);
    has(libc::malloc as _)
        && !module.path().is_empty()
        && !has(libc::gnu_get_libc_version as _)
        && !has(unhook as _)
}

/// Called once, before `main`.
pub(crate) fn unhook() {
    modules::each(|module| {
        if is_allocator(&module) {
            bind_to_libc(&module);
        }
    });
}

fn bind_to_libc(module: &Module<'_>) {
    // SAFETY: only reads.
    let page_mask = !(unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize - 1);
    let protect = |access| {
        module.segments(libc::PT_GNU_RELRO).all(|segment| {
            let (start, end) = (segment.start & page_mask, segment.end & page_mask);
            // SAFETY: these are the pages that the linker has made read-only after relocation.
            unsafe { libc::mprotect(start as *mut _, end - start, access) == 0 }
        })
    };
    if !protect(libc::PROT_READ | libc::PROT_WRITE) {
        return;
    }
    for (name, place) in module.imports() {
        if symbols::hooked().any(|(hook, _)| hook.as_bytes() == name.to_bytes())
            && let function @ 1.. = real::next_symbol(name) as usize
        {
            // SAFETY: the place is writable, and gets the function that it would have without
            // hooks.
            unsafe { place.write_unaligned(function) };
        }
    }
    protect(libc::PROT_READ);
}
