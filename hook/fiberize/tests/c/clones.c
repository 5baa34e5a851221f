/* Children that are made without libc's fork. */
#include "scenario.h"
#include <linux/sched.h>
#include <sched.h>
#include <sys/mman.h>

static int sockets[2];
static _Atomic pid_t *runner;
static char child_stack[256 << 10] __attribute__((aligned(16)));

/* Would show a child that runs the parent's other threads. */
ROUTINE(tick) {
    for (pid_t parent = getpid(); !count; usleep(500))
        if (getpid() != parent) *runner = getpid();
    return argument;
}

ROUTINE(answer) {
    char byte;
    while (read(sockets[0], &byte, 1) == 1) assert(write(ends[1], &byte, 1) == 1);
    return argument;
}

static int child(void *unused) {
    char byte;
    if (!is_blocked(SIGUSR1) || is_blocked(SIGTERM)) _exit(1);
    /* A thread of the parent waits for this socket, and must still answer. */
    if (close(sockets[0]) || dup2(ends[1], sockets[0]) < 0 || usleep(5000)) _exit(2);
    if (write(sockets[1], "?", 1) != 1 || read(ends[0], &byte, 1) != 1) _exit(3);
    signal(SIGUSR2, _exit);
    execv("/bin/sh", (char *[]){"sh", "-c", "exit 7", unused});
    _exit(4);
}

static pid_t fork_like(long flags) {
    pid_t pid = syscall(SYS_clone, SIGCHLD | flags, 0L, 0L, 0L, 0L);
    return pid == 0 ? child(NULL) : pid;
}

static pid_t with_clone3(long flags) {
    int pidfd;
    struct clone_args how = {.flags = flags, .pidfd = (long)&pidfd, .exit_signal = SIGCHLD};
    pid_t pid = syscall(SYS_clone3, &how, sizeof how);
    /* Some sandboxes hide the call. */
    return pid == 0 ? child(NULL) : pid < 0 && errno == ENOSYS ? fork_like(0) : pid;
}

static pid_t with_function(long flags) {
    return clone(child, child_stack + sizeof child_stack, SIGCHLD | flags, NULL);
}

static pid_t with_vfork(long flags) {
    pid_t pid = vfork();
    return pid == 0 ? child((void *)flags) : pid;
}

static pid_t without_handlers(long flags) {
    pid_t pid = _Fork();
    return pid == 0 ? child((void *)flags) : pid;
}

static pid_t (*make)(long);
static atomic_int handled;

static void note(int signal) { handled = signal; }

ROUTINE(start_children) {
    mask(SIG_BLOCK, SIGUSR1);
    REPEAT(2) {
        settle();
        assert(status_of(make((long)argument)) == 7 << 8);
    }
    return NULL;
}

static void check(pid_t (*how)(long), long flags) {
    make = how;
    runner = mmap(NULL, sizeof *runner, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    OK(socketpair(AF_UNIX, SOCK_STREAM, 0, sockets));
    signal(SIGUSR2, note);
    pthread_t ticker = start(tick, 0), answerer = start(answer, 0);
    join(start(start_children, flags));
    start_children((void *)flags);
    count = 1;
    OK(close(sockets[1]) || join(ticker) || join(answerer) || *runner || raise(SIGUSR2));
    assert(handled == SIGUSR2);
}

SCENARIO(clone_system_call) { check(fork_like, 0); }
SCENARIO(clone_system_call_that_waits) { check(fork_like, CLONE_VFORK); }
SCENARIO(clone3_with_a_pidfd) { check(with_clone3, CLONE_PIDFD); }
SCENARIO(clone_function) { check(with_function, 0); }
SCENARIO(clone_function_as_vfork) { check(with_function, CLONE_VM | CLONE_VFORK); }
SCENARIO(clone_function_in_shared_memory) { check(with_function, CLONE_VM); }
SCENARIO(vfork_function) { check(with_vfork, 0); }
SCENARIO(fork_without_handlers) { check(without_handlers, 0); }
