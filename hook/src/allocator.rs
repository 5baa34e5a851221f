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
            module.unprotected(|| bind_to_libc(&module));
        }
    });
}

fn bind_to_libc(module: &Module<'_>) {
    for (name, place) in module.imports() {
        if symbols::hooked().any(|(hook, _)| hook.as_bytes() == name.to_bytes())
            && let function @ 1.. = real::next_symbol(name) as usize
        {
            // SAFETY: the place is writable, and gets the function that it would have without
            // hooks.
            unsafe { place.write_unaligned(function) };
        }
    }
}
