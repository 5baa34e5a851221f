//! `libsquall.so`: the runtime and its hooks, for C and C++ programs.
//!
//! The crate has no Rust API. `include/squall.h` declares its functions, and the pages in `man/`
//! specify their effects, errors and waits. It uses only the runtime's public API.
//!
//! # Safety
//! All exported functions share one contract with their C callers:
//! - A pointer is null, or valid for its type. A handle comes from this library and is not freed.
//! - A function may be called with its argument on any thread, for as long as its page says.

mod call;
mod channel;
mod event;
mod ffi;
mod fiber;
mod group;
mod interrupt;
mod process;
mod scheduler;
mod timer;
