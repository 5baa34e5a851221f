//! A fiber's name, and how `std::thread::current()` and panic messages learn it.
//!
//! std cannot name a thread that it has not started. A fiber therefore writes its name into its new
//! `Thread` before other code has a handle to it. The place is measured on a named thread. If std
//! stores names in another way, fibers stay unnamed for std, and a test fails.

use crate::heap;
use core::ops::Deref;
use core::sync::atomic::{AtomicU8, Ordering};
use std::ffi::CString;
use std::sync::OnceLock;
use std::thread::{self, Thread};

/// On the runtime's heap, because a worker may drop it. gdb reads it as address and length.
///
/// A [foreign](crate::foreign) fiber can be renamed at any time. Code that inspects arbitrary
/// fibers therefore copies the name, and does not borrow it.
pub(crate) struct Name(heap::Box<[AtomicU8]>);

impl Name {
    pub(crate) fn new(text: &str) -> Self {
        Self(heap::collect(text.bytes().map(AtomicU8::new)).into_boxed_slice())
    }

    /// Makes an empty name with space for `bytes`.
    pub(crate) fn blank(bytes: usize) -> Self {
        Self(heap::collect((0..bytes).map(|_| AtomicU8::new(0))).into_boxed_slice())
    }

    /// Stores only ASCII, so that a dump that reads meanwhile still gets a string.
    ///
    /// # Safety
    /// The name came from [`Name::blank`], and no `&str` borrows it.
    pub(crate) unsafe fn overwrite(&self, text: &[u8]) {
        for (own, byte) in self.0.iter().zip(text) {
            own.store(if byte.is_ascii() { *byte } else { b'?' }, Ordering::Relaxed);
        }
    }

    /// Copies as much as fits, and returns its length. Async-signal-safe.
    pub(crate) fn copy_to(&self, buffer: &mut [u8]) -> usize {
        let mut length = 0;
        for (index, (place, byte)) in buffer.iter_mut().zip(self.0.iter()).enumerate() {
            *place = byte.load(Ordering::Relaxed);
            length = if *place == 0 { length } else { index + 1 };
        }
        length
    }

    pub(crate) fn to_text(&self) -> String {
        let mut bytes = vec![0; self.0.len()];
        let length = self.copy_to(&mut bytes);
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    /// Names the caller for std. Called by a fiber with private thread-locals, before its task.
    #[cold]
    pub(crate) fn publish_to_std(&self) {
        if crate::foreign::is_enabled() {
            return;
        }
        let (Some(index), Ok(name)) = (NAME_WORD.get(), CString::new(&**self)) else { return };
        let thread = thread::current();
        if let (Some(words), None) = (words_of(&thread), thread.name()) {
            // SAFETY: `measure` has found the field, which is empty. No other handle exists yet.
            unsafe { words.add(*index).cast::<Option<CString>>().write(Some(name)) };
        }
    }
}

impl Clone for Name {
    fn clone(&self) -> Self {
        Self::new(self)
    }
}

impl Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        // SAFETY: the bytes are a string, and by the contract of `overwrite` they do not change.
        unsafe {
            let bytes = core::slice::from_raw_parts(self.0.as_ptr().cast(), self.0.len());
            core::str::from_utf8_unchecked(bytes).trim_end_matches('\0')
        }
    }
}

/// The index of the name among the words behind a `Thread`.
static NAME_WORD: OnceLock<usize> = OnceLock::new();
/// Two reference counts, the id, the parker, and the address and length of the name.
const THREAD_WORDS: usize = 6;

fn words_of(thread: &Thread) -> Option<*mut usize> {
    // SAFETY: the sizes are equal, and a handle of one word is a pointer.
    (size_of::<Thread>() == size_of::<usize>())
        .then(|| unsafe { core::mem::transmute_copy(thread) })
}

/// Finds where std keeps the name of `named`: the address of a C string, and its length with NUL.
pub(crate) fn measure(named: &Thread) {
    let (Some(words), Some(name)) = (words_of(named), named.name()) else { return };
    // SAFETY: the words lie in the allocation that `named` keeps alive.
    let pair = |index| unsafe { words.add(index).cast::<[usize; 2]>().read_volatile() };
    if let Some(index) =
        (2..THREAD_WORDS - 1).find(|index| pair(*index) == [name.as_ptr() as usize, name.len() + 1])
    {
        NAME_WORD.get_or_init(|| index);
    }
}
