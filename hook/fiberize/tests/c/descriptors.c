/* Waits for listeners, pipes, queues and children: who wakes them, and what ends them. */
#include "scenario.h"
#include <dlfcn.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <mqueue.h>
#include <sys/eventfd.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/stat.h>
#include <sys/un.h>

static struct sockaddr_un address = {.sun_family = AF_UNIX};
static socklen_t address_bytes = sizeof address;

static int listen_anywhere(void) {
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    OK(bind(fd, (void *)&address, sizeof address.sun_family) || listen(fd, 64));
    OK(getsockname(fd, (void *)&address, &address_bytes));
    return fd;
}

/* Returns when a server has closed the connection. */
static void visit(void) {
    char byte;
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    OK(connect(fd, (void *)&address, address_bytes) || read(fd, &byte, 1) || close(fd));
}

static void cancel(pthread_t thread) {
    OK(pthread_cancel(thread));
    assert(join(thread) == (long)PTHREAD_CANCELED);
}

ROUTINE(serve) {
    for (;;) OK(close(accept((long)argument, NULL, NULL)));
}

static void serve_and_cancel(int listener) {
    pthread_t all[12];
    REPEAT(12) all[i] = start(serve, listener);
    REPEAT(300) visit();
    assert(join(start(echo, 7)) == 7);
    REPEAT(12) cancel(all[i]);
}

SCENARIO(listener_on_standard_input_keeps_no_worker) {
    serve_and_cancel(dup2(listen_anywhere(), 0));
}

static void compete_with_another_process(void) {
    long listener = listen_anywhere();
    pid_t rival = fork();
    if (rival == 0) prctl(PR_SET_PDEATHSIG, SIGKILL), serve((void *)listener);
    serve_and_cancel(listener);
    OK(kill(rival, SIGKILL));
}

SCENARIO(shared_listener_keeps_no_worker) { compete_with_another_process(); }

/* Under any filter the runtime does without io_uring. */
SCENARIO(shared_listener_keeps_no_worker_in_a_sandbox) {
    struct sock_filter allow = BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    struct sock_fprog filter = {1, &allow};
    OK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
    compete_with_another_process();
}

ROUTINE(receive_byte) { char byte; return (void *)recv((long)argument, &byte, 1, 0); }

SCENARIO(connection_on_standard_input_keeps_no_worker) {
    int pair[2];
    pthread_t all[6];
    OK(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) || dup2(pair[0], 0));
    REPEAT(6) all[i] = start(receive_byte, 0);
    settle();
    assert(join(start(echo, 7)) == 7 && write(pair[1], "123456", 6) == 6);
    REPEAT(6) assert(join(all[i]) == 1);
}

SCENARIO(one_write_serves_many_readers) {
    pthread_t all[40];
    char bytes[30] = {0};
    REPEAT(40) all[i] = start(read_byte, 0);
    settle();
    REPEAT(10) cancel(all[4 * i]);
    assert(write(ends[1], bytes, 30) == 30);
    REPEAT(40) assert(i % 4 == 0 || join(all[i]) == 1);
}

static char fifo[64];
ROUTINE(open_fifo) { return (void *)(long)(open(fifo, O_RDONLY) < 0 ? errno : 0); }
static void ignore(int signal) {}

SCENARIO(opening_a_fifo_is_cancelled_and_interrupted) {
    snprintf(fifo, sizeof fifo, "/tmp/squall-fifo-%d", getpid());
    OK(mkfifo(fifo, 0600) || sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore}, NULL));
    pthread_t cancelled = start(open_fifo, 0), signalled = start(open_fifo, 0);
    void *error;
    settle();
    cancel(cancelled);
    do pthread_kill(signalled, SIGUSR1), settle();
    while (pthread_tryjoin_np(signalled, &error));
    assert((long)error == EINTR && unlink(fifo) == 0);
}

ROUTINE(post_later) { settle(); return (void *)(long)mq_send((long)argument, "x", 1, 0); }

ROUTINE(reopen_queues) {
    char name[32], byte;
    snprintf(name, sizeof name, "/squall-%d", getpid());
    REPEAT(3) {
        mqd_t queue = mq_open(name, O_CREAT | O_RDWR, 0600, &(struct mq_attr){0, 1, 1});
        pthread_t poster = start(post_later, queue);
        OK(mq_unlink(name) || mq_receive(queue, &byte, 1, NULL) != 1);
        OK(join(poster) || mq_close(queue));
    }
    return NULL;
}

SCENARIO(reopened_queue_wakes_its_reader) { join(start(reopen_queues, 0)); }

ROUTINE(count_later) { settle(); return (void *)(long)eventfd_write((long)argument, 1); }

/* Functions taken from libc itself act as inline system calls do. */
ROUTINE(replace_counters) {
    int (*close_in_libc)(int) = dlsym(dlopen("libc.so.6", RTLD_NOW), "close");
    int (*eventfd_in_libc)(unsigned, int) = dlsym(dlopen("libc.so.6", RTLD_NOW), "eventfd");
    REPEAT(4) {
        uint64_t value;
        int counter = (i < 2 ? eventfd : eventfd_in_libc)(0, 0);
        pthread_t writer = start(count_later, counter);
        OK(read(counter, &value, 8) != 8 || join(writer) || close_in_libc(counter));
    }
    return NULL;
}

SCENARIO(close_without_a_hook_loses_no_wake_up) { join(start(replace_counters, 0)); }

static pid_t start_traced(void) {
    pid_t child = fork();
    if (child == 0) {
        settle();
        OK(ptrace(PTRACE_TRACEME, 0, 0, 0) || raise(SIGSTOP));
        _exit(5);
    }
    return child;
}

ROUTINE(trace) {
    pid_t child = start_traced();
    REPEAT(3) usleep(1000);
    int status = status_of(child);
    OK(!WIFSTOPPED(status) || ptrace(PTRACE_CONT, child, 0, 0));
    assert(waitpid(-1, &status, __WNOTHREAD) == child);
    return (void *)(long)WEXITSTATUS(status);
}

SCENARIO(parent_thread_is_the_tracer) {
    pthread_t all[4];
    REPEAT(4) all[i] = start(trace, 0);
    REPEAT(4) assert(join(all[i]) == 5);
}

ROUTINE(await_child) { return (void *)(long)status_of((long)argument); }

SCENARIO(any_thread_sees_the_stop_of_a_traced_child) {
    /* Starts the workers, so that the wait begins before the stop. */
    join(start(echo, 0));
    pid_t child = start_traced();
    int status = join(start(await_child, child));
    assert(WIFSTOPPED(status));
    kill(child, SIGKILL);
}
