//! Calls that a world refuses by name. They would reach the real machine, or pass a simulated
//! descriptor to its kernel.

use crate::{return_zero, set_errno};
use core::ffi::{c_char, c_int, c_long, c_uint, c_void};
use libc::{dev_t, gid_t, mode_t, off_t, pid_t, uid_t};
use squall_hook::in_world_or;

type Path = *const c_char;
type Pointer = *mut c_void;

/// What a function returns after an error.
trait Failed {
    const VALUE: Self;
}

impl Failed for c_int {
    const VALUE: Self = -1;
}

impl Failed for c_long {
    const VALUE: Self = -1;
}

impl Failed for Pointer {
    const VALUE: Self = core::ptr::null_mut();
}

impl Failed for () {
    const VALUE: Self = ();
}

macro_rules! refused {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        list! { mmap mmap64 $($name)* }

        world_hooks!($(
            fn $name($($argument: $type),*) -> $result {
                |current, world| {
                    set_errno(world.refuse(current, stringify!($name)));
                    <$result>::VALUE
                }
            }
        )*);
    };
}

refused! {
    // Processes.
    fork() -> pid_t;
    execv(path: Path, arguments: Pointer) -> c_int;
    execve(path: Path, arguments: Pointer, environment: Pointer) -> c_int;
    execvp(file: Path, arguments: Pointer) -> c_int;
    kill(process: pid_t, signal: c_int) -> c_int;
    killpg(group: pid_t, signal: c_int) -> c_int;
    chroot(path: Path) -> c_int;

    // Links and special files.
    link(from: Path, to: Path) -> c_int;
    linkat(from_base: c_int, from: Path, to_base: c_int, to: Path, flags: c_int) -> c_int;
    symlink(target: Path, path: Path) -> c_int;
    symlinkat(target: Path, base: c_int, path: Path) -> c_int;
    memfd_create(name: Path, flags: c_uint) -> c_int;
    mkfifo(path: Path, mode: mode_t) -> c_int;
    mkfifoat(base: c_int, path: Path, mode: mode_t) -> c_int;
    mknod(path: Path, mode: mode_t, device: dev_t) -> c_int;
    mknodat(base: c_int, path: Path, mode: mode_t, device: dev_t) -> c_int;

    // Attributes of files.
    chown(path: Path, user: uid_t, group: gid_t) -> c_int;
    lchown(path: Path, user: uid_t, group: gid_t) -> c_int;
    fchownat(base: c_int, path: Path, user: uid_t, group: gid_t, flags: c_int) -> c_int;
    utime(path: Path, times: Pointer) -> c_int;
    utimes(path: Path, times: Pointer) -> c_int;
    futimens(fd: c_int, times: Pointer) -> c_int;
    utimensat(base: c_int, path: Path, times: Pointer, flags: c_int) -> c_int;
    getxattr(path: Path, name: Path, value: Pointer, bytes: usize) -> c_long;
    fgetxattr(fd: c_int, name: Path, value: Pointer, bytes: usize) -> c_long;
    setxattr(path: Path, name: Path, value: Pointer, bytes: usize, flags: c_int) -> c_int;
    fsetxattr(fd: c_int, name: Path, value: Pointer, bytes: usize, flags: c_int) -> c_int;
    statfs(path: Path, result: Pointer) -> c_int;
    statfs64(path: Path, result: Pointer) -> c_int;
    fstatfs(fd: c_int, result: Pointer) -> c_int;
    fstatfs64(fd: c_int, result: Pointer) -> c_int;
    statvfs(path: Path, result: Pointer) -> c_int;
    statvfs64(path: Path, result: Pointer) -> c_int;
    fstatvfs(fd: c_int, result: Pointer) -> c_int;
    fstatvfs64(fd: c_int, result: Pointer) -> c_int;

    // glibc makes the system calls of these without passing a hook.
    fopen(path: Path, mode: Path) -> Pointer;
    fopen64(path: Path, mode: Path) -> Pointer;
    tmpfile() -> Pointer;
    tmpfile64() -> Pointer;
    mkstemp(template: Pointer) -> c_int;
    mkstemp64(template: Pointer) -> c_int;
    mkostemp(template: Pointer, flags: c_int) -> c_int;
    mkostemp64(template: Pointer, flags: c_int) -> c_int;
    mkdtemp(template: Pointer) -> Pointer;
    remove(path: Path) -> c_int;
    scandir(path: Path, entries: Pointer, filter: Pointer, order: Pointer) -> c_int;
    scandir64(path: Path, entries: Pointer, filter: Pointer, order: Pointer) -> c_int;
    rewinddir(stream: Pointer) -> ();
    seekdir(stream: Pointer, position: c_long) -> ();
    telldir(stream: Pointer) -> c_long;
    getifaddrs(result: Pointer) -> c_int;
}

/// Refuses to map a file. Needs no `dlsym`, which allocates: allocators call this.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    address: Pointer,
    bytes: usize,
    access: c_int,
    flags: c_int,
    fd: c_int,
    offset: off_t,
) -> Pointer {
    let arguments = [address as _, bytes as _, access.into(), flags.into(), fd.into(), offset];
    // SAFETY: the caller's own arguments.
    let map = || match unsafe { crate::real::system_call(libc::SYS_mmap, arguments) } {
        Ok(address) => address as Pointer,
        Err(errno) => return_zero(Err(errno)) as isize as Pointer,
    };
    if (flags & libc::MAP_ANONYMOUS) != 0 {
        return map();
    }
    in_world_or(
        |current, world| {
            set_errno(world.refuse(current, "mmap of a file"));
            libc::MAP_FAILED
        },
        map,
    )
}

aliases! {
    mmap64 = mmap(address: Pointer, bytes: usize, access: c_int, flags: c_int, fd: c_int,
        offset: off_t) -> Pointer;
}
