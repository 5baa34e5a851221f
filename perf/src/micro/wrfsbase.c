// Lets fibers have private thread-locals under valgrind. `requests.rs` compiles and preloads it.
//
// valgrind lacks `wrfsbase`, the instruction that switches thread-locals. The runtime then lets
// fibers share those of their worker, and kvserver hangs: std's channels keep state there. This
// library announces the instruction, and replaces it with the system call of the same effect.

#ifdef __x86_64__
#define _GNU_SOURCE
#include <signal.h>
#include <string.h>
#include <sys/auxv.h>
#include <ucontext.h>

enum { HWCAP2_FSGSBASE = 1 << 1, INSTRUCTION_BYTES = 5 };

// In the order of their numbers in an instruction.
static const int REGISTERS[] = {
    REG_RAX, REG_RCX, REG_RDX, REG_RBX, REG_RSP, REG_RBP, REG_RSI, REG_RDI,
    REG_R8,  REG_R9,  REG_R10, REG_R11, REG_R12, REG_R13, REG_R14, REG_R15,
};

unsigned long __getauxval(unsigned long type);

unsigned long getauxval(unsigned long type) {
    return __getauxval(type) | (type == AT_HWCAP2 ? HWCAP2_FSGSBASE : 0);
}

// The arguments of `set_base`. The signal's frame occupies the stack.
__thread struct { greg_t next_instruction, base; } pending
    __attribute__((tls_model("initial-exec"), visibility("hidden")));

// Runs after the handler, because valgrind restores the old base when a handler returns. Preserves
// all registers, the flags and the red zone.
void set_base(void) __attribute__((visibility("hidden")));
__asm__(".text\n"
        "set_base:\n"
        "  lea -136(%rsp), %rsp\n"
        "  push %rax; push %rcx; push %rsi; push %rdi; push %r11\n"
        "  mov pending@gottpoff(%rip), %rax\n"
        "  mov %fs:(%rax), %rcx\n"
        "  mov %rcx, 40(%rsp)\n"
        "  mov %fs:8(%rax), %rsi\n"
        "  mov $0x1002, %edi\n" // ARCH_SET_FS
        "  mov $158, %eax\n"    // SYS_arch_prctl
        "  syscall\n"
        "  pop %r11; pop %rdi; pop %rsi; pop %rcx; pop %rax\n"
        "  ret $128\n");

static void on_illegal_instruction(int number, siginfo_t *info, void *context) {
    greg_t *saved = ((ucontext_t *)context)->uc_mcontext.gregs;
    const unsigned char *code = (const unsigned char *)saved[REG_RIP];
    // The second byte has the highest bit of the register's number, the last byte the other three.
    const unsigned char opcode[] = {code[0], code[1] & ~1, code[2], code[3], code[4] & ~7};
    if (memcmp(opcode, "\xf3\x48\x0f\xae\xd0", INSTRUCTION_BYTES) != 0) {
        signal(number, SIG_DFL);
        return;
    }
    pending.base = saved[REGISTERS[(code[1] & 1) << 3 | (code[4] & 7)]];
    pending.next_instruction = saved[REG_RIP] + INSTRUCTION_BYTES;
    saved[REG_RIP] = (greg_t)set_base;
}

__attribute__((constructor)) static void install(void) {
    struct sigaction action = {.sa_sigaction = on_illegal_instruction, .sa_flags = SA_SIGINFO};
    sigaction(SIGILL, &action, NULL);
}
#endif
