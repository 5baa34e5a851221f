/* Differences that glibc's tests and the Open POSIX Test Suite have found. */
#include "scenario.h"
#include <fenv.h>

SCENARIO(second_join_fails) {
    pthread_t joined = start(echo, 0);
    join(joined);
    settle();
    int errors[] = {pthread_join(joined, NULL), pthread_detach(joined)};
    /* glibc's own results depend on its version, but it returns. */
    REPEAT(2) assert(errors[i] == ESRCH || errors[i] == EINVAL || !is_fiberized);
}

static pthread_t start_with(size_t stack, size_t guard, int inherits, void *(*routine)(void *)) {
    pthread_attr_t attributes;
    pthread_t thread;
    OK(pthread_attr_init(&attributes) || pthread_attr_setstacksize(&attributes, stack));
    OK(pthread_attr_setguardsize(&attributes, guard));
    OK(pthread_attr_setinheritsched(&attributes, inherits));
    OK(pthread_create(&thread, &attributes, routine, NULL));
    return thread;
}

SCENARIO(attributes_are_the_requested_ones) {
    size_t guards[] = {0, 1 << 18}, stack, guard;
    REPEAT(2) {
        pthread_t thread = start_with(3 << 18, guards[i], PTHREAD_INHERIT_SCHED, await_proceed);
        pthread_attr_t attributes;
        cpu_set_t reported, actual;
        OK(pthread_getattr_np(thread, &attributes));
        OK(pthread_attr_getstacksize(&attributes, &stack));
        OK(pthread_attr_getguardsize(&attributes, &guard));
        OK(pthread_attr_getaffinity_np(&attributes, sizeof reported, &reported));
        OK(pthread_getaffinity_np(thread, sizeof actual, &actual));
        assert(stack == 3 << 18 && guard == guards[i] && CPU_EQUAL(&reported, &actual));
        OK(sem_post(&proceed));
        join(thread);
    }
}

ROUTINE(start_explicitly) {
    return (void *)join(start_with(1 << 20, 0, PTHREAD_EXPLICIT_SCHED, echo));
}

SCENARIO(thread_starts_one_with_explicit_scheduling) { join(start(start_explicitly, 0)); }

static void count_signal(int signal) { count++; }

ROUTINE(signal_process) {
    if (argument) mask(SIG_UNBLOCK, SIGUSR1);
    OK(kill(getpid(), SIGUSR1));
    if (!argument) mask(SIG_UNBLOCK, SIGUSR1);
    return (void *)(long)count;
}

SCENARIO(signal_to_own_process_arrives_at_once) {
    signal(SIGUSR1, count_signal);
    mask(SIG_BLOCK, SIGUSR1);
    REPEAT(2) assert(join(start(signal_process, i)) == i + 1);
}

#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
ROUTINE(set_and_hold) {
    assert(sigset(SIGUSR1, count_signal) == SIG_DFL && sigset(SIGUSR1, SIG_HOLD) == count_signal);
    return (void *)(long)is_blocked(SIGUSR1);
}

SCENARIO(sigset_uses_the_threads_mask) { assert(join(start(set_and_hold, 0))); }

SCENARIO(thread_starts_without_free_keys) {
    pthread_key_t key;
    while (pthread_key_create(&key, NULL) == 0) {}
    assert(join(start(echo, 7)) == 7);
}

SCENARIO(creation_fails_without_memory) {
    OK(setrlimit(RLIMIT_AS, &(struct rlimit){0, 0}));
    pthread_t thread;
    assert(pthread_create(&thread, NULL, echo, NULL) == EAGAIN);
}

static void count_cleanup(void *unused) { count++; }

static void wait_in_handler(int signal) {
    pthread_cleanup_push(count_cleanup, NULL);
    OK(sem_post(&ready));
    for (;;) pause();
    pthread_cleanup_pop(0);
}

ROUTINE(handle_on_signal_stack) {
    OK(sigaltstack(&(stack_t){.ss_sp = argument, .ss_size = 1 << 18}, NULL));
    pthread_cleanup_push(count_cleanup, NULL);
    OK(sem_post(&proceed));
    for (;;) pause();
    pthread_cleanup_pop(0);
    return NULL;
}

SCENARIO(cancellation_on_a_signal_stack_runs_all_cleanups) {
    char above_the_thread[1 << 18];
    struct sigaction action = {.sa_handler = wait_in_handler, .sa_flags = SA_ONSTACK};
    OK(sigaction(SIGUSR1, &action, NULL));
    pthread_t thread = start(handle_on_signal_stack, (long)above_the_thread);
    OK(sem_wait(&proceed));
    settle();
    OK(pthread_kill(thread, SIGUSR1) || sem_wait(&ready));
    settle();
    OK(pthread_cancel(thread));
    assert(join(thread) == (long)PTHREAD_CANCELED && count == 2);
}

ROUTINE(keep_flag) {
    feclearexcept(FE_ALL_EXCEPT);
    feraiseexcept((long)argument);
    int raised = fetestexcept(FE_ALL_EXCEPT);
    REPEAT(100) assert(sched_yield() == 0 && fetestexcept(FE_ALL_EXCEPT) == raised);
    return NULL;
}

SCENARIO(floating_point_flags_are_the_threads_own) {
    pthread_t threads[] = {start(keep_flag, FE_INVALID), start(keep_flag, FE_OVERFLOW),
                           start(keep_flag, 0)};
    REPEAT(3) join(threads[i]);
}
