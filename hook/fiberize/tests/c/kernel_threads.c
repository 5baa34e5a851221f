/* What belongs to one kernel thread, and what needs a process with only one. */
#include "scenario.h"
#include <linux/futex.h>
#include <linux/io_uring.h>
#include <linux/keyctl.h>
#include <sched.h>
#include <sys/stat.h>

/* Gives a fiber every chance to change its kernel thread. */
static void wander(void) {
    settle();
    OK(system("exit 0"));
    settle();
}

static void run_several(void *(*routine)(void *)) {
    pthread_t threads[3];
    REPEAT(3) threads[i] = start(routine, i + 1);
    REPEAT(3) join(threads[i]);
}

ROUTINE(use_ring) {
    enum { SINGLE_ISSUER = 1 << 12, DEFER_TASKRUN = 1 << 13 };
    struct io_uring_params parameters = {.flags = SINGLE_ISSUER | DEFER_TASKRUN};
    int ring = syscall(SYS_io_uring_setup, 4, &parameters);
    /* The kernel may lack or forbid it. */
    if (ring < 0) return NULL;
    REPEAT(2) {
        OK(system("exit 0"));
        OK(syscall(SYS_io_uring_enter, ring, 0, 0, IORING_ENTER_GETEVENTS, NULL, 0L));
        wander();
    }
    return argument;
}

SCENARIO(ring_keeps_its_issuer) { run_several(use_ring); }

ROUTINE(use_keyring) {
    long keyring = syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_THREAD_KEYRING, 1);
    if (keyring < 0) return NULL;
    assert(atomic_exchange(&count, keyring) != keyring);
    wander();
    assert(syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_THREAD_KEYRING, 0) == keyring);
    return argument;
}

SCENARIO(thread_keyring_is_private) { run_several(use_keyring); }

ROUTINE(use_robust_list) {
    static _Thread_local struct robust_list_head own;
    struct robust_list_head *head;
    size_t bytes;
    own.list.next = &own.list;
    OK(syscall(SYS_set_robust_list, &own, sizeof own));
    wander();
    OK(setuid(getuid()) || syscall(SYS_get_robust_list, 0, &head, &bytes));
    assert(head == &own);
    return argument;
}

SCENARIO(robust_list_stays_registered) { run_several(use_robust_list); }

static _Thread_local volatile int has_input;

static void note_input(int signal) { has_input = signal; }

ROUTINE(own_descriptor) {
    struct f_owner_ex owner = {F_OWNER_TID, gettid()}, after;
    OK(fcntl(ends[0], F_SETOWN_EX, &owner) || fcntl(ends[0], F_SETFL, O_ASYNC));
    OK(fcntl(ends[0], F_GETOWN_EX, &after));
    assert(after.pid == gettid() && write(ends[1], "x", 1) == 1);
    while (!has_input) usleep(1000);
    return argument;
}

SCENARIO(descriptor_signals_its_owner) {
    signal(SIGIO, note_input);
    join(start(own_descriptor, 0));
}

ROUTINE(use_all_threads) {
    wander();
    OK(close(open("/bin/sh", O_RDONLY)));
    sync_file_range(ends[0], 0, 0, 0);
    return (void *)(long)(argument && is_fiber() != is_fiberized);
}

static void unshare_memory(void) {
    /* A joined thread stays for a moment. Some sandboxes forbid the call. */
    REPEAT(is_fiberized ? 0 : 1000) if (unshare(CLONE_VM) && errno == EINVAL) usleep(10000);
    assert(unshare(CLONE_VM) == 0 || errno == EPERM);
}

SCENARIO(process_is_single_threaded_between_its_threads) {
    REPEAT(3) {
        OK(join(start(use_all_threads, 1)));
        unshare_memory();
    }
}

SCENARIO(live_thread_prevents_unshare) {
    pthread_t thread = start(await_proceed, 0);
    assert(syscall(SYS_unshare, CLONE_THREAD) == -1);
    OK(sem_post(&proceed) || join(thread));
}

static void await_single_thread(void) {
    /* The folder has two links, and one for each thread. */
    for (struct stat tasks; stat("/proc/self/task", &tasks) || tasks.st_nlink != 3;) usleep(5000);
}

SCENARIO(kernel_threads_end_before_the_join) {
    REPEAT(2) {
        pthread_t thread = start(use_all_threads, 1);
        await_single_thread();
        OK(join(thread));
    }
}

ROUTINE(outlive_main) { return use_all_threads(NULL), argument; }

SCENARIO(process_ends_with_its_last_thread) {
    join(start(echo, 0));
    unshare_memory();
    start(outlive_main, 0);
    pthread_exit(NULL);
}
