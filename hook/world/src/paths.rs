//! Calls on the names and permissions of files, and the working directory. A world has no symbolic
//! links, and its programs may access every file.

use crate::files::{below, path};
use crate::{return_value, return_zero, set_errno};
use core::ffi::{CStr, c_char, c_int, c_uint};
use libc::{AT_FDCWD, mode_t, ssize_t};
use squall_fiber::Current;
use squall_hook::{Errno, FileName, Result, World};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

list! {
    rename renameat renameat2 unlink unlinkat chmod fchmod fchmodat fchown access faccessat
    readlink readlinkat realpath getcwd chdir fchdir
}

world_hooks!(
    fn rename(from: *const c_char, to: *const c_char) -> c_int {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { renameat2(AT_FDCWD, from, AT_FDCWD, to, 0) }
    }

    fn renameat(from_base: c_int, from: *const c_char, to_base: c_int, to: *const c_char) -> c_int {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { renameat2(from_base, from, to_base, to, 0) }
    }

    fn renameat2(
        from_base: c_int,
        from: *const c_char,
        to_base: c_int,
        to: *const c_char,
        flags: c_uint,
    ) -> c_int {
        |current, world| {
            // SAFETY: the caller passes C strings.
            let (from, to) = unsafe {
                (below(current, world, from_base, from), below(current, world, to_base, to))
            };
            return_zero(from.and_then(|from| match flags {
                0 => world.rename(current, &from, &to?),
                libc::RENAME_NOREPLACE => world.rename_to_new(current, &from, &to?),
                _ => {
                    Err(world.refuse(current, "renameat2 with RENAME_EXCHANGE or RENAME_WHITEOUT"))
                }
            }))
        }
    }

    fn unlink(name: *const c_char) -> c_int {
        // SAFETY: the caller's own argument.
        |_, _| unsafe { unlinkat(AT_FDCWD, name, 0) }
    }

    fn unlinkat(base: c_int, name: *const c_char, flags: c_int) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { below(current, world, base, name) };
            return_zero(name.and_then(|name| match flags & libc::AT_REMOVEDIR {
                0 => world.remove_file(current, &name),
                _ => world.remove_directory(current, &name),
            }))
        }
    }

    fn chmod(name: *const c_char, mode: mode_t) -> c_int {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { fchmodat(AT_FDCWD, name, mode, 0) }
    }

    fn fchmod(fd: c_int, mode: mode_t) -> c_int {
        |current, world| return_zero(world.set_mode(current, FileName::Descriptor(fd), mode))
    }

    fn fchmodat(base: c_int, name: *const c_char, mode: mode_t, flags: c_int) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { below(current, world, base, name) };
            return_zero(name.and_then(|name| world.set_mode(current, FileName::Path(&name), mode)))
        }
    }

    /// All files belong to root. SQLite confirms that for its journal, if it runs as root.
    fn fchown(fd: c_int, user: libc::uid_t, group: libc::gid_t) -> c_int {
        |current, world| {
            return_zero(match [user, group] {
                [0 | u32::MAX, 0 | u32::MAX] => {
                    world.status(current, FileName::Descriptor(fd)).map(drop)
                }
                _ => Err(world.refuse(current, "fchown")),
            })
        }
    }

    fn access(name: *const c_char, mode: c_int) -> c_int {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { faccessat(AT_FDCWD, name, mode, 0) }
    }

    fn faccessat(base: c_int, name: *const c_char, mode: c_int, flags: c_int) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { below(current, world, base, name) };
            return_zero(name.and_then(|name| exists(current, world, &name)))
        }
    }

    fn readlink(name: *const c_char, buffer: *mut c_char, bytes: usize) -> ssize_t {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { readlinkat(AT_FDCWD, name, buffer, bytes) }
    }

    fn readlinkat(base: c_int, name: *const c_char, buffer: *mut c_char, bytes: usize) -> ssize_t {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { below(current, world, base, name) };
            let found = name.and_then(|name| exists(current, world, &name));
            return_value(found.and(Err::<i64, _>(Errno::INVAL))) as ssize_t
        }
    }

    fn realpath(name: *const c_char, resolved: *mut c_char) -> *mut c_char {
        // SAFETY: the caller passes a C string, and null or PATH_MAX bytes.
        |current, world| unsafe {
            let name = path(name).and_then(|name| canonical(current, world, name));
            return_path(name, resolved, libc::PATH_MAX as usize)
        }
    }

    fn getcwd(buffer: *mut c_char, bytes: usize) -> *mut c_char {
        |current, world| {
            let name = world.path_of(current, AT_FDCWD).map(|name| to_path(&name).to_owned());
            // SAFETY: the caller passes null or a buffer of that size.
            unsafe { return_path(name, buffer, bytes) }
        }
    }

    fn chdir(name: *const c_char) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { path(name) };
            return_zero(name.and_then(|name| world.change_directory(current, name)))
        }
    }

    fn fchdir(fd: c_int) -> c_int {
        |current, world| {
            let name = world.path_of(current, fd);
            return_zero(name.and_then(|name| world.change_directory(current, &name)))
        }
    }
);

fn to_path(name: &CStr) -> &Path {
    std::ffi::OsStr::from_bytes(name.to_bytes()).as_ref()
}

fn exists(current: Current<'_>, world: &dyn World, name: &CStr) -> Result<()> {
    world.status(current, FileName::Path(name)).map(drop)
}

fn canonical(current: Current<'_>, world: &dyn World, name: &CStr) -> Result<PathBuf> {
    exists(current, world, name)?;
    let mut canonical = to_path(&world.path_of(current, AT_FDCWD)?).to_owned();
    for component in to_path(name).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = canonical.pop(),
            _ => canonical.push(component),
        }
    }
    Ok(canonical)
}

/// Stores a path in `buffer`, or in memory from malloc if that is null.
///
/// # Safety
/// `buffer` is null or has that many bytes.
unsafe fn return_path(path: Result<PathBuf>, buffer: *mut c_char, bytes: usize) -> *mut c_char {
    let stored = path.and_then(|path| {
        let path = [path.as_os_str().as_bytes(), b"\0"].concat();
        if !buffer.is_null() && path.len() > bytes {
            return Err(Errno(libc::ERANGE));
        }
        let path = path.as_ptr().cast();
        // SAFETY: the path ends with a NUL, and fits.
        Ok(unsafe {
            if buffer.is_null() { libc::strdup(path) } else { libc::strcpy(buffer, path) }
        })
    });
    stored.inspect_err(|errno| set_errno(*errno)).unwrap_or_default()
}
