//! Creating, removing and listing directories.

use crate::files::{below, path};
use crate::{return_zero, set_errno};
use core::ffi::{c_char, c_int};
use libc::{DIR, dirent64, mode_t};
use squall_fiber::Current;
use squall_hook::{DirectoryEntry, Errno, Result, World};
use std::os::fd::RawFd;

list! { mkdir mkdirat rmdir opendir fdopendir readdir readdir64 closedir dirfd }

world_hooks!(
    fn mkdir(name: *const c_char, mode: mode_t) -> c_int {
        // SAFETY: the caller's own arguments.
        |_, _| unsafe { mkdirat(libc::AT_FDCWD, name, mode) }
    }

    fn mkdirat(base: c_int, name: *const c_char, mode: mode_t) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { below(current, world, base, name) };
            return_zero(name.and_then(|name| world.create_directory(current, &name, mode)))
        }
    }

    fn rmdir(name: *const c_char) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { path(name) };
            return_zero(name.and_then(|name| world.remove_directory(current, name)))
        }
    }

    fn opendir(name: *const c_char) -> *mut DIR {
        |current, world| {
            let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC;
            // SAFETY: the caller passes a C string.
            let fd = unsafe { path(name) }.and_then(|name| world.open(current, name, flags, 0));
            return_stream(fd.and_then(|fd| {
                Stream::new(current, world, fd).inspect_err(|_| _ = world.close(current, fd))
            }))
        }
    }

    fn fdopendir(fd: c_int) -> *mut DIR {
        |current, world| return_stream(Stream::new(current, world, fd))
    }

    fn readdir64(stream: *mut DIR) -> *mut dirent64 {
        |_, _| {
            // SAFETY: in a world every open `DIR` is a `Stream` from `opendir`.
            let Some(stream) = (unsafe { stream.cast::<Stream>().as_mut() }) else {
                set_errno(Errno::BADF);
                return core::ptr::null_mut();
            };
            let Some(entry) = stream.entries.next() else { return core::ptr::null_mut() };
            let name = entry.name.as_bytes_with_nul();
            let dirent = &mut stream.dirent;
            dirent.d_ino = entry.inode;
            dirent.d_type = if entry.is_directory { libc::DT_DIR } else { libc::DT_REG };
            dirent.d_reclen = size_of::<dirent64>() as u16;
            // A world's names fit. The last byte stays NUL.
            let capacity = dirent.d_name.len() - 1;
            for (to, from) in dirent.d_name[..capacity].iter_mut().zip(name) {
                *to = *from as c_char;
            }
            &raw mut *dirent
        }
    }

    fn closedir(stream: *mut DIR) -> c_int {
        |current, world| {
            if stream.is_null() {
                return return_zero(Err(Errno::BADF));
            }
            // SAFETY: in a world every `DIR` is a `Stream` from `opendir`. The caller gives it up.
            let stream = unsafe { Box::from_raw(stream.cast::<Stream>()) };
            return_zero(world.close(current, stream.fd))
        }
    }

    fn dirfd(stream: *mut DIR) -> c_int {
        // SAFETY: as in `readdir64`.
        |_, _| match unsafe { stream.cast::<Stream>().as_ref() } {
            Some(stream) => stream.fd,
            None => return_zero(Err(Errno::INVAL)),
        }
    }
);

/// A simulated `DIR`: a snapshot of the entries at `opendir`.
struct Stream {
    fd: RawFd,
    entries: std::vec::IntoIter<DirectoryEntry>,
    /// What `readdir` returned last.
    dirent: dirent64,
}

impl Stream {
    fn new(current: Current<'_>, world: &dyn World, fd: RawFd) -> Result<Self> {
        let entries = world.entries(current, fd)?.into_iter();
        // SAFETY: a dirent64 of zeroes is valid.
        Ok(Self { fd, entries, dirent: unsafe { core::mem::zeroed() } })
    }
}

fn return_stream(stream: Result<Stream>) -> *mut DIR {
    let stream = stream.inspect_err(|errno| set_errno(*errno));
    stream.map_or(core::ptr::null_mut(), |stream| Box::into_raw(Box::new(stream)).cast())
}

aliases! {
    readdir = readdir64(stream: *mut DIR) -> *mut dirent64;
}
