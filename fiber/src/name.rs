//! A fiber's name, and how `std::thread::current()` and panic messages learn it.
//!
//! std cannot name a thread that it has not started. A fiber therefore writes its name into its new
//! `Thread` before other code has a handle to it. The place is measured on a named thread. If std
//! stores names in another way, fibers stay unnamed for std, and a test fails.

use crate::heap;
use core::ops::Deref;
use std::ffi::CString;
use std::sync::OnceLock;
use std::thread::{self, Thread};

/// On the runtime's heap, because a worker may drop it. gdb reads it as address and length.
#[derive(Clone)]
pub(crate) struct Name(heap::Box<[u8]>);

impl Name {
    pub(crate) fn new(text: &str) -> Self {
        let mut bytes = heap::Vec::with_capacity_in(text.len(), heap::Heap);
        bytes.extend_from_slice(text.as_bytes());
        Self(bytes.into_boxed_slice())
    }

    /// Makes an empty name with space for `bytes`.
    pub(crate) fn blank(bytes: usize) -> Self {
        Self(heap::collect(core::iter::repeat_n(0, bytes)).into_boxed_slice())
    }

    /// Stores only ASCII, so that a dump that reads meanwhile still gets a string.
    ///
    /// # Safety
    /// The name came from [`Name::blank`], with at least the length of `text`.
    pub(crate) unsafe fn overwrite(&self, text: &[u8]) {
        for (index, byte) in text.iter().enumerate() {
            let byte = if byte.is_ascii() { *byte } else { b'?' };
            // SAFETY: by the contract.
            unsafe { self.0.as_ptr().cast_mut().add(index).write_volatile(byte) };
        }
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

impl Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        // SAFETY: `new` has copied a string.
        unsafe { core::str::from_utf8_unchecked(&self.0) }.trim_end_matches('\0')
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
