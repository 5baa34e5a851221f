//! What differs between processors: the thread pointer, the system-call instruction, the
//! floating-point state, the registers that a backtrace starts from, and a call on another stack.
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

impl FloatState {
    /// Makes this the processor's state, and returns the previous one.
    pub(crate) fn install(self) -> Self {
        let previous = Self::current();
        self.replace(previous);
        previous
    }
}
