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

/// The floating-point environment: the flags of FPSR above the mode of FPCR.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FloatState(u64);

impl FloatState {
    /// Round to nearest, with all exceptions masked and none raised.
    pub(crate) const DEFAULT: Self = Self(0);
    /// Differs from every state of the processor.
    pub(crate) const NONE: Self = Self(u64::MAX);
    const MODE: u64 = 0xFFFF_FFFF;

    #[inline(always)]
    pub(crate) fn current() -> Self {
        let (mode, flags): (u64, u64);
        // SAFETY: only reads the registers.
        unsafe {
            asm!("mrs {}, fpcr", "mrs {}, fpsr", out(reg) mode, out(reg) flags,
                options(nomem, nostack, preserves_flags));
        }
        Self((flags << 32) | mode)
    }

    /// Keeps only the exception flags.
    #[inline(always)]
    pub(crate) fn with_default_mode(self) -> Self {
        Self(self.0 & !Self::MODE)
    }

    /// Makes this the processor's state instead of `current`.
    pub(crate) fn replace(self, current: Self) {
        // SAFETY: the register has had this value.
        unsafe { asm!("msr fpsr, {}", in(reg) self.0 >> 32, options(nomem, nostack)) };
        // A write of the mode drains the pipeline.
        if self.0 & Self::MODE != current.0 & Self::MODE {
            // SAFETY: as above.
            unsafe { asm!("msr fpcr, {}", in(reg) self.0 & Self::MODE, options(nomem, nostack)) };
        }
    }
}

/// Calls `f(argument)` with the stack pointer at `top`. Unwinders find the caller.
///
/// # Safety
/// `top` is the 16-byte aligned end of an unused stack.
#[unsafe(naked)]
pub(crate) unsafe extern "C-unwind" fn call_on_stack(
    argument: *mut (),
    f: unsafe extern "C-unwind" fn(*mut ()),
    top: usize,
) {
    core::arch::naked_asm!(
        ".cfi_startproc",
        "stp x29, x30, [sp, #-16]!; .cfi_def_cfa_offset 16",
        ".cfi_offset x29, -16; .cfi_offset x30, -8",
        "mov x29, sp; .cfi_def_cfa_register x29",
        "mov sp, x2; blr x1",
        "mov sp, x29; ldp x29, x30, [sp], #16",
        ".cfi_def_cfa sp, 0; .cfi_restore x29; .cfi_restore x30",
        "ret",
        ".cfi_endproc",
    )
}
