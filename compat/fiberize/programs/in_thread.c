/* Linked with --wrap=main: with IN_THREAD set, a test's `main` runs in a second thread, and so
 * becomes a fiber. The first thread then blocks all signals, as if it did not exist. */
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>

int __real_main(int count, char **words, char **environment);

static struct {
    int count;
    char **words, **environment;
    sigset_t mask;
} start;

static void *run(void *unused) {
    pthread_sigmask(SIG_SETMASK, &start.mask, NULL);
    exit(__real_main(start.count, start.words, start.environment));
}

int __wrap_main(int count, char **words, char **environment) {
    if (!getenv("IN_THREAD")) return __real_main(count, words, environment);
    start.count = count, start.words = words, start.environment = environment;
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &start.mask);
    pthread_t thread;
    if (pthread_create(&thread, NULL, run, NULL) != 0) abort();
    pthread_join(thread, NULL);
    pthread_exit(NULL);
}
