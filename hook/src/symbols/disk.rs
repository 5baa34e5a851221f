//! Opening and locking files, I/O at an offset, and the `splice` family.

use super::aliases::check_fits;
use crate::errno::{Errno, check, check_int, return_int, return_size};
use crate::os::{BufferMut, Os, in_fiber_or};
use crate::real;
use crate::real_os::pool::on_pool;
use crate::real_os::{disk, forget, locks, splice};
use crate::world::in_world_or;
use core::ffi::{CStr, c_char, c_int, c_uint, c_void};
use core::slice;
use libc::{iovec, mode_t, off_t, size_t, ssize_t};
use squall_fiber::{Current, Lane};

/// # Safety
/// `name` is null or a C string.
unsafe fn open_in_fiber(
    current: Current<'_>,
    os: &dyn Os,
    directory: c_int,
    name: *const c_char,
    flags: c_int,
    mode: mode_t,
) -> c_int {
    if name.is_null() {
        return return_int(Err(Errno(libc::EFAULT)));
    }
    // SAFETY: by the contract.
    let name = unsafe { CStr::from_ptr(name) };
    return_int(match os.world() {
        None => disk::open(current, directory, name, flags, mode),
        Some(world) => world
            .path_below(current, directory, name)
            .and_then(|path| world.open(current, &path, flags, mode)),
    })
}

pub(super) fn opened(fd: c_int) -> c_int {
    if fd >= 0 {
        forget(fd);
        disk::position::note_opened(fd);
    }
    fd
}

wrappers!(
    /// Variadic in C. The optional mode is passed in the same register as a fixed one.
    fn open(name: *const c_char, flags: c_int, mode: mode_t) -> c_int {
        in_fiber_or!(
            |current, os| open_in_fiber(current, os, libc::AT_FDCWD, name, flags, mode),
            || opened(real::open(name, flags, mode))
        )
    }

    fn openat(directory: c_int, name: *const c_char, flags: c_int, mode: mode_t) -> c_int {
        in_fiber_or!(|current, os| open_in_fiber(current, os, directory, name, flags, mode), || {
            opened(real::openat(directory, name, flags, mode))
        })
    }

    fn creat(name: *const c_char, mode: mode_t) -> c_int {
        open(name, libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC, mode)
    }

    fn pread(fd: c_int, buffer: *mut c_void, length: size_t, offset: off_t) -> ssize_t {
        if !squall_fiber::in_fiber() {
            return real::pread(fd, buffer, length, offset);
        }
        read_at(fd, &iovec { iov_base: buffer, iov_len: length }, 1, offset)
    }

    fn pwrite(fd: c_int, buffer: *const c_void, length: size_t, offset: off_t) -> ssize_t {
        if !squall_fiber::in_fiber() {
            return real::pwrite(fd, buffer, length, offset);
        }
        write_at(fd, &iovec { iov_base: buffer.cast_mut(), iov_len: length }, 1, offset)
    }

    fn preadv(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
        if !are_vectors(vectors, count) {
            return real::preadv(fd, vectors, count, offset);
        }
        read_at(fd, vectors, count, offset)
    }

    fn pwritev(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
        if !are_vectors(vectors, count) {
            return real::pwritev(fd, vectors, count, offset);
        }
        write_at(fd, vectors, count, offset)
    }

    /// A call with flags goes straight to the kernel: most flags are about not waiting.
    fn preadv2(
        fd: c_int,
        vectors: *const iovec,
        count: c_int,
        offset: off_t,
        flags: c_int,
    ) -> ssize_t {
        match (flags, offset) {
            (0, disk::CURRENT_POSITION) => super::files::readv(fd, vectors, count),
            (0, _) => preadv(fd, vectors, count, offset),
            _ => in_world_or(
                |current, world| return_size(Err(world.refuse(current, "preadv2 with flags"))),
                || real::preadv2(fd, vectors, count, offset, flags),
            ),
        }
    }

    /// As `preadv2`, but RWF_SYNC and RWF_DSYNC use the blocking pool.
    fn pwritev2(
        fd: c_int,
        vectors: *const iovec,
        count: c_int,
        offset: off_t,
        flags: c_int,
    ) -> ssize_t {
        let call = || real::pwritev2(fd, vectors, count, offset, flags);
        match (flags, offset) {
            (0, disk::CURRENT_POSITION) => super::files::writev(fd, vectors, count),
            (0, _) => pwritev(fd, vectors, count, offset),
            _ if (flags & (libc::RWF_SYNC | libc::RWF_DSYNC)) == 0 => in_world_or(
                |current, world| return_size(Err(world.refuse(current, "pwritev2 with flags"))),
                call,
            ),
            _ => in_fiber_or!(
                |current, os| match os.world() {
                    Some(world) => return_size(Err(world.refuse(current, "pwritev2 with flags"))),
                    None => return_size(on_pool(Lane::Disk, || check(call()))),
                },
                || call()
            ),
        }
    }

    fn splice(
        input: c_int,
        input_offset: *mut off_t,
        output: c_int,
        output_offset: *mut off_t,
        length: size_t,
        flags: c_uint,
    ) -> ssize_t {
        let call = |flags| real::splice(input, input_offset, output, output_offset, length, flags);
        in_fiber_or!(
            |current, os| return_size(match os.world() {
                Some(world) => Err(world.refuse(current, "splice")),
                None if length == 0 => check(call(flags)),
                None => splice::transfer(current, Some(input), Some(output), flags, call),
            }),
            || call(flags)
        )
    }

    fn tee(input: c_int, output: c_int, length: size_t, flags: c_uint) -> ssize_t {
        let call = |flags| real::tee(input, output, length, flags);
        in_fiber_or!(
            |current, os| return_size(match os.world() {
                Some(world) => Err(world.refuse(current, "tee")),
                None if length == 0 => check(call(flags)),
                None => splice::transfer(current, Some(input), Some(output), flags, call),
            }),
            || call(flags)
        )
    }

    /// The `_FORTIFY_SOURCE` variant without a mode. Aborts if the flags need one, as glibc does.
    fn __open_2(name: *const c_char, flags: c_int) -> c_int {
        check_fits(usize::from(needs_mode(flags)), 0);
        open(name, flags, 0)
    }

    fn __openat_2(directory: c_int, name: *const c_char, flags: c_int) -> c_int {
        check_fits(usize::from(needs_mode(flags)), 0);
        openat(directory, name, flags, 0)
    }

    fn __pread_chk(
        fd: c_int,
        buffer: *mut c_void,
        length: size_t,
        offset: off_t,
        capacity: size_t,
    ) -> ssize_t {
        check_fits(length, capacity);
        pread(fd, buffer, length, offset)
    }
);

/// # Safety
/// `vectors` points to `count` vectors.
unsafe fn read_at(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    in_fiber_or!(
        |current, os| {
            // SAFETY: `BufferMut` has the layout of the caller's vectors, which are only read.
            let buffers: &mut [BufferMut] =
                unsafe { slice::from_raw_parts_mut(vectors.cast_mut().cast(), count as usize) };
            return_size(match (os.world(), u64::try_from(offset)) {
                (_, Err(_)) => Err(Errno::INVAL),
                (Some(world), Ok(offset)) => world.read_at(current, fd, buffers, offset),
                (None, Ok(_)) => {
                    current.spend_budget();
                    let size = buffers.iter().map(BufferMut::len).fold(0, usize::saturating_add);
                    // SAFETY: as above.
                    unsafe { disk::read(current, fd, vectors, count, size, offset) }
                }
            })
        },
        // SAFETY: the caller's own arguments.
        || unsafe { real::preadv(fd, vectors, count, offset) }
    )
}

/// # Safety
/// `vectors` points to `count` vectors.
unsafe fn write_at(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    in_fiber_or!(
        |current, os| {
            return_size(match (os.world(), u64::try_from(offset)) {
                (_, Err(_)) => Err(Errno::INVAL),
                (Some(world), Ok(offset)) => {
                    // SAFETY: `Buffer` has the layout of the caller's vectors.
                    let buffers = unsafe { slice::from_raw_parts(vectors.cast(), count as usize) };
                    world.write_at(current, fd, buffers, offset)
                }
                // SAFETY: as above.
                (None, Ok(_)) => unsafe {
                    current.spend_budget();
                    disk::write(current, fd, vectors, count, offset)
                },
            })
        },
        // SAFETY: the caller's own arguments.
        || unsafe { real::pwritev(fd, vectors, count, offset) }
    )
}

fn are_vectors(vectors: *const iovec, count: c_int) -> bool {
    !vectors.is_null() && (1..=super::files::VECTORS_MAX).contains(&count)
}

fiber_hooks!(
    fn flock(fd: c_int, operation: c_int) -> c_int {
        |current, os| {
            if let Some(world) = os.world() {
                return return_int(world.lock_file(current, fd, operation).map(|()| 0));
            }
            // SAFETY: no memory is involved.
            let attempt = |operation| check_int(unsafe { real::flock(fd, operation) });
            return_int(if (operation & libc::LOCK_NB) != 0 {
                attempt(operation)
            } else {
                // SAFETY: one system call.
                unsafe { locks::acquire(current, [operation | libc::LOCK_NB, operation], &attempt) }
            })
        }
    }

    fn lockf(fd: c_int, command: c_int, length: off_t) -> c_int {
        |current, os| {
            if let Some(world) = os.world() {
                return return_int(lockf_in_world(current, world, fd, command, length).map(|()| 0));
            }
            // SAFETY: no memory is involved.
            let attempt = |command| check_int(unsafe { real::lockf(fd, command, length) });
            return_int(if command == libc::F_LOCK {
                // SAFETY: one system call.
                unsafe { locks::acquire(current, [libc::F_TLOCK, command], &attempt) }
            } else {
                attempt(command)
            })
        }
    }
);

/// Implements `lockf` with a record lock, as glibc does.
fn lockf_in_world(
    current: squall_fiber::Current<'_>,
    world: &dyn crate::World,
    fd: c_int,
    command: c_int,
    length: off_t,
) -> crate::Result<()> {
    let (command, kind) = match command {
        libc::F_LOCK => (libc::F_SETLKW, libc::F_WRLCK),
        libc::F_TLOCK => (libc::F_SETLK, libc::F_WRLCK),
        libc::F_ULOCK => (libc::F_SETLK, libc::F_UNLCK),
        libc::F_TEST => (libc::F_GETLK, libc::F_RDLCK),
        _ => return Err(crate::Errno::INVAL),
    };
    let (l_type, l_whence) = (kind as i16, libc::SEEK_CUR as i16);
    let mut lock = libc::flock { l_type, l_whence, l_start: 0, l_len: length, l_pid: 0 };
    world.lock_record(current, fd, command, &mut lock)?;
    let is_held = command == libc::F_GETLK && c_int::from(lock.l_type) != libc::F_UNLCK;
    if is_held { Err(crate::Errno(libc::EACCES)) } else { Ok(()) }
}

/// The pipe's access mode decides the direction.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn vmsplice(
    fd: c_int,
    vectors: *const iovec,
    count: size_t,
    flags: c_uint,
) -> ssize_t {
    // SAFETY: the caller's own arguments.
    let call = |flags| unsafe { real::vmsplice(fd, vectors, count, flags) };
    in_fiber_or!(
        |current, os| {
            if let Some(world) = os.world() {
                return return_size(Err(world.refuse(current, "vmsplice")));
            }
            // SAFETY: F_GETFL takes no argument.
            let mode = unsafe { real::fcntl(fd, libc::F_GETFL, 0) };
            let (input, output) = match mode & libc::O_ACCMODE {
                _ if mode == -1 || count == 0 => (None, None),
                libc::O_RDONLY => (Some(fd), None),
                _ => (None, Some(fd)),
            };
            return_size(splice::transfer(current, input, output, flags, call))
        },
        || call(flags)
    )
}

aliases! {
    open64 = open(name: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    __open = open(name: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    __open64 = open(name: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    openat64 = openat(directory: c_int, name: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    creat64 = creat(name: *const c_char, mode: mode_t) -> c_int;
    pread64 = pread(fd: c_int, buffer: *mut c_void, length: size_t, offset: off_t) -> ssize_t;
    __pread64 = pread(fd: c_int, buffer: *mut c_void, length: size_t, offset: off_t) -> ssize_t;
    pwrite64 = pwrite(fd: c_int, buffer: *const c_void, length: size_t, offset: off_t) -> ssize_t;
    __pwrite64 = pwrite(fd: c_int, buffer: *const c_void, length: size_t, offset: off_t) -> ssize_t;
    preadv64 = preadv(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t;
    pwritev64 = pwritev(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t;
    preadv64v2 = preadv2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t,
        flags: c_int) -> ssize_t;
    pwritev64v2 = pwritev2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t,
        flags: c_int) -> ssize_t;
    lockf64 = lockf(fd: c_int, command: c_int, length: off_t) -> c_int;
    __open64_2 = __open_2(name: *const c_char, flags: c_int) -> c_int;
    __openat64_2 = __openat_2(directory: c_int, name: *const c_char, flags: c_int) -> c_int;
    __pread64_chk = __pread_chk(fd: c_int, buffer: *mut c_void, length: size_t, offset: off_t,
        capacity: size_t) -> ssize_t;
}

fn needs_mode(flags: c_int) -> bool {
    (flags & libc::O_CREAT) != 0 || (flags & libc::O_TMPFILE) == libc::O_TMPFILE
}
