//! aarch64: the thread pointer is `tpidr_el0`, always writable from user space.
//!
//! Layout around the thread pointer (TLS variant I): glibc's `struct pthread` lies below it, then
//! the two-word TCB (dtv, private), then the static TLS images.
//!
//! ```text
//!   | struct pthread | TCB: dtv, private | executable's TLS | libs' TLS | ...
//!                    ^ tpidr_el0
//! ```

use crate::unwind::UnwindRegisters;
use core::arch::asm;
use core::ffi::c_void;

pub(crate) fn can_set_thread_pointer() -> bool {
    true
}

#[inline(always)]
pub(crate) fn thread_pointer() -> usize {
    let value: usize;
    // SAFETY: reading tpidr_el0 is permitted at EL0 and has no effect.
    unsafe { asm!("mrs {}, tpidr_el0", out(reg) value, options(nostack, preserves_flags, nomem)) };
    value
}

/// # Safety
/// `value` is an initialised TCB (see `tls/`) that no other thread uses. Until the old value is
/// back, the calling function uses no thread-local: the compiler may have cached its address.
#[inline(always)]
pub(crate) unsafe fn set_thread_pointer(value: usize) {
    // SAFETY: the caller vouches for `value`; writing tpidr_el0 is permitted at EL0.
    unsafe { asm!("msr tpidr_el0, {}", in(reg) value, options(nostack, preserves_flags)) };
}

/// The address may be invalid.
#[inline(always)]
pub(crate) fn prefetch(address: *const c_void) {
    // SAFETY: the instruction never faults.
    unsafe {
        asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly))
    };
}

/// # Safety
/// As for [`crate::sys::raw_syscall`].
#[inline(always)]
pub(crate) unsafe fn raw_syscall(number: i64, args: [i64; 6]) -> i64 {
    let result: i64;
    // SAFETY: follows the Linux system-call convention, which changes only x0.
    unsafe {
        asm!("svc 0", in("x8") number, inlateout("x0") args[0] => result, in("x1") args[1],
            in("x2") args[2], in("x3") args[3], in("x4") args[4], in("x5") args[5],
            options(nostack));
    }
    result
}

pub(crate) const DWARF_SP: gimli::Register = gimli::AArch64::SP;
pub(crate) const DWARF_FP: gimli::Register = gimli::AArch64::X29;

/// Reads the caller's registers. Like a return address, `pc` follows an instruction.
#[inline(always)]
pub(crate) fn own_registers() -> UnwindRegisters {
    let (pc, sp, fp);
    // SAFETY: only copies registers. The output in x30 makes the function save its return address.
    unsafe {
        asm!("mov x9, sp", "mov x10, x29", "adr x30, .", out("x9") sp, out("x10") fp, out("x30") pc,
            options(nomem, preserves_flags));
    }
    UnwindRegisters { pc, sp, fp, link: 0 }
}

/// Reads the registers of the code that a signal has interrupted.
///
/// # Safety
/// `context` is what the kernel has passed to a handler with SA_SIGINFO.
pub(crate) unsafe fn interrupted_registers(context: *const c_void) -> UnwindRegisters {
    // SAFETY: by the contract.
    let saved = unsafe { &(*context.cast::<libc::ucontext_t>()).uc_mcontext };
    let [pc, sp, fp, link] =
        [saved.pc, saved.sp, saved.regs[29], saved.regs[30]].map(|value| value as usize);
    UnwindRegisters { pc, sp, fp, link }
}

/// Removes the pointer-authentication code that `-mbranch-protection` puts into a return address.
pub(crate) fn strip_signature(mut return_address: usize) -> usize {
    // SAFETY: `hint #7` is `xpaclri`. It changes only x30, and does nothing on older processors.
    unsafe {
        asm!("hint #7", inout("x30") return_address, options(nomem, nostack, preserves_flags))
    };
    return_address
}

/// Round to nearest with all exceptions masked.
pub(crate) const FLOAT_CONTROL_DEFAULT: u32 = 0;

/// Reads rounding, flush-to-zero and exception masks.
#[inline(always)]
pub(crate) fn float_control() -> u32 {
    let control: u64;
    // SAFETY: only reads the register.
    unsafe { asm!("mrs {}, fpcr", out(reg) control, options(nomem, nostack, preserves_flags)) };
    control as u32
}

pub(crate) fn set_float_control(control: u32) {
    // SAFETY: the register has had this value.
    unsafe { asm!("msr fpcr, {}", in(reg) u64::from(control), options(nomem, nostack)) };
}
