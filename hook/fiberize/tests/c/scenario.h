/* What the scenarios share. `PROGRAM NAME` runs one, and `PROGRAM` lists them.
 * Each must pass on threads too, so that it asserts only what glibc does. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static struct { const char *name; void (*run)(void); } scenarios[64];
static int scenario_count;

#define SCENARIO(function)                                            \
    static void function(void);                                       \
    __attribute__((constructor)) static void list_##function(void) {  \
        scenarios[scenario_count].name = #function;                   \
        scenarios[scenario_count++].run = function;                   \
    }                                                                 \
    static void function(void)

#define ROUTINE(name) static void *name(void *argument)
#define OK(call) assert((call) == 0)
#define REPEAT(count) for (long i = 0; i < (count); i++)

static int is_fiberized, ends[2];
static sem_t ready, proceed;
static pthread_mutex_t mutex = PTHREAD_ERRORCHECK_MUTEX_INITIALIZER_NP;
static pthread_cond_t condition = PTHREAD_COND_INITIALIZER;
static atomic_int count;

static pthread_t start(void *(*routine)(void *), long argument) {
    pthread_t thread;
    OK(pthread_create(&thread, NULL, routine, (void *)argument));
    return thread;
}

static long join(pthread_t thread) {
    void *result;
    OK(pthread_join(thread, &result));
    return (long)result;
}

static int is_fiber(void) { return gettid() >= 1 << 22; }

/* Makes it likely that the other threads wait. No result depends on it. */
static void settle(void) { usleep(20000); }

static sigset_t only(int signal) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, signal);
    return set;
}

static void mask(int how, int signal) {
    sigset_t set = only(signal);
    OK(pthread_sigmask(how, &set, NULL));
}

static int is_blocked(int signal) {
    sigset_t set;
    OK(pthread_sigmask(SIG_BLOCK, NULL, &set));
    return sigismember(&set, signal);
}

static int status_of(pid_t child) {
    int status;
    assert(waitpid(child, &status, 0) == child);
    return status;
}

ROUTINE(echo) { return argument; }
ROUTINE(await_proceed) { OK(sem_wait(&proceed)); return argument; }
ROUTINE(read_byte) { char byte; return (void *)read(ends[0], &byte, 1); }

int main(int argc, char **argv) {
    is_fiberized = getenv("FIBERIZE_WORKERS") != NULL;
    OK(pipe(ends) || sem_init(&ready, 0, 0) || sem_init(&proceed, 0, 0));
    REPEAT(scenario_count) {
        if (argc == 1) puts(scenarios[i].name);
        else if (!strcmp(argv[1], scenarios[i].name)) return scenarios[i].run(), 0;
    }
    return argc != 1;
}
