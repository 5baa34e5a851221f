//! x86_64: the thread pointer is the FS base; `wrfsbase` writes it from user space in about 12 ns
//! where the kernel has enabled FSGSBASE (Linux 5.9 and later), which the auxiliary vector reports.
//!
//! TLS variant II: static TLS lies below the thread pointer, glibc's `struct pthread` starts at it.
//!
//! ```text
//!   | ... libc's TLS | libs' TLS | executable's TLS | TCB: self, dtv, self, ..., canary, ... |
//!                                                   ^ FS base
//! ```

use crate::unwind::UnwindRegisters;
use core::arch::asm;
use core::ffi::c_void;
use core::mem::MaybeUninit;

/// Bit in `AT_HWCAP2`: the kernel lets user space execute `wrfsbase`.
const HWCAP2_FSGSBASE: u64 = 1 << 1;

pub(crate) fn can_set_thread_pointer() -> bool {
    // SAFETY: getauxval only reads the auxiliary vector.
    (unsafe { libc::getauxval(libc::AT_HWCAP2) } & HWCAP2_FSGSBASE) != 0
}

#[inline(always)]
pub(crate) fn thread_pointer() -> usize {
    let value: usize;
    // SAFETY: the x86_64 TLS ABI stores the thread pointer's own value in the first word of the
    // TCB.
    unsafe { asm!("mov {}, fs:[0]", out(reg) value, options(nostack, preserves_flags, readonly)) };
    value
}

/// # Safety
/// `value` is an initialised TCB (see `tls/`) that no other thread uses. Until the old value is
/// back, the calling function uses no thread-local: the compiler may have cached its address.
#[inline(always)]
pub(crate) unsafe fn set_thread_pointer(value: usize) {
    // SAFETY: by the contract. A second TCB exists only if the kernel allows the instruction.
    unsafe { asm!("wrfsbase {}", in(reg) value, options(nostack, preserves_flags)) };
}

/// The address may be invalid.
#[inline(always)]
pub(crate) fn prefetch(address: *const c_void) {
    // SAFETY: the instruction never faults.
    unsafe {
        core::arch::x86_64::_mm_prefetch::<{ core::arch::x86_64::_MM_HINT_T0 }>(address.cast())
    };
}

/// # Safety
/// As for [`crate::sys::raw_syscall`].
#[inline(always)]
pub(crate) unsafe fn raw_syscall(number: i64, args: [i64; 6]) -> i64 {
    let result: i64;
    // SAFETY: follows the Linux system-call convention, which clobbers rcx and r11.
    unsafe {
        asm!("syscall", inlateout("rax") number => result, in("rdi") args[0], in("rsi") args[1],
            in("rdx") args[2], in("r10") args[3], in("r8") args[4], in("r9") args[5],
            lateout("rcx") _, lateout("r11") _, options(nostack));
    }
    result
}

pub(crate) const DWARF_SP: gimli::Register = gimli::X86_64::RSP;
pub(crate) const DWARF_FP: gimli::Register = gimli::X86_64::RBP;

/// Reads the caller's registers. Like a return address, `pc` follows an instruction.
#[inline(always)]
pub(crate) fn own_registers() -> UnwindRegisters {
    let (pc, sp, fp);
    // SAFETY: only copies registers.
    unsafe {
        asm!("mov rax, rsp", "mov rcx, rbp", "lea rdx, [rip]", out("rax") sp, out("rcx") fp,
            out("rdx") pc, options(nomem, preserves_flags));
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
    let [pc, sp, fp] =
        [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP].map(|at| saved.gregs[at as usize] as usize);
    UnwindRegisters { pc, sp, fp, link: 0 }
}

/// Return addresses carry no signature on this processor.
pub(crate) fn strip_signature(return_address: usize) -> usize {
    return_address
}

/// The floating-point environment. From bit 0: MXCSR, and the x87 control word and exception flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FloatState(u64);

impl FloatState {
    /// Round to nearest, with all exceptions masked and none raised.
    pub(crate) const DEFAULT: Self = Self(0x0000_037F_1F80);
    /// Differs from every state of the processor.
    pub(crate) const NONE: Self = Self(u64::MAX);
    const FLAGS: u64 = 0x00FF_0000_003F;

    #[inline(always)]
    pub(crate) fn current() -> Self {
        let (mut sse, mut control) = (MaybeUninit::<u32>::uninit(), MaybeUninit::<u16>::uninit());
        let status: u16;
        // SAFETY: the instructions fill the three variables.
        unsafe {
            asm!("stmxcsr [{}]", "fnstcw [{}]", "fnstsw ax", in(reg) sse.as_mut_ptr(),
                in(reg) control.as_mut_ptr(), out("ax") status, options(nostack, preserves_flags));
            let x87 = (u64::from(status as u8) << 16) | u64::from(control.assume_init());
            Self((x87 << 16) | u64::from(sse.assume_init()))
        }
    }

    /// Keeps only the exception flags.
    #[inline(always)]
    pub(crate) fn with_default_mode(self) -> Self {
        // Set while a raised x87 exception is not masked.
        const PENDING: u64 = 0x80 << 32;
        Self(Self::DEFAULT.0 | (self.0 & Self::FLAGS & !PENDING))
    }

    /// Makes this the processor's state instead of `current`.
    pub(crate) fn replace(self, current: Self) {
        let [sse, control, status] = [0, 16, 32].map(|shift| u32::from((self.0 >> shift) as u16));
        // SAFETY: the register has had this value.
        unsafe { asm!("ldmxcsr [{}]", in(reg) &sse, options(nostack)) };
        if self.0 >> 16 != current.0 >> 16 {
            // Only the whole environment can set x87 flags. Its registers are empty in a call.
            let environment: [u32; 7] = [control, status, 0xFFFF, 0, 0, 0, 0];
            // SAFETY: reads the array. `fnclex` keeps another fiber's flag from trapping here.
            unsafe { asm!("fnclex", "fldenv [{}]", in(reg) &environment, options(nostack)) };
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
        "push rbp; .cfi_def_cfa_offset 16; .cfi_offset rbp, -16",
        "mov rbp, rsp; .cfi_def_cfa_register rbp",
        "mov rsp, rdx; call rsi",
        "leave; .cfi_def_cfa rsp, 8",
        "ret",
        ".cfi_endproc",
    )
}
