/* `behind TRIALS computes|blocks`: how long a thread waits behind one that keeps the worker. */
#include "hog.h"
#include <pthread.h>
#include <sched.h>
#include <stdlib.h>

static void *run_hog(void *computes) { return hog(computes != NULL), NULL; }

static void *trial(void *computes) {
    pthread_t other;
    prepare();
    pthread_create(&other, NULL, run_hog, computes);
    while (!has_started()) sched_yield();
    release();
    pthread_join(other, NULL);
    return NULL;
}

int main(int argc, char **argv) {
    for (int trials = atoi(argv[1]); trials; trials--) {
        pthread_t thread;
        pthread_create(&thread, NULL, trial, argv[2][0] == 'c' ? argv : NULL);
        pthread_join(thread, NULL);
        usleep(20000 + rand() % 10000);
    }
}
