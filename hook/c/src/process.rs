//! What concerns the whole process: the version, the log, and whether fibers can run in it.

use core::ffi::c_char;
use squall_hook::{Errno, Result};
use std::io::Write;
use std::sync::LazyLock;

#[unsafe(no_mangle)]
extern "C" fn squall_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

/// Fails in a process that cannot run fibers. Called before each use of a scheduler.
pub fn prepare() -> Result<()> {
    static IS_HOOKED: LazyLock<bool> = LazyLock::new(|| {
        if log::set_logger(&StandardError).is_ok() {
            log::set_max_level(log::LevelFilter::Warn);
        }
        let is_hooked = !libc_comes_first();
        if !is_hooked {
            log::error!(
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

/// A C program cannot install a logger, and would miss the watchdog's warnings.
struct StandardError;

impl log::Log for StandardError {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let _ = std::io::stderr().write_all(format!("squall: {}\n", record.args()).as_bytes());
    }

    fn flush(&self) {}
}
