//! aarch64: the thread pointer is `tpidr_el0`, always writable from user space.
//!
//! Layout around the thread pointer (TLS variant I): glibc's `struct pthread` lies below it, then the two-word TCB
//! (dtv, private), then the static TLS images.
//!
//! ```text
//!   | struct pthread | TCB: dtv, private | executable's TLS | libs' TLS | ...
//!                    ^ tpidr_el0
//! ```

use crate::unwind::UnwindRegisters;
use core::arch::asm;
use core::ffi::c_void;

/// Whether this machine lets user space move its thread pointer: always, by the architecture.
pub(crate) fn can_set_thread_pointer() -> bool {
    true
}

/// The calling context's thread pointer.
#[inline(always)]
pub(crate) fn thread_pointer() -> usize {
    let value: usize;
    // SAFETY: reading tpidr_el0 is permitted at EL0 and has no effect.
    unsafe { asm!("mrs {}, tpidr_el0", out(reg) value, options(nostack, preserves_flags, nomem)) };
    value
}

/// Moves the thread pointer.
///
/// # Safety
/// `value` is the address of an initialised TCB (see `tls/`) that no other thread is running on. Until the old value
/// is back, the caller's function touches no thread-local: the compiler may have read the old address already.
#[inline(always)]
pub(crate) unsafe fn set_thread_pointer(value: usize) {
    // SAFETY: the caller vouches for `value`; writing tpidr_el0 is permitted at EL0.
    unsafe { asm!("msr tpidr_el0, {}", in(reg) value, options(nostack, preserves_flags)) };
}

/// Starts to fetch the cache line at an address, which need not be a valid one.
#[inline(always)]
pub(crate) fn prefetch(address: *const c_void) {
    // SAFETY: the instruction never faults.
    unsafe {
        asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly))
    };
}

/// A system call without libc: touches neither errno nor any interposed symbol. Returns `-errno` on failure.
///
/// # Safety
/// As for the system call itself.
#[inline(always)]
pub(crate) unsafe fn raw_syscall(number: i64, args: [i64; 6]) -> i64 {
    let result: i64;
    // SAFETY: registers as the aarch64 Linux system-call convention names them; only x0 is changed.
    unsafe {
        asm!("svc 0", in("x8") number, inlateout("x0") args[0] => result, in("x1") args[1], in("x2") args[2],
            in("x3") args[3], in("x4") args[4], in("x5") args[5], options(nostack));
    }
    result
}

/// DWARF numbers of the stack pointer and the frame pointer.
pub(crate) const DWARF_SP: gimli::Register = gimli::AArch64::SP;
pub(crate) const DWARF_FP: gimli::Register = gimli::AArch64::X29;

/// Reads the registers of the calling function. The program counter follows an instruction, as a
/// return address does.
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

/// Sets what [`float_control`] has read.
pub(crate) fn set_float_control(control: u32) {
    // SAFETY: the register has had this value.
    unsafe { asm!("msr fpcr, {}", in(reg) u64::from(control), options(nomem, nostack)) };
}
