//! The name of a fiber. It lives in the fiber's record, and a kernel thread gets only a copy.

use core::ffi::c_char;

use super::{Call, Word, fail};
use crate::place::{self, Place};
use crate::thread::{Name, Thread};

export! {
    pthread_setname_np => set_name;
    pthread_getname_np => get_name;
}

fn get_name(call: Call) -> Word {
    let Some(thread) = call.live_fiber() else { return call.libc() };
    let buffer_bytes = call.words[2] as usize;
    if buffer_bytes < size_of::<Name>() {
        return libc::ERANGE.into();
    }
    read_name(thread, call.pointer(1))
}

fn set_name(call: Call) -> Word {
    let Some(thread) = call.live_fiber() else { return call.libc() };
    // SAFETY: the caller passes a C string.
    if unsafe { libc::strlen(call.pointer(1)) } >= size_of::<Name>() {
        return libc::ERANGE.into();
    }
    write_name(thread, call.pointer(1))
}

/// Cuts a long name, as PR_SET_NAME does.
pub(super) fn write_name(thread: &Thread, text: *const c_char) -> Word {
    if text.is_null() {
        return fail(libc::EFAULT);
    }
    let mut name = Name::default();
    // SAFETY: the program passes a C string, or 16 bytes.
    unsafe { libc::strncpy(name.as_mut_ptr().cast(), text, name.len() - 1) };
    thread.rename(&name);
    if Thread::current().is_some_and(|own| core::ptr::eq(own, thread)) {
        match place::get() {
            Place::Thread | Place::Borrowed => thread.name_kernel_thread(),
            // That renames the worker, with `--name-workers`.
            Place::Program => place::enter_program(),
            Place::Runtime => {}
        }
    }
    0
}

pub(super) fn read_name(thread: &Thread, buffer: *mut Name) -> Word {
    // SAFETY: the program passes null or 16 bytes.
    let Some(buffer) = (unsafe { buffer.as_mut() }) else { return fail(libc::EFAULT) };
    *buffer = thread.name();
    0
}
