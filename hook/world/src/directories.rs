//! Creating, removing and listing directories.

use crate::files::path;
use crate::{return_zero, set_errno};
use core::ffi::{c_char, c_int};
use libc::{DIR, dirent64, mode_t};
use squall_fiber::Current;
use squall_hook::{DirectoryEntry, Errno, Result, World};
use std::os::fd::RawFd;

list! { mkdir rmdir opendir readdir readdir64 closedir dirfd }

world_hooks!(
    fn mkdir(name: *const c_char, mode: mode_t) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            let name = unsafe { path(name) };
            return_zero(name.and_then(|name| world.create_directory(current, name, mode)))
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
        // SAFETY: the caller passes a C string.
        |current, world| match open_stream(current, world, unsafe { path(name) }) {
            Ok(stream) => Box::into_raw(stream).cast(),
            Err(errno) => {
                set_errno(errno);
                core::ptr::null_mut()
            }
        }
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

fn open_stream(
    current: Current<'_>,
    world: &dyn World,
    name: Result<&core::ffi::CStr>,
) -> Result<Box<Stream>> {
    let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC;
    let fd = world.open(current, name?, flags, 0)?;
    match world.entries(current, fd) {
        Ok(entries) => {
            // SAFETY: a dirent64 of zeroes is valid.
            let dirent = unsafe { core::mem::zeroed() };
            Ok(Box::new(Stream { fd, entries: entries.into_iter(), dirent }))
        }
        Err(errno) => {
            let _ = world.close(current, fd);
            Err(errno)
        }
    }
}

aliases! {
    readdir = readdir64(stream: *mut DIR) -> *mut dirent64;
}
