/* The load of soak.py: rounds of short threads that take every way to a carrier and back. */
#define _GNU_SOURCE
#include <assert.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { CANCEL, SIGNAL, STDIO, COMPUTE, PROCESS, THREADS = 100 };
static int pairs[THREADS][2];
static volatile sig_atomic_t stops;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void on_signal(int signal) { if (signal == SIGTERM) stops = 1; }

static void *work(void *argument) {
    long kind = (long)argument;
    int fd = pairs[kind][0];
    char byte = 'x';
    if (kind == COMPUTE && rand() % 8 == 0)
        for (clock_t end = clock() + CLOCKS_PER_SEC / 40; clock() < end;) {
            void *volatile memory = malloc(rand() % 100);
            free(memory);
        }
    if (kind == PROCESS) assert(system("true") == 0);
    if (kind == STDIO) {
        FILE *stream = fdopen(dup(fd), "r");
        assert(fgetc(stream) == 'x' && fclose(stream) == 0);
    } else {
        assert(read(fd, &byte, 1) == 1);
    }
    pthread_mutex_lock(&mutex);
    sched_yield();
    pthread_mutex_unlock(&mutex);
    pthread_exit(argument);
}

int main(void) {
    signal(SIGTERM, on_signal);
    signal(SIGUSR1, on_signal);
    while (!stops) {
        pthread_t threads[THREADS];
        alarm(60); /* Ends a round that hangs. */
        for (long i = 0; i < THREADS; i++) {
            assert(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pairs[i]) == 0);
            assert(pthread_create(&threads[i], NULL, work, (void *)i) == 0);
        }
        usleep(rand() % 30000);
        assert(!pthread_cancel(threads[CANCEL]) && !pthread_kill(threads[SIGNAL], SIGUSR1));
        for (long i = SIGNAL; i < THREADS; i++) assert(write(pairs[i][1], "x", 1) == 1);
        for (long i = 0; i < THREADS; i++) {
            void *result;
            if (rand() % 20 == 0) assert(pthread_kill(threads[i], SIGUSR1) == 0);
            assert(pthread_join(threads[i], &result) == 0);
            assert(result == (i == CANCEL ? PTHREAD_CANCELED : (void *)i));
            assert(close(pairs[i][0]) == 0 && close(pairs[i][1]) == 0);
        }
    }
}
