/* Stacks that the program owns: no signal of fiberize writes to them or below them. */
#include "scenario.h"
#include <setjmp.h>

enum { BELOW = 32 << 10, TINY = 128, PATTERN = 0x5A };

static char block[BELOW + TINY] __attribute__((aligned(16)));

static void assert_untouched(const volatile char *memory, long bytes) {
    REPEAT(bytes) assert(memory[i] == PATTERN);
}

/* Spins with the stack pointer at `top` until `count` is not 0. It writes nothing there. */
static void spin_on(char *top) {
#ifdef __x86_64__
    __asm__ volatile("xchg %0, %%rsp; 1: cmpl $0, (%1); je 1b; xchg %0, %%rsp"
                     : "+r"(top) : "r"(&count) : "cc", "memory");
#else
    __asm__ volatile("mov x9, sp; mov sp, %0; 1: ldr w10, [%1]; cbz w10, 1b; mov sp, x9"
                     : : "r"(top), "r"(&count) : "x9", "x10", "memory");
#endif
}

ROUTINE(end_spin) { OK(sem_wait(&ready)); settle(); count = 1; return argument; }

/* With one worker, the spin ends only after sysmon has moved the spinning fiber. */
static void run_beside_other(void *(*routine)(void *)) {
    memset(block, PATTERN, sizeof block);
    pthread_t other = start(end_spin, 0);
    join(start(routine, 0));
    join(other);
}

static void spin_above(char *memory) {
    OK(sem_post(&ready));
    spin_on(memory + BELOW + TINY);
    assert_untouched(memory, BELOW + TINY);
}

ROUTINE(spin_in_block) { spin_above(block); return argument; }

SCENARIO(stack_in_static_memory_is_untouched) { run_beside_other(spin_in_block); }

ROUTINE(spin_in_frame) {
    char local[BELOW + TINY] __attribute__((aligned(16)));
    memset(local, PATTERN, sizeof local);
    spin_above(local);
    return argument;
}

SCENARIO(stack_inside_the_threads_stack_is_untouched) { run_beside_other(spin_in_frame); }

ROUTINE(spin_at_end) {
    pthread_attr_t attributes;
    void *end;
    size_t bytes;
    OK(pthread_getattr_np(pthread_self(), &attributes));
    OK(pthread_attr_getstack(&attributes, &end, &bytes));
    OK(sem_post(&ready));
    spin_on((char *)end + TINY);
    return argument;
}

SCENARIO(full_stack_does_not_overflow) { run_beside_other(spin_at_end); }

ROUTINE(spin_with_signal_stack) {
    stack_t stack = {.ss_sp = block + BELOW - 6000, .ss_size = 6000}, after;
    OK(sigaltstack(&stack, NULL));
    spin_above(block);
    OK(sigaltstack(NULL, &after));
    assert(after.ss_sp == stack.ss_sp && after.ss_size == stack.ss_size && after.ss_flags == 0);
    return argument;
}

SCENARIO(small_signal_stack_is_untouched) { run_beside_other(spin_with_signal_stack); }

static jmp_buf recovery;
static char signal_stack[64 << 10];

static void recover(int signal) {
    stack_t stack;
    assert((char *)&stack > signal_stack && (char *)&stack < signal_stack + sizeof signal_stack);
    OK(sigaltstack(NULL, &stack));
    assert(stack.ss_sp == signal_stack && stack.ss_flags == SS_ONSTACK);
    _longjmp(recovery, signal);
}

ROUTINE(fault_and_spin) {
    OK(sigaltstack(&(stack_t){.ss_sp = signal_stack, .ss_size = sizeof signal_stack}, NULL));
    REPEAT(3) {
        if (!_setjmp(recovery)) *(volatile int *)argument = 0;
        if (i == 0) settle();
    }
    spin_above(block);
    return argument;
}

SCENARIO(fault_handler_runs_on_the_programs_signal_stack) {
    struct sigaction action = {.sa_handler = recover, .sa_flags = SA_ONSTACK | SA_NODEFER};
    OK(sigaction(SIGSEGV, &action, NULL));
    run_beside_other(fault_and_spin);
}

static void note_cleanup(void *unused) { count += 1 + (unused != NULL); }

/* The first read of a stream passes no hook, so sysmon moves the fiber. */
ROUTINE(read_stream) {
    FILE *stream = fdopen(dup(ends[0]), "r");
    pthread_cleanup_push(note_cleanup, NULL);
    OK(sem_post(&ready));
    fgetc(stream);
    pthread_cleanup_pop(0);
    return argument;
}

SCENARIO(cancellation_during_a_move_runs_cleanup) {
    REPEAT(20) {
        pthread_t thread = start(read_stream, 0);
        OK(sem_wait(&ready));
        usleep(i * 500);
        OK(pthread_cancel(thread));
        assert(join(thread) == (long)PTHREAD_CANCELED && count == i + 1);
    }
}
