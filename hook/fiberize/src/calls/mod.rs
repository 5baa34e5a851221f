//! The exported functions. Each passes its call to a handler, which serves a family of functions.
//!
//! Their arguments and results are all integers or pointers, so one signature fits all: a function
//! ignores the words after its last argument. Only the low half of an `int` is defined.
//!
//! `pthread_cancel` unwinds through handlers, so they own nothing while they wait.
//!
//! | file | functions |
//! |---|---|
//! | `create.rs`, `join.rs`, `cancel.rs` | the life of a thread |
//! | `waits.rs` | input and output, and the protocol that all waits follow |
//! | `locks.rs`, `futex.rs`, `sleeps.rs`, `output.rs` | the waits that need more than that |
//! | `signals.rs`, `actions.rs` | masks and delivery; handlers |
//! | `kernel_state.rs`, `names.rs`, `bound.rs` | what the kernel keeps for each thread |
//! | `descriptors.rs`, `processes.rs` | opening and closing; children and users |
//! | `system_calls.rs` | `syscall`, which leads to most of the others |

/// Exports each name with the handler on its right.
macro_rules! export {
    ($($($name:ident)+ => $handler:expr;)*) => {$($(
        symbol!($name);

        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name(
            a: Word, b: Word, c: Word, d: Word, e: Word, f: Word, g: Word, h: Word,
        ) -> Word {
            // SAFETY: the program calls the function as libc specifies it.
            let call = unsafe { Call::new(&$name::SYMBOL, [a, b, c, d, e, f, g, h]) };
            let handler: fn(Call) -> Word = $handler;
            // Such a child has no fibers, and the hooks' tables describe its parent.
            if squall_fiber::child::is_cloned_child() { call.libc() } else { handler(call) }
        }
    )+)*};
}

/// Exports functions that no frame may wrap: they return twice, or take any number of arguments.
/// The closure runs first, and gets the second argument.
macro_rules! export_frameless {
    ($($($name:ident)+ => $prepare:expr;)*) => {$($(
        symbol!($name);

        #[unsafe(naked)]
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name() {
            extern "C" fn prepare(_: Word, second: Word) -> usize {
                let prepare: fn(Word) = $prepare;
                prepare(second);
                $name::SYMBOL.address(&$name::SYMBOL.hook)
            }
            prepare_and_jump!(prepare)
        }
    )+)*};
}

/// Defines `$name::SYMBOL`. It resolves at load time, because `dlsym` is not async-signal-safe.
macro_rules! symbol {
    ($name:ident) => {
        #[allow(non_snake_case, reason = "libc's own names")]
        pub(super) mod $name {
            use crate::calls::Symbol;

            pub(in crate::calls) static SYMBOL: Symbol =
                Symbol::new(concat!(stringify!($name), "\0"));

            #[used]
            #[unsafe(link_section = ".init_array")]
            static RESOLVE: extern "C" fn() = {
                extern "C" fn resolve() {
                    SYMBOL.resolve();
                }
                resolve
            };
        }
    };
}

mod actions;
mod bound;
mod cancel;
mod create;
mod descriptors;
mod futex;
mod join;
mod kernel_state;
mod locks;
mod names;
mod output;
mod processes;
mod signals;
mod sleeps;
mod system_calls;
mod waits;

use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicUsize, Ordering};

pub(crate) use actions::catch_broken_pipes;
pub(crate) use cancel::{cancel_caller, cancel_caller_later};

use crate::sys;
use crate::thread::Thread;

type Word = c_long;
type Function = unsafe extern "C-unwind" fn(Word, Word, Word, Word, Word, Word, Word, Word) -> Word;

/// The addresses of the two implementations of a function. Both are 0 until it is resolved.
struct Symbol {
    /// Ends with NUL.
    name: &'static str,
    libc: AtomicUsize,
    /// libc's function if there is no hook.
    hook: AtomicUsize,
}

impl Symbol {
    const fn new(name: &'static str) -> Self {
        Self { name, libc: AtomicUsize::new(0), hook: AtomicUsize::new(0) }
    }

    #[cold]
    fn resolve(&self) {
        extern "C" fn missing() -> Word {
            fail(libc::ENOSYS)
        }
        // SAFETY: the name is a C string.
        let next = unsafe { libc::dlsym(libc::RTLD_NEXT, self.name.as_ptr().cast()) };
        let libc = if next.is_null() { missing as *const () as usize } else { next as usize };
        let name = self.name.trim_end_matches('\0');
        let hook = squall_fiberize_hooks::hooked_symbols().find(|(hooked, _)| *hooked == name);
        self.libc.store(libc, Ordering::Relaxed);
        self.hook.store(hook.map_or(libc, |(_, address)| address), Ordering::Relaxed);
    }

    /// Returns `self.libc` or `self.hook`, and resolves them if necessary.
    /// Another library's constructor may call before this library's have run.
    #[inline(always)]
    fn address(&self, which: &AtomicUsize) -> usize {
        if which.load(Ordering::Relaxed) == 0 {
            self.resolve();
        }
        which.load(Ordering::Relaxed)
    }
}

/// A call whose arguments are valid for its function.
#[derive(Clone, Copy)]
struct Call {
    symbol: &'static Symbol,
    words: [Word; 8],
}

impl Call {
    /// # Safety
    /// The arguments are valid for the function while the value is used.
    #[inline(always)]
    unsafe fn new<const N: usize>(symbol: &'static Symbol, words: [Word; N]) -> Self {
        Self { symbol, words: sys::padded(&words) }
    }

    /// Replaces an argument by one with the same meaning.
    fn with(mut self, index: usize, word: impl Into<Word>) -> Self {
        self.words[index] = word.into();
        self
    }

    /// Passes the arguments to a function that takes the same.
    fn to(self, symbol: &'static Symbol) -> Self {
        Self { symbol, ..self }
    }

    fn int(self, index: usize) -> c_int {
        self.words[index] as c_int
    }

    fn pointer<T>(self, index: usize) -> *mut T {
        self.words[index] as *mut T
    }

    /// The fiber that the first argument names, for functions that take a `pthread_t` there.
    fn fiber<'a>(self) -> Option<&'a Thread> {
        // SAFETY: by the contract of `new`.
        unsafe { Thread::of(self.words[0] as libc::pthread_t) }
    }

    /// As [`Call::fiber`], but `None` in a forked child: the kernel knows the one that is left.
    fn live_fiber<'a>(self) -> Option<&'a Thread> {
        self.fiber().filter(|_| !squall_fiber::is_forked_child())
    }

    /// Whether the first argument is the caller's own `pthread_t`.
    fn names_caller(self) -> bool {
        self.words[0] == sys::pthread_self() as Word
    }

    #[inline(always)]
    fn invoke(self, which: &AtomicUsize) -> Word {
        let [a, b, c, d, e, f, g, h] = self.words;
        let address = self.symbol.address(which);
        // SAFETY: by the contract of `new`, and see the top of the file.
        unsafe { core::mem::transmute::<usize, Function>(address)(a, b, c, d, e, f, g, h) }
    }

    /// Calls libc. If that blocks a worker, sysmon moves the fiber.
    #[inline(always)]
    fn libc(self) -> Word {
        self.invoke(&self.symbol.libc)
    }

    /// Calls the hook. A forked child has no fibers, and the hooks' tables describe its parent.
    #[inline(always)]
    fn hook(self) -> Word {
        let Symbol { libc, hook, .. } = self.symbol;
        crate::place::in_runtime(|| {
            self.invoke(if squall_fiber::is_forked_child() { libc } else { hook })
        })
    }
}

/// Fails as most of libc does.
fn fail(errno: c_int) -> Word {
    sys::set_errno(errno);
    -1
}

/// Returns the errno of a call that has returned -1, and else 0.
fn error_of(result: Word) -> c_int {
    if result as c_int == -1 { sys::errno() } else { 0 }
}

// The results of C11's thread functions.
const THRD_SUCCESS: Word = 0;
const THRD_ERROR: Word = 2;
const THRD_TIMEDOUT: Word = 4;

/// Converts the error number of a pthread function.
fn to_c11(error: Word) -> Word {
    match error as c_int {
        0 => THRD_SUCCESS,
        libc::ETIMEDOUT => THRD_TIMEDOUT,
        _ => THRD_ERROR,
    }
}
