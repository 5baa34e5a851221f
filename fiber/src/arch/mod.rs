//! What differs between processors: the thread pointer, the system-call instruction and the
//! registers that a backtrace starts from. No policy and no stack switch: see `coroutine.rs`.
//!
//! Every target file supplies the same items.

#[cfg(target_arch = "aarch64")]
mod aarch64;
#[cfg(target_arch = "aarch64")]
pub(crate) use aarch64::*;

#[cfg(target_arch = "x86_64")]
mod x86_64;
#[cfg(target_arch = "x86_64")]
pub(crate) use x86_64::*;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
compile_error!("Squall supports x86_64 and aarch64 Linux");
