//! What concerns the whole process: version, messages, metrics, and whether fibers can run in it.

use core::ffi::c_char;
use squall_fiber::Advice;
use squall_hook::{Errno, Result};
use std::sync::LazyLock;

#[unsafe(no_mangle)]
extern "C" fn squall_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

#[unsafe(no_mangle)]
extern "C" fn squall_set_spare_threads(threads_max: usize) {
    squall_fiber::set_spare_threads(threads_max);
}

/// Works as `snprintf` does.
#[unsafe(no_mangle)]
unsafe extern "C" fn squall_metrics(page: *mut u8, capacity: usize) -> usize {
    let text = squall_fiber::metrics().to_prometheus();
    if let Some(space) = capacity.checked_sub(1).filter(|_| !page.is_null()) {
        let length = text.len().min(space);
        // SAFETY: the crate's contract.
        unsafe {
            page.copy_from_nonoverlapping(text.as_ptr(), length);
            page.add(length).write(0);
        }
    }
    text.len()
}

/// Fails in a process that cannot run fibers. Called before each use of a scheduler.
pub fn prepare() -> Result<()> {
    static IS_HOOKED: LazyLock<bool> = LazyLock::new(|| {
        let is_interrupted = "squall_interrupted() is not 0";
        Advice { stack_bytes: "stack_bytes in squall_options", is_interrupted }.install();
        let is_hooked = !libc_comes_first();
        if !is_hooked {
            squall_fiber::warning!(
                "libc takes precedence over the hooks: link the program itself with \
                 -Wl,--no-as-needed -lsquall, or preload libsquall.so"
            );
        }
        is_hooked
    });
    (*IS_HOOKED && !squall_fiber::is_forked_child()).then_some(()).ok_or(Errno(libc::ENOTSUP))
}

/// Compares with libc, not with the hook: a tracing library may come first and forward the call.
fn libc_comes_first() -> bool {
    let name = c"nanosleep".as_ptr();
    // SAFETY: the strings end with NUL, and RTLD_NOLOAD runs no constructor.
    unsafe {
        let glibc = libc::dlopen(c"libc.so.6".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        libc::dlsym(libc::RTLD_DEFAULT, name) == libc::dlsym(glibc, name)
    }
}
