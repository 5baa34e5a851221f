//! Calls that have no readiness event and work on any thread. They run on the blocking pool.

use crate::errno::{Errno, Result, check, check_int, return_int, return_size};
use crate::real;
use crate::real_os::disk::position::note_child;
use crate::real_os::names;
use crate::real_os::pool::{offload, on_pool};
use crate::real_os::wait::refuse_if_interrupted;
use crate::world::refuses;
use core::ffi::{CStr, c_char, c_int, c_uint, c_void};
use libc::{FILE, hostent, off_t, pid_t, size_t, sockaddr, socklen_t, ssize_t};
use squall_fiber::{Current, Lane};

/// Defines hooks that run on a lane of the pool. `$check` converts libc's return value to a
/// `Result`, and `$convert` converts it back. `before` runs first, also on a thread.
macro_rules! pooled {
    (($check:expr, $convert:expr) $(
        $name:ident = Lane::$lane:ident($($argument:ident: $type:ty),*) -> $result:ty
            $(, before $before:path)?;
    )*) => {$(
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            $($before();)?
            crate::os::in_fiber_or!(
                |current, os| $convert(match os.world() {
                    Some(world) => Err(world.refuse(current, stringify!($name))),
                    // SAFETY: the caller's own arguments, valid while it waits.
                    None => may_start(current, Lane::$lane).and_then(|()| unsafe {
                        on_pool(Lane::$lane, || $check(real::$name($($argument),*)))
                    }),
                }),
                // SAFETY: the caller's own arguments.
                || unsafe { real::$name($($argument),*) }
            )
        }
    )*};
}

/// An interrupted fiber starts no process and no lookup. Its disk calls finish.
fn may_start(current: Current<'_>, lane: Lane) -> Result<()> {
    if lane == Lane::Disk { Ok(()) } else { refuse_if_interrupted(current) }
}

fn return_error_number(result: Result<c_int>) -> c_int {
    result.unwrap_or_else(|errno| errno.0)
}

pooled! {
    (check, return_size)
    copy_file_range = Lane::Disk(input: c_int, input_offset: *mut off_t, output: c_int,
        output_offset: *mut off_t, length: size_t, flags: c_uint) -> ssize_t;
}

pooled! {
    (check_int, return_int)
    syncfs = Lane::Disk(fd: c_int) -> c_int;
    sync_file_range = Lane::Disk(fd: c_int, offset: off_t, length: off_t, flags: c_uint) -> c_int;
    fallocate = Lane::Disk(fd: c_int, mode: c_int, offset: off_t, length: off_t) -> c_int;
    msync = Lane::Disk(address: *mut c_void, length: size_t, flags: c_int) -> c_int;
    system = Lane::Other(command: *const c_char) -> c_int, before note_child;
}

pooled! {
    (Ok, return_error_number)
    posix_fallocate = Lane::Disk(fd: c_int, offset: off_t, length: off_t) -> c_int;
    posix_spawn = Lane::Spawn(pid: *mut pid_t, path: *const c_char, actions: *const c_void,
        attributes: *const c_void, arguments: *const *mut c_char,
        environment: *const *mut c_char) -> c_int, before note_child;
    posix_spawnp = Lane::Spawn(pid: *mut pid_t, file: *const c_char, actions: *const c_void,
        attributes: *const c_void, arguments: *const *mut c_char,
        environment: *const *mut c_char) -> c_int, before note_child;
    gethostbyaddr_r = Lane::Names(address: *const c_void, address_length: socklen_t, family: c_int,
        host: *mut hostent, buffer: *mut c_char, length: size_t, result: *mut *mut hostent,
        error: *mut c_int) -> c_int;
}

fiber_hooks!(
    /// Ignores interrupts, because it cannot return an error.
    fn sync() {
        |_, _| {
            if !refuses("sync") {
                // SAFETY: no arguments.
                Lane::Disk.run(|| unsafe { real::sync() });
            }
        }
    }

    fn gethostbyname_r(
        name: *const c_char,
        host: *mut hostent,
        buffer: *mut c_char,
        length: size_t,
        result: *mut *mut hostent,
        error: *mut c_int,
    ) -> c_int {
        // SAFETY: the caller's own arguments, valid while it waits.
        |current, os| unsafe {
            let call = || real::gethostbyname_r(name, host, buffer, length, result, error);
            look_up_into(current, os, optional(name), libc::AF_INET, call)
        }
    }

    fn gethostbyname2_r(
        name: *const c_char,
        family: c_int,
        host: *mut hostent,
        buffer: *mut c_char,
        length: size_t,
        result: *mut *mut hostent,
        error: *mut c_int,
    ) -> c_int {
        // SAFETY: the caller's own arguments, valid while it waits.
        |current, os| unsafe {
            let call = || real::gethostbyname2_r(name, family, host, buffer, length, result, error);
            look_up_into(current, os, optional(name), family, call)
        }
    }

    fn getnameinfo(
        address: *const sockaddr,
        length: socklen_t,
        host: *mut c_char,
        host_len: socklen_t,
        service: *mut c_char,
        service_len: socklen_t,
        flags: c_int,
    ) -> c_int {
        |current, os| {
            if let Some(world) = os.world() {
                return system_error(world.refuse(current, "getnameinfo"));
            }
            if let Err(errno) = refuse_if_interrupted(current) {
                return system_error(errno);
            }
            // SAFETY: the caller's own arguments, valid while it waits.
            let call = || unsafe {
                real::getnameinfo(address, length, host, host_len, service, service_len, flags)
            };
            let is_numeric = |text: *mut c_char, flag| text.is_null() || (flags & flag) != 0;
            if is_numeric(host, libc::NI_NUMERICHOST) && is_numeric(service, libc::NI_NUMERICSERV) {
                return call();
            }
            // SAFETY: as above.
            unsafe { resolve(call) }
        }
    }
);

/// # Safety
/// `text` is null, or a C string for `'a`.
pub(super) unsafe fn optional<'a>(text: *const c_char) -> Option<&'a CStr> {
    // SAFETY: by the contract.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })
}

/// Runs a reentrant lookup of `name`, which returns an error number.
///
/// # Safety
/// As for [`offload`].
unsafe fn look_up_into(
    current: Current<'_>,
    os: &dyn crate::Os,
    name: Option<&CStr>,
    family: c_int,
    call: impl Fn() -> c_int,
) -> c_int {
    return_error_number(match os.world() {
        Some(world) => Err(world.refuse(current, "gethostbyname_r")),
        None if name.is_some_and(|name| names::is_local_host(current, name, family)) => {
            refuse_if_interrupted(current).map(|()| call())
        }
        // SAFETY: by the contract.
        None => refuse_if_interrupted(current)
            .and_then(|()| unsafe { on_pool(Lane::Names, || Ok(call())) }),
    })
}

/// Reports `errno` as `getaddrinfo` and `getnameinfo` do.
pub(super) fn system_error(errno: Errno) -> c_int {
    real::set_errno(errno.0);
    libc::EAI_SYSTEM
}

/// Runs `getaddrinfo` or `getnameinfo` on the pool, and copies errno back if the call sets it.
///
/// # Safety
/// As for [`offload`].
pub(super) unsafe fn resolve(call: impl FnOnce() -> c_int) -> c_int {
    // SAFETY: by the contract.
    let (code, errno) = unsafe { offload(Lane::Names, || (call(), Errno::last())) };
    if code == libc::EAI_SYSTEM { system_error(errno) } else { code }
}

unsafe extern "C" {
    fn __h_errno_location() -> *mut c_int;
}

/// Returns the address of the caller's `h_errno`.
fn host_error() -> *mut c_int {
    // SAFETY: only returns an address.
    unsafe { __h_errno_location() }
}

/// Looks up a host on the pool and copies `h_errno` back. The result is in static memory.
///
/// # Safety
/// The call may be made by another thread.
unsafe fn look_up(current: Current<'_>, call: impl Fn() -> *mut hostent) -> *mut hostent {
    const TRY_AGAIN: c_int = 2;
    if refuse_if_interrupted(current).is_err() {
        // SAFETY: the caller's `h_errno`.
        unsafe { *host_error() = TRY_AGAIN };
        return core::ptr::null_mut();
    }
    // SAFETY: by the contract. The pool thread reads its own `h_errno`.
    let (host, error) = unsafe { offload(Lane::Names, || (call(), *host_error())) };
    // SAFETY: the caller's `h_errno`.
    unsafe { *host_error() = error };
    host
}

/// Defines the lookups that return static memory.
macro_rules! lookups {
    ($($name:ident($($argument:ident: $type:ty),*) -> *mut hostent;)*) => {
        $(
            #[cfg_attr(not(fiberize), unsafe(no_mangle))]
            pub(super) unsafe extern "C" fn $name($($argument: $type),*) -> *mut hostent {
                if refuses(stringify!($name)) {
                    return core::ptr::null_mut();
                }
                // SAFETY: the caller's own arguments, valid while it waits.
                let call = || unsafe { real::$name($($argument),*) };
                let outcome = squall_fiber::with_current(|current| {
                    let current = current.filter(|current| current.may_suspend())?;
                    // SAFETY: the result is in static memory, so any thread may make the call.
                    Some(unsafe { look_up(current, call) })
                });
                outcome.unwrap_or_else(call)
            }
        )*
    };
}

lookups! {
    gethostbyname(name: *const c_char) -> *mut hostent;
    gethostbyname2(name: *const c_char, family: c_int) -> *mut hostent;
    gethostbyaddr(address: *const c_void, length: socklen_t, family: c_int) -> *mut hostent;
}

/// Uses the pool, because it waits until the shell has started.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn popen(command: *const c_char, mode: *const c_char) -> *mut FILE {
    note_child();
    // SAFETY: the caller's own arguments, valid while it waits.
    let call = || unsafe { real::popen(command, mode) };
    if !squall_fiber::in_fiber() {
        return call();
    }
    if refuses("popen") {
        return core::ptr::null_mut();
    }
    // SAFETY: any thread may open the stream.
    let (stream, errno) = unsafe { offload(Lane::Spawn, || (call(), real::errno())) };
    if stream.is_null() {
        real::set_errno(errno);
    }
    super::descriptors::forget_stream(stream);
    stream
}

/// Uses the pool, because it waits for the child.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn pclose(stream: *mut FILE) -> c_int {
    super::descriptors::forget_stream(stream);
    // SAFETY: the caller's own argument.
    let call = || check_int(unsafe { real::pclose(stream) });
    if !squall_fiber::in_fiber() {
        return return_int(call());
    }
    // SAFETY: any thread may close the stream.
    return_int(unsafe { offload(Lane::Other, call) })
}

aliases! {
    fallocate64 = fallocate(fd: c_int, mode: c_int, offset: off_t, length: off_t) -> c_int;
    posix_fallocate64 = posix_fallocate(fd: c_int, offset: off_t, length: off_t) -> c_int;
}
