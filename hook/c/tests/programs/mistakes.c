/* Makes a mistake, or waits in a way that only looks like one, as the argument says. It runs in a
 * child, and this process copies the child's first message to standard output. */
#include "check.h"
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>

/* Longer than the runtime takes to find a deadlock. */
#define LONG_SECONDS 4

static pthread_mutex_t mutexes[2] = {PTHREAD_MUTEX_INITIALIZER, PTHREAD_MUTEX_INITIALIZER};
static pthread_barrier_t both_hold_one;
static sem_t own, *shared;
static squall_channel *channel;

static squall_fiber *named(const char *name, void *(*function)(void *), void *argument) {
    squall_fiber *fiber;
    OK(squall_spawn(&fiber, &(squall_options){.name = name}, function, argument));
    return fiber;
}

static void *lock_both(void *first) {
    pthread_mutex_lock(&mutexes[(intptr_t)first]);
    pthread_barrier_wait(&both_hold_one);
    return VALUE(pthread_mutex_lock(&mutexes[!first]));
}

static void *retry_sleep(void *unused) {
    while (channel) usleep(100000);
    return NULL;
}

static void *receives(void *unused) { return VALUE(receive(channel)); }
static void *takes(void *semaphore) { return VALUE(sem_wait(semaphore)); }
static void posts(int signal) { sem_post(&own); }
static void sends(void *unused) { OK(squall_send(channel, NULL, HOUR)); }

static void run(const char *way, int fd) {
    OK(squall_set_workers(2));
    channel = new_channel(0);
    if (!strcmp(way, "mutexes")) {
        OK(pthread_barrier_init(&both_hold_one, NULL, 2));
        named("left", lock_both, VALUE(0));
        join(named("right", lock_both, VALUE(1)));
    } else if (!strcmp(way, "spin")) {
        squall_fiber *fiber = named("left", retry_sleep, NULL);
        OK(squall_cancel(fiber));
        join(fiber);
    } else if (!strcmp(way, "signal")) {
        OK(sem_init(&own, 0, 0));
        signal(SIGALRM, posts);
        alarm(LONG_SECONDS);
        join(spawn(takes, &own));
    } else if (!strcmp(way, "process")) {
        join(spawn(takes, shared));
    } else {
        squall_fiber *fiber = named("left", receives, NULL);
        if (!strcmp(way, "event")) OK(squall_add_event(NULL, fd, SQUALL_READ, sends, NULL, NULL));
        if (!strcmp(way, "thread")) sleep(LONG_SECONDS), sends(NULL);
        join(fiber);
    }
}

int main(int argc, char **argv) {
    int errors[2], input[2];
    OK(pipe(errors) || pipe(input));
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    OK(sem_init(shared, 1, 0));
    pid_t child = fork();
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        dup2(errors[1], 2);
        run(argv[1], input[0]);
        return 0;
    }
    close(errors[1]);
    if (!strcmp(argv[1], "process") || !strcmp(argv[1], "event")) {
        sleep(LONG_SECONDS);
        OK(sem_post(shared));
        EQUAL(write(input[1], "", 1), 1);
    }
    static char message[65536];
    ssize_t count = read(errors[0], message, sizeof message);
    int status;
    if (count > 0) kill(child, SIGKILL);
    EQUAL(waitpid(child, &status, 0), child);
    CHECK(count > 0 || status == 0);
    fputs(message, stdout);
}
