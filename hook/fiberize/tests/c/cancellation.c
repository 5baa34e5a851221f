/* pthread_cancel in each kind of wait. */
#include "scenario.h"
#include <dlfcn.h>

enum { READ, SLEEP, POLL, ACCEPT, SEMAPHORE, CONDITION, JOIN, STDIO, TEST, ASYNC, KINDS };

static void clean_up(void *unused) { OK(pthread_mutex_unlock(&mutex)); count++; }

ROUTINE(wait_forever) {
    int listener = socket(AF_UNIX, SOCK_STREAM, 0);
    OK(bind(listener, &(struct sockaddr){AF_UNIX}, sizeof(sa_family_t)) || listen(listener, 1));
    OK(pthread_mutex_lock(&mutex));
    pthread_cleanup_push(clean_up, NULL);
    switch ((long)argument) {
    case READ: read_byte(0); break;
    case SLEEP: sleep(3600); break;
    case POLL: poll(NULL, 0, -1); break;
    case ACCEPT: accept(listener, NULL, NULL); break;
    case SEMAPHORE: sem_wait(&proceed); break;
    case CONDITION: for (;;) pthread_cond_wait(&condition, &mutex);
    case JOIN: join(start(await_proceed, 0)); break;
    case STDIO: fgetc(fdopen(ends[0], "r")); break;
    case TEST: for (;;) pthread_testcancel();
    case ASYNC: pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, NULL); for (;;) {}
    }
    pthread_cleanup_pop(0);
    return NULL;
}

static void cancel_each(pthread_attr_t *attributes, void (*prepare)(pthread_t)) {
    REPEAT(KINDS) {
        pthread_t thread;
        OK(pthread_create(&thread, attributes, wait_forever, (void *)i));
        if (prepare) prepare(thread);
        OK(pthread_cancel(thread));
        assert(join(thread) == (long)PTHREAD_CANCELED && count == i + 1);
    }
}

static void let_start(pthread_t thread) { usleep(1000); }
static void let_wait(pthread_t thread) { settle(); }
static void pin(pthread_t thread) { OK(pthread_getcpuclockid(thread, &(clockid_t){0})); settle(); }

SCENARIO(new_threads_are_cancelled) { cancel_each(NULL, NULL); }
SCENARIO(started_threads_are_cancelled) { cancel_each(NULL, let_start); }
SCENARIO(waiting_threads_are_cancelled) { cancel_each(NULL, let_wait); }
SCENARIO(pinned_threads_are_cancelled) { cancel_each(NULL, pin); }

SCENARIO(plain_threads_are_cancelled) {
    pthread_attr_t attributes;
    join(start(echo, 0));
    OK(pthread_attr_init(&attributes));
    OK(pthread_attr_setstack(&attributes, aligned_alloc(1 << 16, 1 << 20), 1 << 20));
    cancel_each(&attributes, let_wait);
}

ROUTINE(defer) {
    OK(pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, NULL) || sem_post(&ready));
    count += (long)read_byte(0);
    OK(pthread_setcancelstate(PTHREAD_CANCEL_ENABLE, NULL));
    return read_byte(0);
}

SCENARIO(disabled_cancellation_waits_and_spares_later_threads) {
    REPEAT(150) {
        pthread_t thread = start(defer, 0);
        OK(sem_wait(&ready) || pthread_cancel(thread));
        assert(write(ends[1], "x", 1) == 1 && join(thread) == (long)PTHREAD_CANCELED);
        assert(count == i + 1);
    }
}

/* A pending cancellation acts before the kernel reads the arguments. */
ROUTINE(call_cancelled) {
    long (*function)(long, ...) = dlsym(RTLD_DEFAULT, argument);
    static char zeroes[256];
    OK(pthread_cancel(pthread_self()));
    if (strstr(argument, "fcntl")) function(-1, F_SETLKW, zeroes);
    else function((long)zeroes, zeroes, 0L, zeroes, zeroes, zeroes);
    return NULL;
}

SCENARIO(each_cancellation_point_unwinds) {
    char names[] = "accept accept4 close connect creat epoll_pwait epoll_wait fcntl fcntl64 "
                   "fdatasync fsync mq_receive mq_timedsend msync nanosleep open open64 openat "
                   "poll ppoll pread pread64 preadv pselect pwrite pwritev read __read_chk readv "
                   "recv __recv_chk recvfrom recvmmsg recvmsg select send sendmmsg sendmsg sendto "
                   "splice wait wait4 waitid waitpid write writev";
    for (char *name = strtok(names, " "); name; name = strtok(NULL, " ")) {
        pid_t child = fork();
        if (!child) exit(join(start(call_cancelled, (long)name)) != (long)PTHREAD_CANCELED);
        if (status_of(child)) dprintf(2, "%s is not cancelled\n", name);
    }
}
