//! What differs between x86_64 and aarch64. For `sysmon.rs` and `calls/`.

use libc::ucontext_t;

// glibc's `__tls_get_addr` is slow after a `dlopen` and may call malloc, which a signal handler
// must not. A preloaded library has static TLS, so this private version only adds offsets. aarch64
// does the same through its TLS descriptors.
#[cfg(target_arch = "x86_64")]
core::arch::global_asm!(
    ".pushsection .tbss.fiberize_anchor, \"awT\", @nobits",
    "fiberize_anchor: .zero 1",
    ".popsection",
    ".globl __tls_get_addr",
    ".hidden __tls_get_addr",
    ".type __tls_get_addr, @function",
    "__tls_get_addr:",
    ".cfi_startproc",
    "movq fiberize_anchor@gottpoff(%rip), %rax",
    "subq $fiberize_anchor@dtpoff, %rax",
    "addq %fs:0, %rax",
    "addq 8(%rdi), %rax",
    "ret",
    ".cfi_endproc",
    options(att_syntax),
);

/// The body of a naked function that calls `$prepare` and jumps to the address that it returns,
/// with the stack and the integer arguments unchanged.
#[cfg(target_arch = "x86_64")]
macro_rules! prepare_and_jump {
    ($prepare:path) => {
        core::arch::naked_asm!(
            "push rdi; push rsi; push rdx; push rcx; push r8; push r9; push rax",
            "call {}",
            "mov r11, rax",
            "pop rax; pop r9; pop r8; pop rcx; pop rdx; pop rsi; pop rdi",
            "jmp r11",
            sym $prepare,
        )
    };
}

#[cfg(target_arch = "aarch64")]
macro_rules! prepare_and_jump {
    ($prepare:path) => {
        core::arch::naked_asm!(
            "stp x29, x30, [sp, #-80]!",
            "stp x0, x1, [sp, #16]; stp x2, x3, [sp, #32]",
            "stp x4, x5, [sp, #48]; stp x6, x7, [sp, #64]",
            "bl {}",
            "mov x16, x0",
            "ldp x0, x1, [sp, #16]; ldp x2, x3, [sp, #32]",
            "ldp x4, x5, [sp, #48]; ldp x6, x7, [sp, #64]",
            "ldp x29, x30, [sp], #80",
            "br x16",
            sym $prepare,
        )
    };
}

/// Returns the address of the instruction that a signal has interrupted.
pub(crate) fn program_counter(context: &ucontext_t) -> usize {
    #[cfg(target_arch = "x86_64")]
    return context.uc_mcontext.gregs[libc::REG_RIP as usize] as usize;
    #[cfg(target_arch = "aarch64")]
    return context.uc_mcontext.pc as usize;
}

/// Whether the signal has interrupted a system call, which then restarts or has returned.
///
/// # Safety
/// The kernel has passed the context.
pub(crate) unsafe fn is_in_system_call(context: &ucontext_t) -> bool {
    let pc = program_counter(context);
    #[cfg(target_arch = "x86_64")]
    {
        const SYSCALL_BYTES: usize = 2;
        // The instruction leaves its return address in rcx. For a restart, the kernel steps back.
        let return_address = context.uc_mcontext.gregs[libc::REG_RCX as usize] as usize;
        return_address == pc || return_address == pc + SYSCALL_BYTES
    }
    #[cfg(target_arch = "aarch64")]
    {
        const SVC: u32 = 0xD400_0001;
        const PAGE_BYTES_MIN: usize = 4096;
        // SAFETY: both addresses lie in the page that the thread executes.
        let is_call = |at: usize| unsafe { *(at as *const u32) } == SVC;
        is_call(pc) || (!pc.is_multiple_of(PAGE_BYTES_MIN) && is_call(pc - size_of::<u32>()))
    }
}
